package identity_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
)

func bootstrapIdentity(t *testing.T, dir string) (*identity.Identity, identity.Bundle) {
	t.Helper()
	id, err := identity.Bootstrap(dir, "n1", "demo", []string{"127.0.0.1", "n1.example"}, 3, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	admin, err := identity.LoadAdmin(dir)
	if err != nil {
		t.Fatal(err)
	}
	return id, admin
}

func TestLoadReturnsBootstrappedIdentity(t *testing.T) {
	dir := t.TempDir()
	id, admin := bootstrapIdentity(t, dir)
	loaded, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	if loaded.Node != id.Node || loaded.Cluster != id.Cluster || !bytes.Equal(loaded.GossipKey, id.GossipKey) ||
		!bytes.Equal(loaded.ClusterKey, id.ClusterKey) || *loaded.Founder != *id.Founder || loaded.Patience != 3 {
		t.Errorf("loaded %+v", loaded)
	}
	leaf := loaded.Credential().Leaf
	if leaf.IPAddresses[0].String() != "127.0.0.1" || leaf.DNSNames[0] != "n1.example" || leaf.URIs[0].String() != "cairn://node/"+string(id.Node) {
		t.Errorf("certificate for %v %v %v", leaf.IPAddresses, leaf.DNSNames, leaf.URIs)
	}
	pair, err := tls.X509KeyPair(admin.CertificatePEM, admin.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	if subject, err := identity.SubjectOf(pair.Leaf); err != nil || subject.String() != "user/admin" {
		t.Errorf("administrator: %v, %v", subject, err)
	}
	if identity.Serial(pair.Leaf) != id.Founder.Serial {
		t.Error("the administrator's row has another serial than the certificate")
	}
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err == nil && info.Mode().Perm() != 0o600 {
			t.Errorf("%s: mode %o", path, info.Mode().Perm())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// TestBootstrapCanBeRetriedAfterCrash checks that a partial staging directory is never loaded as an
// identity, and that the next attempt succeeds.
func TestBootstrapCanBeRetriedAfterCrash(t *testing.T) {
	complete := t.TempDir()
	bootstrapIdentity(t, complete)
	files, err := os.ReadDir(filepath.Join(complete, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	for n := range len(files) + 1 {
		dir := t.TempDir()
		staging := filepath.Join(dir, "identity.tmp")
		if err := os.Mkdir(staging, 0o700); err != nil {
			t.Fatal(err)
		}
		for i, file := range files[:n] {
			data, err := os.ReadFile(filepath.Join(complete, "identity", file.Name()))
			if err != nil {
				t.Fatal(err)
			}
			if i == n-1 {
				data = data[:len(data)/2] // The crash interrupted the write of this file.
			}
			if err := os.WriteFile(filepath.Join(staging, file.Name()), data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := identity.Load(dir); !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("after %d files: %v", n, err)
		}
		id, _ := bootstrapIdentity(t, dir)
		if loaded, err := identity.Load(dir); err != nil || loaded.Node != id.Node {
			t.Errorf("after %d files: %v", n, err)
		}
	}
}

func TestBootstrapRejectsUsedDirectory(t *testing.T) {
	dir := t.TempDir()
	id, _ := bootstrapIdentity(t, dir)
	other := t.TempDir()
	bootstrapIdentity(t, other)
	for _, test := range []struct {
		name    string
		prepare func(dir string) error
		want    error
		text    string
	}{
		{"directory of a node", func(string) error { return nil }, cairn.ErrExists, "already belongs to node n1 of cluster demo"},
		{"state without an identity", func(dir string) error {
			if err := os.RemoveAll(filepath.Join(dir, "identity")); err != nil {
				return err
			}
			return os.Mkdir(filepath.Join(dir, "raft"), 0o700)
		}, cairn.ErrExists, "has raft from another node"},
		{"incomplete identity", func(dir string) error { return os.Remove(filepath.Join(dir, "identity", "identity.json")) }, cairn.ErrExists, "has identity"},
		{"unreadable", func(dir string) error {
			return os.WriteFile(filepath.Join(dir, "identity", "identity.json"), []byte("{"), 0o600)
		}, cairn.ErrCorrupt, "identity.json"},
		{"certificate of another node", func(dir string) error { return copyIdentityFile(dir, other, "node.pem") }, cairn.ErrCorrupt, "node certificate"},
		{"authority of another cluster", func(dir string) error {
			return errors.Join(copyIdentityFile(dir, other, "ca.crt"), copyIdentityFile(dir, other, "ca.key"))
		}, cairn.ErrCorrupt, "another cluster"},
		{"key of another authority", func(dir string) error { return copyIdentityFile(dir, other, "ca.key") }, cairn.ErrCorrupt, "does not match"},
	} {
		t.Run(test.name, func(t *testing.T) {
			broken := filepath.Join(t.TempDir(), "data")
			if err := os.CopyFS(broken, os.DirFS(dir)); err != nil {
				t.Fatal(err)
			}
			if err := test.prepare(broken); err != nil {
				t.Fatal(err)
			}
			_, err := identity.Bootstrap(broken, "n1", "demo", nil, 0, time.Now())
			if !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.text) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want %v with %q in one line", err, test.want, test.text)
			}
		})
	}
	if loaded, err := identity.Load(dir); err != nil || loaded.Node != id.Node {
		t.Errorf("the rejected attempts modified the directory: %v", err)
	}
}

func copyIdentityFile(to, from, name string) error {
	data, err := os.ReadFile(filepath.Join(from, "identity", name))
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(to, "identity", name), data, 0o600)
}

// TestCertificateRequestSubjectIsIgnored checks that a requester cannot choose the subject of its
// certificate.
func TestCertificateRequestSubjectIsIgnored(t *testing.T) {
	id, _ := bootstrapIdentity(t, t.TempDir())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "node/other"},
		URIs:    []*url.URL{{Scheme: "cairn", Host: "node", Path: "/other"}, {Scheme: "cairn", Host: "user", Path: "/admin"}},
	}, key)
	if err != nil {
		t.Fatal(err)
	}
	node, err := id.Authority().SignNode(request, "mine", 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	user, err := id.Authority().SignUser(request, "alice", make([]byte, 32), time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for der, want := range map[string]string{string(node): "node/mine", string(user): "user/alice"} {
		certificate, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			t.Fatal(err)
		}
		if subject, err := identity.SubjectOf(certificate); err != nil || subject.String() != want {
			t.Errorf("got %v, %v, want %s", subject, err, want)
		}
	}
	request[len(request)-1] ^= 1
	if _, err := id.Authority().SignNode(request, "mine", 0, time.Now()); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("a request without possession of its key: %v", err)
	}
}

// TestUserCertificateCannotActAsNode checks that a user's certificate is rejected both as a node's
// server certificate and as a Raft client certificate.
func TestUserCertificateCannotActAsNode(t *testing.T) {
	id, admin := bootstrapIdentity(t, t.TempDir())
	user, err := tls.X509KeyPair(admin.CertificatePEM, admin.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	posing := id.ServerConfig(tls.NoClientCert, identity.ProtocolRaft)
	// Clear GetConfigForClient, which would present the node's certificate instead of the user's.
	posing.GetConfigForClient = nil
	posing.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &user, nil }
	if err := runHandshake(t, posing, id.ClientConfig(identity.ProtocolRaft, "")); err == nil {
		t.Error("a user certificate was accepted as a node's")
	}
	client := id.ClientConfig(identity.ProtocolRaft, id.Node)
	client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &user, nil }
	if err := runHandshake(t, id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolRaft), client); err == nil {
		t.Error("a user certificate was accepted for Raft")
	}
	client.NextProtos = []string{identity.ProtocolGRPC}
	if err := runHandshake(t, id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolGRPC), client); err != nil {
		t.Errorf("a user certificate was rejected for gRPC: %v", err)
	}
}

