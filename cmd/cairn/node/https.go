package node

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
)

// HTTPSConfig configures the public URL, certificate and TLS version of the HTTP port.
type HTTPSConfig struct {
	URL         string   `toml:"url"`
	Names       []string `toml:"names"`
	Certificate string   `toml:"certificate"`
	Key         string   `toml:"key"`
	OldestTLS   string   `toml:"oldest_tls"`
}

// minTLSVersion returns the oldest TLS version that clients may use.
func (c *HTTPSConfig) minTLSVersion() uint16 {
	if c.OldestTLS == "1.2" {
		return tls.VersionTLS12
	}
	return tls.VersionTLS13
}

func (c *HTTPSConfig) validate() error {
	if c.URL != "" {
		u, err := url.Parse(c.URL)
		if err != nil || u.Scheme != "https" || u.Hostname() == "" || u.Path != "" && u.Path != "/" || u.RawQuery != "" || u.User != nil {
			return wrapWithConfigKey("https.url", fmt.Errorf("https.url %q: want https:// and a host, such as https://files.example.com: %w", c.URL, cairn.ErrInvalid))
		}
	}
	for _, name := range c.Names {
		if u, err := url.Parse("https://" + net.JoinHostPort(name, "1")); name == "" || err != nil || u.Hostname() != name {
			return wrapWithConfigKey("https.names", fmt.Errorf("https.names: %q: want a name or an IP address without a port: %w", name, cairn.ErrInvalid))
		}
	}
	switch {
	case c.OldestTLS != "" && c.OldestTLS != "1.2" && c.OldestTLS != "1.3":
		return wrapWithConfigKey("https.oldest_tls", fmt.Errorf("https.oldest_tls %q: want 1.2 or 1.3: %w", c.OldestTLS, cairn.ErrInvalid))
	case (c.Certificate == "") != (c.Key == ""):
		return wrapWithConfigKey("https", fmt.Errorf("https: certificate and key belong together; one is missing: %w", cairn.ErrInvalid))
	case c.Certificate != "" && !filepath.IsAbs(c.Certificate):
		return wrapWithConfigKey("https.certificate", fmt.Errorf("https.certificate %q: must be an absolute path: %w", c.Certificate, cairn.ErrInvalid))
	case c.Key != "" && !filepath.IsAbs(c.Key):
		return wrapWithConfigKey("https.key", fmt.Errorf("https.key: must be the absolute path of a file with the key: %w", cairn.ErrInvalid))
	}
	return nil
}

// hosts returns the host names that the [https] configuration section adds to the node's
// certificate.
func (c *HTTPSConfig) hosts() []string {
	if u, err := url.Parse(c.URL); err == nil && u.Hostname() != "" {
		return append([]string{u.Hostname()}, c.Names...)
	}
	return c.Names
}

// Load reads the operator's certificate. It returns nil if none is configured.
func (c *HTTPSConfig) Load() (*tls.Certificate, error) {
	if c.Certificate == "" {
		return nil, nil
	}
	certificate, err := tls.LoadX509KeyPair(c.Certificate, c.Key)
	if err != nil {
		return nil, fmt.Errorf("https.certificate %s with key %s: %w", c.Certificate, c.Key, err)
	}
	return &certificate, nil
}

// certSelector chooses the server certificate of the HTTP port. Other nodes also connect to this
// port and trust only the cluster's certificates. They send no server name, so they never get the
// operator's certificate.
type certSelector struct {
	cluster *cluster.Identity
	custom  atomic.Pointer[tls.Certificate]
}

func (c *certSelector) getCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if custom := c.custom.Load(); custom != nil && hello.ServerName != "" && custom.Leaf.VerifyHostname(hello.ServerName) == nil {
		return custom, nil
	}
	return c.cluster.Credential(), nil
}

// checkValidity returns an error if clients reject the operator's certificate, or soon will.
func (c *certSelector) checkValidity(now time.Time) error {
	custom := c.custom.Load()
	if custom == nil {
		return nil
	}
	start, end := custom.Leaf.NotBefore.UTC(), custom.Leaf.NotAfter.UTC()
	switch {
	case now.Before(start):
		return fmt.Errorf("https.certificate: is not valid before %s; check the node's clock", start.Format(time.RFC3339))
	case now.After(end):
		return fmt.Errorf("https.certificate: expired at %s, so clients reject it; renew it, and reload the server", end.Format(time.RFC3339))
	case cairn.IsNearExpiry(start, end, now):
		return fmt.Errorf("https.certificate: expires at %s; renew it, and reload the server", end.Format(time.RFC3339))
	}
	return nil
}
