package cairn

// User is an API user, identified by a client certificate that the cluster issued. Deleting the row
// revokes the certificate.
type User struct {
	Name      string
	Role      UserRole
	Project   ProjectID // Project that Role applies to; empty means all projects.
	Serial    string    // Serial number of the newest certificate, in lowercase hex.
	ExpiresAt int64
	CreatedAt int64
	// Authority is the fingerprint of the CA that signed the certificate. It is empty until a CA
	// rotation records it.
	Authority string `since:"4"`
}

// UserRole determines which operations a user may perform.
type UserRole string

// The user roles, from most to least privileged.
const (
	UserAdmin    UserRole = "admin"    // All operations, including those on nodes and users.
	UserOperator UserRole = "operator" // All share operations in every project, plus drain and freeze.
	UserMember   UserRole = "member"   // All share operations in one project, and nothing else.
	UserReader   UserRole = "reader"   // Read-only access, limited to one project if Project is set.
)

// Grant gives a user a role in a project other than User.Project.
type Grant struct {
	User    string
	Project ProjectID
	Role    UserRole // Role in the project: UserMember or UserReader.
}