// runHandshake performs a TLS handshake over loopback and returns the errors of both sides.
func runHandshake(t *testing.T, server, client *tls.Config) error {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	b, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	a, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	deadline := time.Now().Add(10 * time.Second)
	if err := errors.Join(a.SetDeadline(deadline), b.SetDeadline(deadline)); err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() {
		conn := tls.Server(a, server)
		err := conn.Handshake()
		if err == nil {
			_, err = conn.Write([]byte("x"))
		}
		served <- errors.Join(err, a.Close())
	}()
	conn := tls.Client(b, client)
	err = conn.Handshake()
	if err == nil {
		_, err = conn.Read(make([]byte, 1)) // In TLS 1.3 a client learns of a rejection only on its first read.
	}
	return errors.Join(err, b.Close(), <-served)
}

// TestJoinRetryReusesKey checks that a retry with the same token reuses the key, and that another
// token gets a new key.
func TestJoinRetryReusesKey(t *testing.T) {
	id, _ := bootstrapIdentity(t, t.TempDir())
	dir := t.TempDir()
	token := identity.Token{ID: "t1", Cluster: id.Cluster.ID, Fingerprint: id.Cluster.CAFingerprint, Node: "x", Name: "n2"}
	hash := func(token identity.Token) string {
		candidate, err := identity.NewCandidate(dir, token, []string{"h"})
		if err != nil {
			t.Fatal(err)
		}
		sum, err := identity.KeyHash(candidate.Request)
		if err != nil {
			t.Fatal(err)
		}
		return string(sum)
	}
	first := hash(token)
	if hash(token) != first {
		t.Error("a retry with the same token used a new key")
	}
	token.ID = "t2"
	if hash(token) == first {
		t.Error("a different token reused the key")
	}
}

