package client_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fakeServer returns scripted results and records the requests. These tests cover only the client.
// Package server tests it against the real server.
type fakeServer struct {
	pb.UnimplementedShareServiceServer
	pb.UnimplementedAccessServiceServer
	mu      sync.Mutex
	results []error // returned in order; the last one repeats
	tokens  []string
	targets []*pb.AccessTarget
	names   []string
}

func (s *fakeServer) nextResult() error {
	err := s.results[0]
	if len(s.results) > 1 {
		s.results = s.results[1:]
	}
	return errs.ToStatus(err)
}

func (s *fakeServer) CreateShare(_ context.Context, req *pb.CreateShareRequest) (*pb.CreateShareResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokens = append(s.tokens, req.GetMutation().GetToken())
	s.names = append(s.names, req.GetProject()+"/"+req.GetName())
	return &pb.CreateShareResponse{}, s.nextResult()
}

func (s *fakeServer) GetShare(_ context.Context, req *pb.GetShareRequest) (*pb.GetShareResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.names = append(s.names, req.GetProject()+"/"+req.GetShare())
	return &pb.GetShareResponse{}, s.nextResult()
}

func (s *fakeServer) ListAccess(_ context.Context, req *pb.ListAccessRequest) (*pb.ListAccessResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.targets = append(s.targets, req.GetTarget())
	return &pb.ListAccessResponse{}, nil
}

// ca is a certificate authority for tests.
type ca struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
	age  time.Duration // of the certificates that it issues; they expire at one hour
}

func newCA(t *testing.T) *ca {
	c := &ca{t: t}
	c.cert, c.key, c.pem, _ = c.issueCertificate("")
	return c
}

// issueCertificate signs a certificate for uri. With an empty uri it creates the self-signed CA
// certificate.
func (c *ca) issueCertificate(uri string) (*x509.Certificate, *ecdsa.PrivateKey, []byte, []byte) {
	c.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		c.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: uri + "x"}, NotBefore: time.Now().Add(-time.Hour - c.age), NotAfter: time.Now().Add(time.Hour - c.age),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}
	parent, signer := c.cert, c.key
	if uri == "" {
		template.IsCA, template.BasicConstraintsValid, template.KeyUsage, template.ExtKeyUsage = true, true, x509.KeyUsageCertSign, nil
		parent, signer = template, key
	} else {
		u, err := url.Parse(uri)
		if err != nil {
			c.t.Fatal(err)
		}
		template.URIs = []*url.URL{u}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		c.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		c.t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		c.t.Fatal(err)
	}
	return cert, key, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
}

// startServer starts a gRPC server with a certificate for uri, and returns its address.
func (c *ca) startServer(uri string, s *fakeServer) string {
	c.t.Helper()
	_, _, certPEM, keyPEM := c.issueCertificate(uri)
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		c.t.Fatal(err)
	}
	clients := x509.NewCertPool()
	clients.AddCert(c.cert)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	g := grpc.NewServer(grpc.Creds(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: clients, MinVersion: tls.VersionTLS13,
	})))
	pb.RegisterShareServiceServer(g, s)
	pb.RegisterAccessServiceServer(g, s)
	go func() { _ = g.Serve(listener) }()
	c.t.Cleanup(g.Stop)
	return listener.Addr().String()
}

func (c *ca) dial(project string, addresses ...string) *client.Client {
	c.t.Helper()
	_, _, certPEM, keyPEM := c.issueCertificate("cairn://user/ann")
	api, err := client.Dial(client.Config{Addresses: addresses, Project: project, CA: c.pem, Certificate: certPEM, Key: keyPEM})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { api.Close() })
	return api
}

