package node

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"iter"
	"net/url"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/imagecopy"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/openstack"
	"github.com/cairn-storage/cairn/rpc/server"
)

// OpenStackConfig configures OpenStack's REST APIs on the HTTP port.
type OpenStackConfig struct {
	Region   string          `toml:"region"`
	Keystone *KeystoneConfig `toml:"keystone"`
	Glance   *GlanceConfig   `toml:"glance"`
}

// GlanceConfig configures the image service that volumes are created from and uploaded to.
type GlanceConfig struct {
	URL string `toml:"url"`
	CA  string `toml:"ca"`
	Dir string `toml:"dir"`
}

// defaultImageDir is not /tmp, which is often in memory.
const defaultImageDir = "/var/tmp"

// KeystoneConfig configures an existing Keystone, which replaces Cairn's own Identity API.
type KeystoneConfig struct {
	URL          string   `toml:"url"`
	CA           string   `toml:"ca"`
	Username     string   `toml:"username"`
	PasswordFile string   `toml:"password_file"`
	Project      string   `toml:"project"`
	Domain       string   `toml:"domain"`
	User         string   `toml:"user"`
	AdminRoles   []string `toml:"admin_roles"`
	MemberRoles  []string `toml:"member_roles"`
	ReaderRoles  []string `toml:"reader_roles"`
}

// DefaultRegion is the region of the catalog's endpoints, if the configuration sets none.
const DefaultRegion = "RegionOne"

func (c *OpenStackConfig) region() string { return cmp.Or(c.Region, DefaultRegion) }

func (c *OpenStackConfig) validate() error {
	results := []error{cairn.CheckName("openstack.region", c.region())}
	if k := c.Keystone; k != nil {
		results = append(results, checkServiceURL("openstack.keystone.url", k.URL), cairn.CheckName("openstack.keystone.user", k.User))
		if k.Username == "" || !filepath.IsAbs(k.PasswordFile) {
			results = append(results, fmt.Errorf("openstack.keystone: want a username, and the absolute path of its password_file: %w", cairn.ErrInvalid))
		}
	}
	if g := c.Glance; g != nil {
		if g.URL != "" {
			results = append(results, checkServiceURL("openstack.glance.url", g.URL))
		}
		if g.Dir != "" && !filepath.IsAbs(g.Dir) {
			results = append(results, fmt.Errorf("openstack.glance.dir: want an absolute path: %w", cairn.ErrInvalid))
		}
	}
	return cmp.Or(results...)
}

// checkServiceURL does not quote the URL, which may contain a password.
func checkServiceURL(key, text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return fmt.Errorf("%s: want an http or https URL without a user or query: %w", key, cairn.ErrInvalid)
	}
	return nil
}

// load applies the defaults and reads the CA. It returns nil if k is nil.
func (k *KeystoneConfig) load() (*openstack.KeystoneConfig, error) {
	if k == nil {
		return nil, nil
	}
	rolesOr := func(roles []string, defaults ...string) []string {
		if roles == nil {
			return defaults
		}
		return roles
	}
	config := &openstack.KeystoneConfig{
		URL: k.URL, Username: k.Username, PasswordFile: k.PasswordFile, Project: cmp.Or(k.Project, "service"), Domain: cmp.Or(k.Domain, "Default"), User: k.User,
		AdminRoles: rolesOr(k.AdminRoles, "admin"), MemberRoles: rolesOr(k.MemberRoles, "member", "_member_"), ReaderRoles: rolesOr(k.ReaderRoles, "reader"),
	}
	var err error
	config.Roots, err = readRoots("keystone.ca", k.CA)
	return config, err
}

// readRoots returns the CAs in a file, or nil for an empty path.
func readRoots(key, path string) (*x509.CertPool, error) {
	if path == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s: %s has no PEM certificate: %w", key, path, cairn.ErrInvalid)
	}
	return roots, nil
}

// newOpenStack creates the handler of OpenStack's APIs. It returns nil if they are disabled.
func newOpenStack(n *Node, api *server.Server) (*openstack.Handler, error) {
	c := n.config.OpenStack
	if c == nil {
		return nil, nil
	}
	keystone, err := c.Keystone.load()
	if err != nil {
		return nil, err
	}
	g := cmp.Or(c.Glance, &GlanceConfig{})
	spool := imagecopy.NewSpool(cmp.Or(g.Dir, defaultImageDir), func() *x509.CertPool { return n.member.Identity().Roots() })
	glance := openstack.GlanceConfig{URL: g.URL, Copier: spool}
	if glance.Roots, err = readRoots("glance.ca", g.CA); err != nil {
		return nil, err
	}
	if glance.Roots == nil && keystone != nil {
		glance.Roots = keystone.Roots
	}
	return openstack.New(openstack.Config{
		API: api, URL: n.config.HTTPS.URL, Region: c.region(), Keystone: keystone, Glance: glance,
		Cluster: clusterVersion{n},
		Logger:  admission.NewRateLimitedLogger(n.logger, "openstack"),
	})
}

// newNeutron returns a client of Neutron. On a node without an external Keystone, its calls fail.
func newNeutron(n *Node) (*openstack.Neutron, error) {
	c := cmp.Or(n.config.OpenStack, &OpenStackConfig{})
	keystone, err := c.Keystone.load()
	return openstack.NewNeutron(keystone, c.region(), n.member.Identity().Cluster.ID), err
}

// runOpenStack converts the deletions of an earlier release, and stops the copies when ctx ends.
func (n *Node) runOpenStack(ctx context.Context) {
	if n.openStack != nil {
		replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
		n.openStack.ResumeDeletions(ctx, func(kind string) iter.Seq[*cairn.Document] { return n.member.View().Documents(kind, "", "") })
		<-ctx.Done()
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		n.openStack.Close(grace)
	}
}

type clusterVersion struct{ node *Node }

func (c clusterVersion) IsUpgrading() bool {
	return c.node.member.View().CommandVersion() < fsm.CloudTasksVersion
}