// TestJoinKeepsKeyAfterFailedCommit fails the final rename after the cluster has consumed the token
// for the candidate's key. The next attempt must use the same key.
func TestJoinKeepsKeyAfterFailedCommit(t *testing.T) {
	id, _ := bootstrapIdentity(t, t.TempDir())
	dir := t.TempDir()
	token := identity.Token{ID: "t1", Cluster: id.Cluster.ID, Fingerprint: id.Cluster.CAFingerprint, Node: "x", Name: "n2"}
	var keys [][]byte
	for _, interrupted := range []bool{true, false} {
		candidate, err := identity.NewCandidate(dir, token, []string{"h"})
		if err != nil {
			t.Fatal(err)
		}
		key, err := identity.KeyHash(candidate.Request)
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, key)
		der, err := id.Authority().SignNode(candidate.Request, token.Node, 0, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		certPEM, keyPEM, err := id.Authority().EncodePEM()
		if err != nil {
			t.Fatal(err)
		}
		inTheWay := filepath.Join(dir, "identity")
		if interrupted { // Make the rename fail on a non-empty directory.
			if err := os.MkdirAll(filepath.Join(inTheWay, "x"), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		_, err = candidate.Accept(identity.Grant{
			Cluster: id.Cluster, Certificate: der, AuthorityPEM: certPEM, SignerPEM: keyPEM, GossipKey: id.GossipKey, ClusterKey: id.ClusterKey,
		})
		if (err != nil) != interrupted {
			t.Fatalf("interrupted: %t, error: %v", interrupted, err)
		}
		if interrupted {
			if err := os.RemoveAll(inTheWay); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !bytes.Equal(keys[0], keys[1]) {
		t.Error("the retry used a new key although the token is consumed")
	}
	if left, err := filepath.Glob(filepath.Join(dir, "identity", "join.json")); err != nil || len(left) > 0 {
		t.Errorf("leftover join files: %v (%v)", left, err)
	}
}

func TestRenewReplacesCertificate(t *testing.T) {
	dir := t.TempDir()
	id, _ := bootstrapIdentity(t, dir)
	old := id.Credential().Leaf.SerialNumber
	csr, key, err := identity.NewRequest([]string{"127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := id.Authority().SignNode(csr, "other", 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := id.Renew(foreign, key); !errors.Is(err, cairn.ErrCorrupt) || id.Credential().Leaf.SerialNumber.Cmp(old) != 0 {
		t.Errorf("another node's certificate: %v", err)
	}
	der, err := id.Authority().SignNode(csr, id.Node, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := id.Renew(der, key); err != nil {
		t.Fatal(err)
	}
	loaded, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	if got := loaded.Credential().Leaf.SerialNumber; got.Cmp(old) == 0 || got.Cmp(id.Credential().Leaf.SerialNumber) != 0 {
		t.Error("disk and memory differ")
	}
}

func TestTokenRoundTrip(t *testing.T) {
	secret, err := identity.NewSecret()
	if err != nil {
		t.Fatal(err)
	}
	token := identity.Token{
		ID: "t", Cluster: "c", Fingerprint: strings.Repeat("a", 64), Node: "n", Name: "n2", Secret: secret, Addresses: []string{"h:1"},
	}
	text, err := token.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if parsed, err := identity.ParseToken(" " + text + "\n"); err != nil || !bytes.Equal(parsed.Secret, secret) {
		t.Errorf("round trip: %v", err)
	}
	for name, text := range map[string]string{"empty": "", "cut": text[:len(text)-3], "JSON of something else": "e30"} {
		if _, err := identity.ParseToken(text); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAdminIssuedByAClockThatWasAheadIsValid(t *testing.T) {
	dir := t.TempDir()
	id, err := identity.Bootstrap(dir, "n1", "demo", []string{"127.0.0.1"}, 1, time.Now().AddDate(1, 0, 0))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := identity.LoadAdmin(dir)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(admin.CertificatePEM, admin.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: id.Roots(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
		t.Error(err)
	}
}
