package oldcloud

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Successor reads Cairn's own OpenStack APIs as the user admin, to compare them with the old cloud.
type Successor struct {
	client     *http.Client
	url, token string
}

// NewSuccessor sets the password of admin, and logs in at a node's HTTP address.
func NewSuccessor(t testing.TB, api *client.Client, ca []byte, address string) *Successor {
	t.Helper()
	if _, err := api.Accounts().SetPassword(t.Context(), &pb.SetPasswordRequest{Password: "correct horse"}); err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	s := &Successor{client: &http.Client{Transport: transport, Timeout: time.Minute}, url: "https://" + address}
	header, _ := s.send(t, http.MethodPost, "/identity/v3/auth/tokens",
		`{"auth": {"identity": {"methods": ["password"], "password": {"user": {"id": "admin", "password": "correct horse"}}}, "scope": {"project": {"id": "default"}}}}`)
	s.token = header.Get("X-Subject-Token")
	return s
}

// Get returns the body of a successful response at the newest microversion.
func (s *Successor) Get(t testing.TB, path string) string {
	t.Helper()
	_, body := s.send(t, http.MethodGet, path, "")
	return body
}

func (s *Successor) send(t testing.TB, method, path, body string) (http.Header, string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, s.url+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Header = http.Header{
		"X-Auth-Token": {s.token}, "Content-Type": {"application/json"}, "X-Openstack-Manila-Api-Version": {"2.73"}, "Openstack-Api-Version": {"volume 3.70"},
	}
	response, err := s.client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= http.StatusMultipleChoices {
		t.Fatalf("%s %s: %s: %s (%v)", method, path, response.Status, text, err)
	}
	return response.Header, string(text)
}
