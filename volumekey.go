package cairn

// VolumeKeyID identifies the key of an encrypted volume. It never changes, and is not secret.
type VolumeKeyID string

// VolumeKeyBytes is the length of a volume's key, which consists of the two keys of AES-256-XTS.
const VolumeKeyBytes = 64

// VolumeKey is the key of an encrypted volume, of its snapshots and of their clones.
type VolumeKey struct {
	ID VolumeKeyID
	// WrappedBy is the ID of the wrapping key. Wrapping keys are not in the replicated state.
	WrappedBy string
	Wrapped   []byte
}

// LoopKeys obtains the cluster's wrapping keys, and finishes their rotation.
const LoopKeys Loop = "keys"
