package cairn

import "time"

// Snapshot is a point-in-time image of a share.
type Snapshot struct {
	ID          SnapshotID
	Share       ShareID
	Project     ProjectID
	Name        string
	Description string
	Size        int64 // Size of the share when the snapshot was taken.
	Status      Status
	Fault       Fault
	Metadata    map[string]string
	// CreatedAt is when the snapshot was taken. Until it is taken, CreatedAt is the time of the
	// request.
	CreatedAt int64
	// Order numbers a share's snapshots in request order. The newest snapshot has the highest
	// number.
	Order uint64
	// Diverged is true if the snapshot preserves writes of a former active replica that no other
	// replica received. The snapshot exists only on that replica.
	Diverged bool
	// Scheduled is true if a schedule created the snapshot. The schedule deletes the snapshot when
	// it expires.
	Scheduled bool `since:"3"`
	// GroupSnapshot is the ID of the group snapshot that this snapshot belongs to, or "".
	GroupSnapshot GroupSnapshotID `since:"3"`
	// DisplayName is free text that need not be unique. If it is nil, clients show Name.
	DisplayName *string `json:",omitempty" since:"8"`
	// Annotations are key-value pairs that programs keep apart from the user's metadata.
	Annotations map[string]string `json:",omitempty" since:"8"`
	// Creator is the user who took the snapshot or accepted its transfer. It is empty if the
	// cluster or an earlier version created it.
	Creator string `json:",omitempty" since:"8"`
	// Key is the key of the share, or "" if the snapshot's data is not encrypted.
	Key VolumeKeyID `json:",omitempty" since:"11"`
	// LockedUntil is when the snapshot's lock ends, or 0 if it has none.
	LockedUntil int64 `json:",omitempty" since:"11"`
	// LockedFor is the sum of all its locks so far. In a request for a new snapshot, it is the
	// duration of the first one.
	LockedFor time.Duration `json:",omitempty" since:"11"`
	// IsPartlyEncrypted marks a diverged or found snapshot that may have both plaintext and
	// ciphertext. It cannot be read.
	IsPartlyEncrypted bool `json:",omitempty" since:"11"`
}

// Ref returns a reference to the snapshot.
func (s *Snapshot) Ref() Ref { return Ref{Kind: KindSnapshot, ID: string(s.ID), Name: s.Name} }

// SnapshotOrigin records the name that an adopted snapshot had in its pool before Cairn managed it.
type SnapshotOrigin struct {
	Snapshot SnapshotID
	Object   string
}

// SnapshotInstance is the copy of a snapshot on one replica. The hidden snapshot that is taken to
// copy a share has only an instance, and no Snapshot row.
type SnapshotInstance struct {
	Snapshot SnapshotID
	Replica  ReplicaID
	Want     Presence
	Have     Presence // Observed presence; Absent until the node reports the snapshot.
	Fault    Fault
	// Locations lists the export locations of a mountable snapshot while it has access rules.
	Locations []ExportLocation
}
