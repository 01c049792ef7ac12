package cairn

// APIToken is a bearer credential of a user. Only the hash of its secret is stored.
type APIToken struct {
	ID   TokenID
	User string
	Name string // unique among the tokens of the user
	// Role and Project narrow the roles that the user has when the token is used.
	Role    UserRole
	Project ProjectID // "" is every project of the user
	Secret  Secret
	// Parent is the token that created this one, if any. Deleting a token deletes its descendants.
	Parent    TokenID
	ExpiresAt int64
	CreatedAt int64
}

// Grant is a user's role in a project other than User.Project.
type Grant struct {
	User    string
	Project ProjectID
	Role    UserRole // UserMember or UserReader
}
