package cairn

// Cluster is the singleton row that identifies the cluster.
type Cluster struct {
	ID            ClusterID
	Name          string
	CAFingerprint string // SHA-256 of the CA certificate (DER), in lowercase hex.
	CreatedAt     int64
	// NextCA is the fingerprint of the new CA during a CA rotation, and empty otherwise.
	NextCA string `since:"4"`
	// MinPasswordLength is the number of characters that a user's new password needs. It is 0 in a
	// cluster that release 0.3.0 or an earlier one created.
	MinPasswordLength int64 `json:",omitempty" since:"9"`
}

// DefaultMinPasswordLength is the MinPasswordLength of a new cluster.
const DefaultMinPasswordLength = 8
