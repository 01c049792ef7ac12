package cairn

import (
	"cmp"
	"slices"
)

// User is an API user, identified by a client certificate that the cluster issued or by a password.
// Deleting the row revokes both. A user without a certificate has only the roles of its grants.
type User struct {
	Name      string
	Role      UserRole
	Project   ProjectID // Project that Role applies to; empty means all projects.
	Serial    string    // Serial number of the newest certificate, in lowercase hex.
	ExpiresAt int64
	CreatedAt int64
	// Authority is the fingerprint of the CA that signed the certificate. It is empty until a CA
	// rotation records it.
	Authority string  `since:"4"`
	Account   Account `since:"8"`
	RenewedAt int64   `since:"10"` // When the newest certificate was issued; 0 means CreatedAt.
}

// Account holds a user's password and profile.
type Account struct {
	DisplayName    string // Name for logins, which is unique free text; empty means User.Name.
	Description    string
	Email          string
	DefaultProject ProjectID // Project of a login that names none.
	Disabled       bool
	Password       string // Argon2id hash in PHC format; empty if the user has no password.
	// Generation is part of every session of the user. Changing it ends them all.
	Generation uint64
	// NTHash is the sealed NT hash of the password, for the user's first SMB rule in a project. It
	// is empty for administrators and operators, and if the cluster had no SMB at the time.
	NTHash string `since:"11"`
}

// DisplayName returns the name with which the user logs in.
func (u *User) DisplayName() string { return cmp.Or(u.Account.DisplayName, u.Name) }

// HasCertificate reports whether the user was issued a certificate. It may have expired.
func (u *User) HasCertificate() bool { return u.Serial != "" || u.ExpiresAt != 0 }

// UserRole determines which operations a user may perform.
type UserRole string

// The user roles, from most to least privileged.
const (
	UserAdmin    UserRole = "admin"    // All operations, including those on nodes and users.
	UserOperator UserRole = "operator" // All share operations in every project, plus drain and freeze.
	UserMember   UserRole = "member"   // All share operations in one project, and nothing else.
	UserReader   UserRole = "reader"   // Read-only access, limited to one project if Project is set.
)

// Grant gives a user roles in addition to User.Role. The role admin applies to the whole cluster,
// whatever the project. Other roles without a project allow reading everything.
type Grant struct {
	User    string
	Project ProjectID
	Role    UserRole // Highest role in the project: UserAdmin, UserMember or UserReader.
	// AlsoMember and AlsoReader are lower roles, which remain when Role is unassigned.
	AlsoMember bool `since:"8"`
	AlsoReader bool `since:"8"`
}

// NewGrant returns the grant of one or more of the roles admin, member and reader.
func NewGrant(user string, project ProjectID, roles []UserRole) *Grant {
	g := &Grant{User: user, Project: project}
	for _, role := range []UserRole{UserReader, UserMember, UserAdmin} {
		if slices.Contains(roles, role) {
			g.Role, g.AlsoMember, g.AlsoReader = role, g.Role == UserMember, g.AlsoReader || g.Role == UserReader
		}
	}
	return g
}

// Roles returns the roles of the grant, the highest first. A nil grant has none.
func (g *Grant) Roles() []UserRole {
	if g == nil {
		return nil
	}
	roles := []UserRole{g.Role}
	if g.AlsoMember {
		roles = append(roles, UserMember)
	}
	if g.AlsoReader {
		roles = append(roles, UserReader)
	}
	return roles
}
