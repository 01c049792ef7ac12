package node

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
)

// TestCustomCertificateSelection checks that a client that requests a name in the operator's
// certificate gets that certificate. Nodes send no server name and get the cluster's.
func TestCustomCertificateSelection(t *testing.T) {
	dir := t.TempDir()
	id, err := cluster.Init(cluster.InitConfig{DataDir: filepath.Join(dir, "data"), NodeName: "n1", ClusterName: "c", Hosts: []string{"10.0.0.1"}})
	mustSucceed(t, err)
	authority, err := identity.NewAuthority("the operator's", time.Now())
	mustSucceed(t, err)
	csr, key, err := identity.NewRequest([]string{"files.example.com"})
	mustSucceed(t, err)
	der, err := authority.SignNode(csr, "x", 0, time.Now())
	mustSucceed(t, err)
	config := HTTPSConfig{Certificate: filepath.Join(dir, "files.pem"), Key: filepath.Join(dir, "files.key")}
	if _, err := config.Load(); err == nil {
		t.Error("a missing certificate file was accepted")
	}
	mustSucceed(t, os.WriteFile(config.Certificate, identity.EncodeCertificate(der), 0o600))
	mustSucceed(t, os.WriteFile(config.Key, key, 0o600))
	own, err := config.Load()
	mustSucceed(t, err)
	c := &certSelector{cluster: id}
	selectedCert := func(name string) *x509.Certificate {
		certificate, err := c.getCertificate(&tls.ClientHelloInfo{ServerName: name})
		mustSucceed(t, err)
		return certificate.Leaf
	}
	if selectedCert("files.example.com") != id.Credential().Leaf {
		t.Error("without a custom certificate, the cluster's was not selected")
	}
	c.custom.Store(own)
	for name, want := range map[string]*x509.Certificate{"files.example.com": own.Leaf, "": id.Credential().Leaf, "n1": id.Credential().Leaf} {
		if got := selectedCert(name); got != want {
			t.Errorf("%q: certificate of %s", name, got.Subject)
		}
	}
}

// TestMinTLSVersion checks that TLS 1.2 is allowed only if configured.
func TestMinTLSVersion(t *testing.T) {
	for text, want := range map[string]uint16{"": tls.VersionTLS13, "1.3": tls.VersionTLS13, "1.2": tls.VersionTLS12, "1.1": 0} {
		config := HTTPSConfig{OldestTLS: text}
		if err := config.validate(); (err == nil) != (want != 0) || err == nil && config.minTLSVersion() != want {
			t.Errorf("oldest_tls %q: %v, %x", text, err, config.minTLSVersion())
		}
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCustomCertificateValidity(t *testing.T) {
	start := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		lifetime, age int // in days
		want          string
	}{
		"not yet valid":    {365, -1, "not valid before 2027-01-01"},
		"31 days left":     {365, 334, ""},
		"29 days left":     {365, 336, "expires at 2028-01-01"},
		"expired":          {365, 366, "expired at 2028-01-01"},
		"a renewal is due": {90, 61, ""},
		"a missed renewal": {90, 68, "expires at"},
	} {
		var selector certSelector
		selector.custom.Store(&tls.Certificate{Leaf: &x509.Certificate{NotBefore: start, NotAfter: start.AddDate(0, 0, c.lifetime)}})
		if err := selector.checkValidity(start.AddDate(0, 0, c.age)); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: checkValidity() = %v, want %q", name, err, c.want)
		}
	}
}
