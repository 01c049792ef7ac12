package cairn

// Cluster is the singleton row that identifies the cluster.
type Cluster struct {
	ID            ClusterID
	Name          string
	CAFingerprint string // SHA-256 of the CA certificate (DER), in lowercase hex.
	CreatedAt     int64
	// NextCA is the fingerprint of the new CA during a CA rotation, and empty otherwise.
	NextCA string `since:"4"`
}
