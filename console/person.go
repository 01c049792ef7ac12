package console

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Person identifies a user and the credential with which the user logged in. Exactly one of the
// fields after User is set.
type Person struct {
	User     string        `json:"user"`
	Serial   string        `json:"serial"` // serial number of the certificate, in hex
	Token    cairn.TokenID `json:"token,omitempty"`
	Password PasswordLogin `json:"password,omitzero"`
	// External holds the roles that the groups of an OpenID Connect user map to.
	External *Roles `json:"-"`
}

const methodCertificate = "certificate"

// method returns the kind of the person's credential.
func (p Person) method() string {
	switch {
	case p.External != nil:
		return "oidc"
	case p.Token != "":
		return "token"
	case p.Password.ID != "":
		return "password"
	}
	return methodCertificate
}

// PasswordLogin has what the API needs to check that a password login is still valid.
type PasswordLogin struct {
	ID         string `json:"id"`
	Generation uint64 `json:"gen"` // the user's Account.Generation at the login
}

// Roles are the roles of a person.
type Roles struct {
	Cluster  cairn.UserRole // role in all projects; empty if none
	Projects map[cairn.ProjectID]cairn.UserRole
	Default  cairn.ProjectID // project of requests that name none
}

// Accounts verifies the credentials other than certificates.
type Accounts interface {
	// CheckPassword returns the person with this name and password. It audits every attempt, and
	// returns ErrBusy after too many failures. address is the browser's address.
	CheckPassword(ctx context.Context, user, password, address string) (Person, error)
	// CheckToken returns the owner of an API token. It audits failures.
	CheckToken(ctx context.Context, secret, address string) (Person, error)
	// Roles returns the roles that the person's API calls have now. It returns ErrUnauthenticated
	// if the credential is no longer valid.
	Roles(ctx context.Context, who Person) (Roles, error)
}

// account is a user as the page sees it.
type account struct {
	*cairn.User
	grants map[cairn.ProjectID]cairn.UserRole // roles in additional projects
}

// lookupAccount checks that the person's credential is still valid, and returns its roles.
func (c *Console) lookupAccount(ctx context.Context, who Person) (account, error) {
	if who.method() == methodCertificate || c.config.Accounts == nil {
		return c.lookupCertificateUser(who)
	}
	roles, err := c.config.Accounts.Roles(ctx, who)
	if err != nil {
		return account{}, err
	}
	a := account{&cairn.User{Name: who.User, Role: roles.Cluster}, maps.Clone(roles.Projects)}
	if a.Role != "" {
		return a, nil
	}
	if len(a.grants) == 0 {
		return account{}, fmt.Errorf("login: user %s has no role in an enabled project; ask an administrator for one: %w", who.User, cairn.ErrUnauthenticated)
	}
	if a.Project = roles.Default; a.grants[a.Project] == "" {
		a.Project = slices.Min(slices.Collect(maps.Keys(a.grants)))
	}
	a.Role = a.grants[a.Project]
	delete(a.grants, a.Project)
	return a, nil
}

func (c *Console) lookupCertificateUser(who Person) (account, error) {
	user, err := c.config.User(who)
	if err != nil {
		return account{}, err
	}
	a := account{user, make(map[cairn.ProjectID]cairn.UserRole)}
	if c.config.Grants != nil {
		for grant := range c.config.Grants(user.Name) {
			a.grants[grant.Project] = grant.Role
		}
	}
	return a, nil
}
