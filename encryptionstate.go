package cairn

// EncryptionStage is how far a synchronous volume has come with its encryption in place.
type EncryptionStage string

// The stages in their order. They are stored, so they never change.
const (
	// EncryptionRequested means that the volume is still plain, and that its base is being taken.
	EncryptionRequested EncryptionStage = "requested"
	// EncryptionRunning means that all writes are encrypted, and that reads need the base.
	EncryptionRunning  EncryptionStage = "running"
	EncryptionComplete EncryptionStage = "complete"
)

// EncryptionState describes the encryption of a volume that was created without it. It is zero for
// all other volumes.
type EncryptionState struct {
	Stage EncryptionStage
	// Base is the snapshot of the last state without encryption. It may be deleted in the last stage.
	Base SnapshotID
	// Key and Type are what the share gets at the end of the first stage.
	Key  VolumeKeyID
	Type TypeID
	// Since is the time of the request or, in the last stage, of the completion, in Unix nanoseconds.
	Since int64
	// Percent is the part of the volume that its current primary has covered. It is only displayed.
	Percent int64
	// Fault is why the primary cannot continue.
	Fault Fault
}

// IsPending reports whether the encryption has been requested, and is not complete.
func (e EncryptionState) IsPending() bool {
	return e.Stage == EncryptionRequested || e.Stage == EncryptionRunning
}
