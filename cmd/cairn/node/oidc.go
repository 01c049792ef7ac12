package node

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/console"
)

// OIDCConfig configures logins to the console at an OpenID Connect provider.
type OIDCConfig struct {
	Name             string           `toml:"name"`
	Issuer           string           `toml:"issuer"`
	ClientID         string           `toml:"client_id"`
	ClientSecretFile string           `toml:"client_secret_file"`
	CA               string           `toml:"ca"`
	Scopes           []string         `toml:"scopes"`
	UsernameClaim    string           `toml:"username_claim"`
	GroupsClaim      string           `toml:"groups_claim"`
	Roles            []OIDCRoleConfig `toml:"roles"`
}

// OIDCRoleConfig gives the members of a provider's group a role.
type OIDCRoleConfig struct {
	Group   string `toml:"group"`
	Role    string `toml:"role"`
	Project string `toml:"project"`
}

func (c *OIDCConfig) validate() error {
	invalid := func(key, problem string) error {
		return wrapWithConfigKey(key, fmt.Errorf("%s: %s: %w", key, problem, cairn.ErrInvalid))
	}
	switch {
	case checkServiceURL("oidc.issuer", c.Issuer) != nil || !strings.HasPrefix(c.Issuer, "https://"):
		return invalid("oidc.issuer", "want an https URL without a user or query")
	case c.ClientID == "":
		return invalid("oidc.client_id", "is missing; set it to the ID that Cairn has at the provider")
	case c.ClientSecretFile != "" && !filepath.IsAbs(c.ClientSecretFile):
		return invalid("oidc.client_secret_file", "must be an absolute path")
	case c.CA != "" && !filepath.IsAbs(c.CA):
		return invalid("oidc.ca", "must be an absolute path")
	case len(c.Roles) > console.MaxGroupRoles:
		return invalid("oidc.roles", fmt.Sprintf("has %d sections, at most %d are allowed", len(c.Roles), console.MaxGroupRoles))
	}
	for i, entry := range c.Roles {
		if err := entry.validate(); err != nil {
			return wrapWithConfigKey(fmt.Sprintf("oidc.roles[%d]", i), fmt.Errorf("oidc.roles: group %.80q: %w", entry.Group, err))
		}
	}
	if len(c.Roles) == 0 {
		return wrapWithConfigKey("oidc", fmt.Errorf("oidc: no group has a role, so no user could log in; add a section [[oidc.roles]]: %w", cairn.ErrInvalid))
	}
	return nil
}

func (c OIDCRoleConfig) validate() error {
	role := cairn.UserRole(c.Role)
	isClusterWide := role == cairn.UserAdmin || role == cairn.UserOperator
	switch {
	case c.Group == "":
		return fmt.Errorf("must not be empty: %w", cairn.ErrInvalid)
	case !isClusterWide && role != cairn.UserMember && role != cairn.UserReader:
		return fmt.Errorf("role %.40q: want admin, operator, member or reader: %w", role, cairn.ErrInvalid)
	case isClusterWide && c.Project != "":
		return fmt.Errorf("role %s applies to all projects; omit the project: %w", role, cairn.ErrInvalid)
	case role == cairn.UserMember && c.Project == "":
		return fmt.Errorf("a member needs a project: %w", cairn.ErrInvalid)
	case c.Project != "":
		return cairn.CheckName("project", c.Project)
	}
	return nil
}

// ReadCredentials reads the client's secret, which is empty for a public client, and the provider's
// CAs, which are nil if the system's apply.
func (c *OIDCConfig) ReadCredentials() (secret string, roots *x509.CertPool, err error) {
	if c.ClientSecretFile != "" {
		data, err := os.ReadFile(c.ClientSecretFile)
		if err != nil {
			return "", nil, fmt.Errorf("oidc.client_secret_file: %w", err)
		}
		if secret = strings.TrimSpace(string(data)); secret == "" {
			return "", nil, fmt.Errorf("oidc.client_secret_file: %s is empty: %w", c.ClientSecretFile, cairn.ErrInvalid)
		}
	}
	roots, err = readRoots("oidc.ca", c.CA)
	return secret, roots, err
}

// consoleConfig returns nil if c is nil.
func (c *OIDCConfig) consoleConfig() *console.OIDCConfig {
	if c == nil {
		return nil
	}
	config := &console.OIDCConfig{
		Name: c.Name, Issuer: c.Issuer, ClientID: c.ClientID, Credentials: c.ReadCredentials,
		Scopes: c.Scopes, UsernameClaim: c.UsernameClaim, GroupsClaim: c.GroupsClaim,
	}
	for _, entry := range c.Roles {
		config.Roles = append(config.Roles, console.GroupRole{Group: entry.Group, Role: cairn.UserRole(entry.Role), Project: cairn.ProjectID(entry.Project)})
	}
	return config
}