// contextWithTimeout returns a test context that expires after d.
func contextWithTimeout(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestOnlyUnavailableAndUnknownOutcomeAreRetried(t *testing.T) {
	unavailable := fmt.Errorf("election: %w", cairn.ErrUnavailable)
	unknown := fmt.Errorf("leadership lost: %w", cairn.ErrUnknownOutcome)
	for name, test := range map[string]struct {
		answers  []error
		want     error
		attempts int // 0 means retries until the deadline
	}{
		"ok":                                {[]error{nil}, nil, 1},
		"election":                          {[]error{unavailable, unavailable, nil}, nil, 3},
		"outcome unknown":                   {[]error{unknown, nil}, nil, 2},
		"rejected after an unknown outcome": {[]error{unknown, fmt.Errorf("a: %w", cairn.ErrQuota)}, cairn.ErrQuota, 2},
		"unknown outcome, then unavailable": {[]error{unknown, unavailable}, cairn.ErrUnknownOutcome, 0},
		"never available":                   {[]error{unavailable}, cairn.ErrUnavailable, 0},
		"busy is not retried":               {[]error{fmt.Errorf("a: %w", cairn.ErrBusy)}, cairn.ErrBusy, 1},
		"stale is not retried":              {[]error{fmt.Errorf("a: %w", cairn.ErrStale)}, cairn.ErrStale, 1},
		"timeout is not retried":            {[]error{fmt.Errorf("a: %w", cairn.ErrTimeout)}, cairn.ErrTimeout, 1},
		"unexpected error is not retried":   {[]error{errors.New("a bug")}, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s, ca := &fakeServer{results: test.answers}, newCA(t)
			api := ca.dial("", ca.startServer("cairn://node/1", s))
			req := &pb.CreateShareRequest{Name: "a"}
			timeout := 30 * time.Second
			if test.attempts == 0 {
				timeout = 2 * time.Second
			}
			_, err := api.Shares().CreateShare(contextWithTimeout(t, timeout), req)
			if test.want != nil && !errors.Is(err, test.want) || test.want == nil && name != "unexpected error is not retried" && err != nil {
				t.Errorf("got %v, want %v", err, test.want)
			}
			for _, sentinel := range cairn.Sentinels() {
				if errors.Is(err, sentinel) && sentinel != test.want { //nolint:errorlint // compares two sentinels
					t.Errorf("%v is also %v", err, sentinel)
				}
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			if test.attempts > 0 && len(s.tokens) != test.attempts || test.attempts == 0 && len(s.tokens) < 2 {
				t.Errorf("%d attempts, want %d", len(s.tokens), test.attempts)
			}
			for _, token := range s.tokens {
				if token == "" || token != s.tokens[0] {
					t.Errorf("tokens %q: want one for all attempts", s.tokens)
				}
			}
			if req.GetMutation() != nil {
				t.Error("the caller's request was changed")
			}
		})
	}
}

func TestEachRequestGetsNewIdempotencyToken(t *testing.T) {
	s, ca := &fakeServer{results: []error{nil}}, newCA(t)
	api := ca.dial("", ca.startServer("cairn://node/1", s))
	for _, m := range []*pb.Mutation{nil, nil, {Token: "mine"}} {
		if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "a", Mutation: m}); err != nil {
			t.Fatal(err)
		}
	}
	if s.tokens[0] == s.tokens[1] || s.tokens[2] != "mine" {
		t.Errorf("tokens %q", s.tokens)
	}
}

func TestDefaultProjectIsApplied(t *testing.T) {
	s, ca := &fakeServer{results: []error{nil}}, newCA(t)
	api := ca.dial("team-a", ca.startServer("cairn://node/1", s))
	for _, project := range []string{"", "other", "*"} {
		if _, err := api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "a", Project: project}); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"team-a/a", "other/a", "*/a"}; !reflect.DeepEqual(s.names, want) {
		t.Errorf("got %q, want %q", s.names, want)
	}
	if _, err := api.Access().ListAccess(t.Context(), &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: "a"}}); err != nil {
		t.Fatal(err)
	}
	if got := s.targets[0].GetProject(); got != "team-a" {
		t.Errorf("the target's project is %q", got)
	}
}

