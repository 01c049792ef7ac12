package node

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
)

// TestOwnCertificate: who asks for a name in the operator's certificate gets that one. Nodes name nobody and get the cluster's.
func TestOwnCertificate(t *testing.T) {
	dir := t.TempDir()
	id, err := cluster.Init(cluster.InitConfig{DataDir: filepath.Join(dir, "data"), NodeName: "n1", ClusterName: "c", Hosts: []string{"10.0.0.1"}})
	check(t, err)
	authority, err := identity.NewAuthority("the operator's", time.Now())
	check(t, err)
	csr, key, err := identity.NewRequest([]string{"files.example.com"})
	check(t, err)
	der, err := authority.SignNode(csr, "x", 0, time.Now())
	check(t, err)
	config := HTTPSConfig{Certificate: filepath.Join(dir, "files.pem"), Key: filepath.Join(dir, "files.key")}
	if _, err := config.Load(); err == nil {
		t.Error("a certificate that is not there is taken")
	}
	check(t, os.WriteFile(config.Certificate, identity.EncodeCertificate(der), 0o600))
	check(t, os.WriteFile(config.Key, key, 0o600))
	own, err := config.Load()
	check(t, err)
	c := &credentials{cluster: id}
	serial := func(name string) *x509.Certificate {
		certificate, err := c.get(&tls.ClientHelloInfo{ServerName: name})
		check(t, err)
		return certificate.Leaf
	}
	if serial("files.example.com") != id.Credential().Leaf {
		t.Error("without one of the operator's: not the cluster's")
	}
	c.own.Store(own)
	for name, want := range map[string]*x509.Certificate{"files.example.com": own.Leaf, "": id.Credential().Leaf, "n1": id.Credential().Leaf} {
		if got := serial(name); got != want {
			t.Errorf("%q: certificate of %s", name, got.Subject)
		}
	}
}

// TestOldestTLS: TLS 1.2 is for those who ask for it.
func TestOldestTLS(t *testing.T) {
	for text, want := range map[string]uint16{"": tls.VersionTLS13, "1.3": tls.VersionTLS13, "1.2": tls.VersionTLS12, "1.1": 0} {
		config := HTTPSConfig{OldestTLS: text}
		if err := config.check(); (err == nil) != (want != 0) || err == nil && config.oldest() != want {
			t.Errorf("oldest_tls %q: %v, %x", text, err, config.oldest())
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
