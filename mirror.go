package cairn

import (
	"fmt"
	"slices"
	"strconv"
)

// MirrorSet is the replicated state of a synchronous volume. Its members are the active replica,
// called the primary, and the standbys that are in sync. Each has every acknowledged write.
type MirrorSet struct {
	Share ShareID
	// Term fences the streams between replicas. It increases whenever a primary starts, and with
	// every change of Epoch.
	Term uint64
	// Epoch is the epoch of the volume's replicas.
	Epoch uint64
	// Version increases with every change of the set. A proposal names the version that it replaces.
	Version uint64
	// MinCopies is the number of members below which hosts wait.
	MinCopies int64
	Members   []ReplicaID // sorted
	// Eligible lists the replicas that have left since the set last had MinCopies members. Nothing
	// was acknowledged without them, so each can still become the primary.
	Eligible []ReplicaID
	// Losses counts how often acknowledged writes that were not flushed may have been lost.
	Losses uint64
	// NeedsRescan is set if the primary's data has changed outside of replication, as in a revert.
	// Mirrors must then compare all of it.
	NeedsRescan bool
	// BlockedAt is when the set fell below MinCopies, in Unix nanoseconds, or 0 if it has enough.
	BlockedAt int64
	Scrub     ScrubState
	// TargetCopies is the type's min_copies while a retype is incomplete, and otherwise 0. MinCopies
	// rises to it as mirrors are admitted, so that hosts do not wait for their first copy.
	TargetCopies int64
	// IsEnded is set once the volume has a type without synchronous replication. The row remains, so
	// that a later conversion repeats no term that a replica may have stored.
	IsEnded bool
	// IsClosing is set in an ended set until the active replica has stopped running as the primary.
	IsClosing bool
	// StoredTerm is a term that all members and eligible replicas have stored. The disk of one that
	// has a lower term was restored from an earlier image.
	StoredTerm uint64 `json:",omitempty" since:"9"`
	// HarmlessLosses counts how often all replicas have lost caches that held no unflushed write.
	HarmlessLosses uint64 `json:",omitempty" since:"10"`
	// EndedAt is when the set ended. The former mirrors with this OutOfSyncAt had all writes then.
	EndedAt int64 `json:",omitempty" since:"10"`
	// NextType is the type of a retype that ends the set after a scrub, or "". NextReplicas is the
	// minimum number of replicas that the volume gets with it.
	NextType     TypeID `json:",omitempty" since:"11"`
	NextReplicas int64  `json:",omitempty" since:"11"`
	// Encryption is set once a retype has requested to encrypt the volume.
	Encryption EncryptionState `json:",omitzero" since:"11"`
	// Registrations has the volume's SCSI persistent reservations. RegistrationsVersion counts their
	// changes.
	Registrations        []Registration `json:",omitempty" since:"11"`
	RegistrationsVersion uint64         `json:",omitempty" since:"11"`
}

// CacheLosses returns the loss counter of the primary, which includes the harmless ones.
func (s *MirrorSet) CacheLosses() uint64 { return s.Losses + s.HarmlessLosses }

// IsConverting reports whether a retype has yet to reach its min_copies. It returns false for a nil
// set.
func (s *MirrorSet) IsConverting() bool { return s != nil && s.TargetCopies != 0 }

// HasEnoughCopies reports whether the primary may serve hosts.
func (s *MirrorSet) HasEnoughCopies() bool { return int64(len(s.Members)) >= s.MinCopies }

// CanTakeOver reports whether the replica can become the primary without losing a flushed write. It
// returns false for a nil set.
func (s *MirrorSet) CanTakeOver(id ReplicaID) bool {
	return s != nil && (slices.Contains(s.Members, id) || slices.Contains(s.Eligible, id))
}

// SpecMinCopies is the extra spec that sets MirrorSet.MinCopies for a type's volumes.
const SpecMinCopies = "min_copies"

// Defaults and limits of synchronous volumes.
const (
	DefaultMinCopies = 2
	maxMinCopies     = 8
	// DefaultMirroredReplicas is the number of replicas of a new volume whose request names none.
	DefaultMirroredReplicas = 3
	// MirroredType is the name of the built-in type with synchronous replication.
	MirroredType = "mirrored"
)

// MinCopies returns how many replicas of the type's volumes must have a write before it is
// acknowledged. It returns ErrInvalid if the extra spec is malformed or has no effect.
func (t *ShareType) MinCopies() (int, error) {
	text, isSet := t.Specs[SpecMinCopies]
	n, err := strconv.Atoi(text)
	switch {
	case t.Replication != ReplicationSync && isSet:
		return 1, fmt.Errorf("extra spec %s: has no effect without replication_type=%s: %w", SpecMinCopies, ReplicationSync, ErrInvalid)
	case t.Replication != ReplicationSync:
		return 1, nil
	case !isSet:
		return DefaultMinCopies, nil
	case err != nil || n < 1 || n > maxMinCopies:
		return DefaultMinCopies, fmt.Errorf("extra spec %s: %.40q: want a number from 1 to %d: %w", SpecMinCopies, text, maxMinCopies, ErrInvalid)
	}
	return n, nil
}

// DefaultReplicas returns the number of replicas of a new share whose request names none.
func (t *ShareType) DefaultReplicas() int {
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if n, err := strconv.Atoi(t.Specs[SpecDefaultReplicas]); err == nil {
		return max(n, minCopies)
	}
	if t.Replication != ReplicationSync {
		return 1
	}
	return max(DefaultMirroredReplicas, minCopies)
}

// NewMirroredType returns the built-in type named MirroredType. A cluster stores it with the first
// volume that names it, unless it has a type of that name.
func NewMirroredType() ShareType {
	return ShareType{
		Name: MirroredType, Description: "volumes that lose no write when a node fails", Format: FormatBlock,
		Replication: ReplicationSync, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true,
		// A member such as the CSI driver moves the primary to the node that uses the volume.
		Specs: map[string]string{SpecMemberPromotion: "true"},
	}
}

// MirrorState is the state of a standby of a synchronous volume.
type MirrorState string

// The states of a mirror. The API and the metrics report these values, so they never change.
const (
	MirrorInSync     MirrorState = "in_sync"     // It is a member.
	MirrorCatchingUp MirrorState = "catching_up" // The primary is sending what it has missed.
	MirrorOutOfSync  MirrorState = "out_of_sync" // The mirror is neither a member nor catching up.
)
