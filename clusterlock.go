package cairn

// ClusterLock describes a locked cluster, whose nodes store their keys only in encrypted form.
type ClusterLock struct {
	Recovery RecoveryKey
	// RequestedAt is when an administrator locked the cluster, or 0 if the cluster is not locked.
	RequestedAt int64
	// CompletedAt is when all nodes were locked for the first time, or 0 if some are not yet.
	CompletedAt int64
}

// RecoveryKey is a key pair that opens the data directory of every node. A node needs only the public
// part to encrypt for it, so nodes never learn the recovery passphrase.
type RecoveryKey struct {
	Public string // an X25519 recipient of the age format
	Sealed string // the private part, encrypted with the passphrase by age, in base64
}

// LoopUnlock locks the data directory, and checks that the unlock command would open it.
const LoopUnlock Loop = "unlock"
