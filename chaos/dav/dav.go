// Package dav is a small WebDAV client that uses verified TLS. The demo and the cluster tests use
// it to read and write shares like an ordinary client. It needs only the URL of a share, follows no
// redirects and never retries.
package dav

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"strings"
	"time"
)

// Config specifies the share to connect to and the credentials.
type Config struct {
	URL         string // URL of the share or mounted snapshot
	CA          []byte // PEM certificate of the only trusted CA
	User        string // user of an access rule; "" for address-based rules
	Password    string
	Connections int           // maximum number of open connections; 1 if 0
	Timeout     time.Duration // limit for one request, including its body; 1 minute if 0
	Source      netip.Addr    // local address of connections; chosen by the system if zero
}

// Client reads and writes one share. It is safe for concurrent use.
type Client struct {
	base *url.URL
	user *url.Userinfo
	http *http.Client
}

// StatusError is an HTTP response with a status other than 2xx.
type StatusError struct {
	Method, Path string
	Status       int
	Line         string // error message from the response body
}

func (e *StatusError) Error() string {
	return fmt.Sprintf("%s %s: %d %s: %s", e.Method, e.Path, e.Status, http.StatusText(e.Status), e.Line)
}

// StatusOf returns the HTTP status in err, or 0 if the server did not respond.
func StatusOf(err error) int {
	var status *StatusError
	if errors.As(err, &status) {
		return status.Status
	}
	return 0
}

// New returns a client. It does not connect until the first request.
func New(cfg Config) (*Client, error) {
	base, err := url.Parse(strings.TrimSuffix(cfg.URL, "/"))
	if err != nil {
		return nil, fmt.Errorf("share URL: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(cfg.CA) {
		return nil, fmt.Errorf("share %s: the CA is not a PEM certificate", cfg.URL)
	}
	connections, timeout := max(cfg.Connections, 1), cfg.Timeout
	if timeout == 0 {
		timeout = time.Minute
	}
	transport := &http.Transport{
		TLSClientConfig:     &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13},
		MaxConnsPerHost:     connections,
		MaxIdleConnsPerHost: connections,
		DisableCompression:  true,
	}
	if cfg.Source.IsValid() {
		dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: cfg.Source.AsSlice()}}
		transport.DialContext = dialer.DialContext
	}
	c := &Client{base: base, http: &http.Client{Transport: transport, Timeout: timeout, CheckRedirect: refuseRedirect}}
	if cfg.User != "" {
		c.user = url.UserPassword(cfg.User, cfg.Password)
	}
	return c, nil
}

func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Put writes a whole file of size bytes.
func (c *Client) Put(ctx context.Context, name string, data io.Reader, size int64) error {
	_, err := c.PutHeader(ctx, name, data, size)
	return err
}

// PutHeader is like Put but also returns the response header, which may identify the replica that
// committed the file.
func (c *Client) PutHeader(ctx context.Context, name string, data io.Reader, size int64) (http.Header, error) {
	request, err := c.newRequest(ctx, http.MethodPut, name, io.NopCloser(data))
	if err != nil {
		return nil, err
	}
	request.ContentLength = size
	if size == 0 {
		request.Body = http.NoBody
	}
	return c.sendAndDrain(request)
}

// Get opens a file for reading. If the response is truncated, the last Read returns an error.
func (c *Client) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, err := c.GetHeader(ctx, name)
	return body, err
}

// GetHeader is like Get but also returns the response header, which may report the point in time of
// the data.
func (c *Client) GetHeader(ctx context.Context, name string) (io.ReadCloser, http.Header, error) {
	request, err := c.newRequest(ctx, http.MethodGet, name, nil)
	if err != nil {
		return nil, nil, err
	}
	response, err := c.send(request)
	if err != nil {
		return nil, nil, err
	}
	return response.Body, response.Header, nil
}

// Delete removes a file, or a directory with everything in it.
func (c *Client) Delete(ctx context.Context, name string) error {
	return c.sendWithoutBody(ctx, http.MethodDelete, name)
}

// Mkdir creates a directory. Its parent must exist.
func (c *Client) Mkdir(ctx context.Context, name string) error {
	return c.sendWithoutBody(ctx, "MKCOL", name)
}

// Move renames a file or directory. It fails if the destination exists.
func (c *Client) Move(ctx context.Context, from, to string) error {
	return c.sendWithDestination(ctx, "MOVE", from, to)
}

// Copy copies a file or directory on the server. It fails if the destination exists.
func (c *Client) Copy(ctx context.Context, from, to string) error {
	return c.sendWithDestination(ctx, "COPY", from, to)
}

func (c *Client) sendWithDestination(ctx context.Context, method, from, to string) error {
	request, err := c.newRequest(ctx, method, from, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Destination", c.urlFor(to).String())
	request.Header.Set("Overwrite", "F")
	_, err = c.sendAndDrain(request)
	return err
}

func (c *Client) sendWithoutBody(ctx context.Context, method, name string) error {
	request, err := c.newRequest(ctx, method, name, nil)
	if err != nil {
		return err
	}
	_, err = c.sendAndDrain(request)
	return err
}

// urlFor returns the URL of a path in the share.
func (c *Client) urlFor(name string) *url.URL {
	at := *c.base
	at.Path = c.base.Path + path.Clean("/"+name)
	at.RawPath = ""
	return &at
}

func (c *Client) newRequest(ctx context.Context, method, name string, body io.Reader) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.urlFor(name).String(), body)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, name, err)
	}
	if c.user != nil {
		password, _ := c.user.Password()
		request.SetBasicAuth(c.user.Username(), password)
	}
	return request, nil
}

// send sends a request and returns the response. A status other than 2xx becomes a *StatusError.
func (c *Client) send(request *http.Request) (*http.Response, error) {
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err // The error already names the method and URL.
	}
	if response.StatusCode/100 == 2 {
		return response, nil
	}
	defer response.Body.Close()
	line, _ := io.ReadAll(io.LimitReader(response.Body, 1000)) // A partial error message is good enough.
	return nil, &StatusError{
		Method: request.Method, Path: request.URL.Path, Status: response.StatusCode, Line: strings.TrimSpace(string(line)),
	}
}

// sendAndDrain sends a request and reads the whole response, so that the connection can be reused.
func (c *Client) sendAndDrain(request *http.Request) (http.Header, error) {
	response, err := c.send(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return nil, fmt.Errorf("%s %s: read response: %w", request.Method, request.URL.Path, err)
	}
	return response.Header, nil
}
