package cairn

import "time"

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
	// StateBackups has no plan until an administrator sets one.
	StateBackups StateBackups `json:",omitzero" since:"10"`
	// UnconfirmedSince is when the cluster was restored, until an administrator confirms that it owns
	// its repositories. The cluster that it was restored from may still be using them.
	UnconfirmedSince int64 `json:",omitempty" since:"10"`
	// Clock reveals jumps of the wall clock.
	Clock ClockRecord `json:",omitzero" since:"10"`
	// SecondNetwork is the subnet that replication prefers, or empty.
	SecondNetwork string `json:",omitempty" since:"11"`
	// WrappingKey is the ID of the key that wraps the keys of volumes, or empty before the first one.
	WrappingKey string `json:",omitempty" since:"11"`
	// WrappingKeyPredatesLock is set until the leader has replaced a key that nodes stored in the clear.
	WrappingKeyPredatesLock bool `json:",omitempty" since:"11"`
	// KeyAddedAt is when the last key of a volume was created. Older saved states lack that key.
	KeyAddedAt int64 `json:",omitempty" since:"11"`
	// Lock is the zero value until an administrator locks the cluster.
	Lock ClusterLock `json:",omitzero" since:"11"`
	// MaxLock replaces DefaultMaxLock, unless it is 0.
	MaxLock time.Duration `json:",omitempty" since:"11"`
	// RejectsFaultyNFS42 keeps nodes from offering NFS 4.2 with a Ganesha that returns wrong data over
	// it. It is false in a cluster of release 0.5.0 or earlier, whose mounts may be using that version.
	RejectsFaultyNFS42 bool `json:",omitempty" since:"11"`
}

// StateBackups describes how the cluster saves its state in a repository.
type StateBackups struct {
	Plan        BackupPlan
	RequestedAt int64 // when the plan was last set, or a restore was confirmed
	SavedAt     int64 // time of the last backup, or 0 if there was none since RequestedAt
	// Salt and the cluster's key yield the passphrase. It is empty until the passphrase is changed.
	Salt string `json:"-" since:"11"`
}

// DefaultMinPasswordLength is the MinPasswordLength of a new cluster.
const DefaultMinPasswordLength = 8
