// Package systemroots reads the certificates that the system trusts now. crypto/x509 reads them only
// once, so a server would ignore a CA that was installed after its start.
package systemroots

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"path/filepath"
)

// Load reads the files and directories that crypto/x509 reads on Linux. If they have no certificate,
// it returns nil. A tls.Config then uses the pool of crypto/x509, which reports why it is empty.
func Load() *x509.CertPool {
	bundles := []string{
		"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
		"/etc/pki/tls/cacert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
	}
	if file := os.Getenv("SSL_CERT_FILE"); file != "" {
		bundles = []string{file}
	}
	dirs := []string{"/etc/ssl/certs", "/etc/pki/tls/certs"}
	if list := os.Getenv("SSL_CERT_DIR"); list != "" {
		dirs = filepath.SplitList(list)
	}
	pool := x509.NewCertPool()
	add := func(file string) bool {
		data, err := os.ReadFile(file)
		return err == nil && pool.AppendCertsFromPEM(data)
	}
	for _, file := range bundles {
		if add(file) {
			break
		}
	}
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // A missing CA shows as the error of the handshake.
		for _, entry := range entries {
			add(filepath.Join(dir, entry.Name()))
		}
	}
	if pool.Equal(x509.NewCertPool()) {
		return nil
	}
	return pool
}

// NewClient returns a client that trusts the certificates of Load. It follows no redirect, which may
// lead to a login page whose status would pass for success. The caller closes its idle connections.
func NewClient() *http.Client {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: Load(), MinVersion: tls.VersionTLS12}
	return &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}
