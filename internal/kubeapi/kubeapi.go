// Package kubeapi sends the few requests that Cairn needs from inside a Kubernetes pod. For these,
// client-go would double the size of the program.
package kubeapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
)

// AccountDir is where Kubernetes mounts the credentials of a pod's service account.
const AccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const (
	requestTimeout  = 15 * time.Second
	maxResponseSize = 64 << 20
)

// Client is a client of the Kubernetes API server.
type Client struct {
	url, accountDir, namespace string
	http                       *http.Client
}

// New returns a client for the pod's own cluster and namespace. It returns cairn.ErrNotSupported
// outside a pod.
func New(getenv func(string) string, accountDir string) (*Client, error) {
	host := getenv("KUBERNETES_SERVICE_HOST")
	if host == "" {
		return nil, fmt.Errorf("kubernetes: this process does not run in a pod: %w", cairn.ErrNotSupported)
	}
	ca, err := os.ReadFile(filepath.Join(accountDir, "ca.crt"))
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	namespace, err := os.ReadFile(filepath.Join(accountDir, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca) // Without a valid certificate, every request fails and says so.
	return &Client{
		url: "https://" + net.JoinHostPort(host, getenv("KUBERNETES_SERVICE_PORT")), accountDir: accountDir, namespace: string(namespace),
		http: &http.Client{Timeout: requestTimeout, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}},
	}, nil
}

// metadata is Kubernetes' ObjectMeta.
type metadata struct {
	Labels map[string]string `json:"labels,omitempty"`
	Name   string            `json:"name,omitempty"`
}

// NodeLabels returns the labels of a node.
func (c *Client) NodeLabels(ctx context.Context, name string) (map[string]string, error) {
	var node struct{ Metadata metadata }
	err := c.send(ctx, http.MethodGet, "/api/v1/nodes/"+url.PathEscape(name), nil, &node)
	return node.Metadata.Labels, err
}

type secret struct {
	Metadata metadata          `json:"metadata"`
	Data     map[string][]byte `json:"data"`
}

func (c *Client) secretsPath() string { return "/api/v1/namespaces/" + c.namespace + "/secrets" }

// GetSecret returns one value of a Secret. It returns cairn.ErrNotFound if the Secret does not exist.
func (c *Client) GetSecret(ctx context.Context, name, key string) ([]byte, error) {
	var s secret
	if err := c.send(ctx, http.MethodGet, c.secretsPath()+"/"+url.PathEscape(name), nil, &s); err != nil {
		return nil, err
	}
	if len(s.Data[key]) == 0 {
		return nil, fmt.Errorf("secret %s: has no key %s: %w", name, key, cairn.ErrInvalid)
	}
	return s.Data[key], nil
}

// CreateSecret creates a Secret with one value. It returns cairn.ErrExists if the Secret exists.
func (c *Client) CreateSecret(ctx context.Context, name, key string, value []byte) error {
	return c.send(ctx, http.MethodPost, c.secretsPath(), secret{metadata{Name: name}, map[string][]byte{key: value}}, new(secret))
}

// UpdateSecret replaces one value of an existing Secret.
func (c *Client) UpdateSecret(ctx context.Context, name, key string, value []byte) error {
	return c.send(ctx, http.MethodPatch, c.secretsPath()+"/"+url.PathEscape(name), secret{Data: map[string][]byte{key: value}}, new(secret))
}

func (c *Client) send(ctx context.Context, method, path string, in, out any) error {
	token, err := os.ReadFile(filepath.Join(c.accountDir, "token")) // The kubelet rotates it.
	if err != nil {
		return fmt.Errorf("kubernetes: %w", err)
	}
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return fmt.Errorf("kubernetes: %w", err)
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("kubernetes: %w", err)
	}
	request.Header.Set("Authorization", "Bearer "+string(token))
	request.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := c.http.Do(request)
	if err != nil {
		return fmt.Errorf("kubernetes: %w", err)
	}
	defer response.Body.Close()
	decoder := json.NewDecoder(io.LimitReader(response.Body, maxResponseSize))
	if response.StatusCode/100 == 2 {
		if err := decoder.Decode(out); err != nil {
			return fmt.Errorf("kubernetes: %s: %w", path, err)
		}
		return nil
	}
	// The reason counts, and not the HTTP status: a proxy's 404 does not mean that an object is absent.
	var status struct{ Reason, Message string }
	_ = decoder.Decode(&status)
	switch status.Reason {
	case "NotFound":
		return fmt.Errorf("kubernetes: %s: %w", path, cairn.ErrNotFound)
	case "AlreadyExists":
		return fmt.Errorf("kubernetes: %s: %w", path, cairn.ErrExists)
	}
	return fmt.Errorf("kubernetes: %s: %s: %s", path, response.Status, status.Message)
}
