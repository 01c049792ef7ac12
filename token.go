package cairn

// APIToken is a bearer credential of a user. Only the hash of its secret is stored.
type APIToken struct {
	ID   TokenID
	User string
	Name string // Token name, unique among the user's tokens.
	// Role and Project restrict the user's roles for requests that use the token.
	Role    UserRole
	Project ProjectID // Project that the token is limited to; empty means all of the user's projects.
	Secret  Secret
	// Parent is the ID of the token that created this token, if any. Deleting a token also deletes
	// its descendants.
	Parent    TokenID
	ExpiresAt int64
	CreatedAt int64
	// DisplayName and Description are free text.
	DisplayName string `since:"8"`
	Description string `since:"8"`
	// DefaultProject is the project of the token's sessions, if Project is empty.
	DefaultProject ProjectID `since:"8"`
}

// JoinToken is a single-use credential that lets one machine join the cluster as the named node
// before the token expires. Only the hash of its secret is stored.
type JoinToken struct {
	ID         TokenID
	Node       NodeID
	Name       string
	SecretHash []byte
	ExpiresAt  int64
	// UsedBy is the SHA-256 hash of the public key that consumed the token. It is empty while the
	// token is unused.
	UsedBy    []byte
	CreatedAt int64
	// Rejoin is true if the token is for an existing member that lost its data directory.
	Rejoin bool `since:"3"`
	// IsWitness is true if a witness has consumed the token.
	IsWitness bool `json:",omitzero" since:"11"`
}