// An unreachable address must not affect a client that also has a reachable one.
func TestUnreachableAddressIsSkipped(t *testing.T) {
	s, ca := &fakeServer{results: []error{nil}}, newCA(t)
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dead.Close()
	api := ca.dial("", dead.Addr().String(), ca.startServer("cairn://node/1", s))
	for range 5 {
		if _, err := api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "a"}); err != nil {
			t.Fatal(err)
		}
	}
	alone := ca.dial("", dead.Addr().String())
	if _, err := alone.Shares().CreateShare(contextWithTimeout(t, 300*time.Millisecond), &pb.CreateShareRequest{}); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("no listener: %v, want unavailable, because nothing was sent", err)
	}
}

// The client must reject every server certificate that is not a node's, even one from the same CA.
func TestOnlyNodesAreTrusted(t *testing.T) {
	mine, other := newCA(t), newCA(t)
	s := &fakeServer{results: []error{nil}}
	for name, test := range map[string]struct {
		address string
		ok      bool
	}{
		"node":                           {mine.startServer("cairn://node/1", s), true},
		"server with a user certificate": {mine.startServer("cairn://user/ann", s), false},
		"something else":                 {mine.startServer("https://node/1", s), false},
		"node of another cluster":        {other.startServer("cairn://node/1", s), false},
	} {
		timeout := 500 * time.Millisecond // A rejected server is retried until the deadline.
		if test.ok {
			timeout = 30 * time.Second
		}
		_, err := mine.dial("", test.address).Shares().GetShare(contextWithTimeout(t, timeout), &pb.GetShareRequest{})
		if test.ok != (err == nil) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if len(s.names) != 1 {
		t.Errorf("%d requests arrived, want 1", len(s.names))
	}
}

func TestExpiredServerIsNamedAsCause(t *testing.T) {
	for name, test := range map[string]struct{ ca, server time.Duration }{
		"its certificate": {server: 2 * time.Hour},
		"its CA":          {ca: 2 * time.Hour},
	} {
		c := &ca{t: t, age: test.ca}
		c.cert, c.key, c.pem, _ = c.issueCertificate("")
		c.age = test.server
		address := c.startServer("cairn://node/1", &fakeServer{results: []error{nil}})
		c.age = 0
		_, err := c.dial("", address).Shares().GetShare(contextWithTimeout(t, 3*time.Second), &pb.GetShareRequest{})
		if err == nil || !strings.Contains(err.Error(), "its certificate or that of its CA has expired") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestConfigParsingAndValidation(t *testing.T) {
	ca := newCA(t)
	_, _, certPEM, keyPEM := ca.issueCertificate("cairn://user/ann")
	want := client.Config{Addresses: []string{"n1:7450", "[::1]:7450"}, Project: "team-a", CA: ca.pem, Certificate: certPEM, Key: keyPEM}
	path := filepath.Join(t.TempDir(), "config.toml")
	if err := os.WriteFile(path, want.TOML(), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := client.LoadConfig(path)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	if _, err := client.LoadConfig(path + "x"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("no file: %v", err)
	}
	for name, test := range map[string]struct{ text, want string }{
		"unknown key":  {"addresses = []\ncolour = 1\n", `line 2: unknown key "colour"`},
		"invalid TOML": {"addresses = [\n\n= ", "line "},
		"wrong type":   {"project = 7\n", "line 1"},
	} {
		_, err := client.ParseConfig([]byte(test.text))
		if !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v, want one line with %q", name, err, test.want)
		}
	}
	for name, cfg := range map[string]client.Config{
		"no address":  {CA: want.CA, Certificate: want.Certificate, Key: want.Key},
		"bad address": {Addresses: []string{"n1"}, CA: want.CA, Certificate: want.Certificate, Key: want.Key},
		"no CA":       {Addresses: want.Addresses, Certificate: want.Certificate, Key: want.Key},
		"no key":      {Addresses: want.Addresses, CA: want.CA, Certificate: want.Certificate},
	} {
		if _, err := client.Dial(cfg); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCSRMatchesPrivateKey(t *testing.T) {
	key, der, err := client.NewKeyAndCSR("ann")
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil || csr.CheckSignature() != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(key)
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil || !private.(*ecdsa.PrivateKey).PublicKey.Equal(csr.PublicKey) {
		t.Errorf("the private key does not match the CSR: %v", err)
	}
}
