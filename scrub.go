package cairn

import (
	"cmp"
	"fmt"
	"strings"
)

// ScrubState records the scrubs of a synchronous volume. A scrub compares the replicas block by
// block, and repairs the damaged ones.
type ScrubState struct {
	// Since is when the volume's first primary started, in Unix nanoseconds.
	Since int64
	// Current is the newest scrub, unless that is complete. It runs only while its task does.
	Current Scrub
	// Last is the newest scrub that has reached the end of the volume.
	Last Scrub
	// Differences is what the newest scrub with any could not repair. Only a complete scrub without
	// differences clears it.
	Differences Differences
	// DifferentSince is when Differences was set, in Unix nanoseconds, or 0 if it is empty.
	DifferentSince int64
	// Damage is what reads, and scrubs of snapshots, could not repair. A complete scrub removes what
	// it no longer finds.
	Damage DamageList `json:",omitempty" since:"9"`
	// DamagedAt is when a read first found damage after the start of a scrub, in Unix nanoseconds.
	DamagedAt int64 `json:",omitempty" since:"9"`
	// Spared has the replicas that have repaired snapshots with spare blocks, and when they last did.
	Spared DamageList `json:",omitempty" since:"9"`
	// Computing lists the replicas whose checksums are incomplete.
	Computing []ReplicaID `json:",omitempty" since:"9"`
	// IsComputingKnown is false from an upgrade or conversion until the first report of a replica.
	IsComputingKnown bool `json:",omitempty" since:"9"`
	// Requests counts the removals and retypes that have needed a scrub. Unlike times, the counter
	// shows on any clock whether a scrub has started after all of them.
	Requests uint64 `json:",omitempty" since:"11"`
}

// HasUnscrubbedDamage reports whether a read has found damage since the newest scrub started.
func (s *ScrubState) HasUnscrubbedDamage() bool {
	return s.DamagedAt > max(s.Current.StartedAt, s.Last.StartedAt)
}

// Scrub is one comparison of a volume's replicas.
type Scrub struct {
	Task TaskID
	// StartedAt and EndedAt are Unix nanoseconds.
	StartedAt, EndedAt int64
	Progress           ScrubProgress
	// Requests is ScrubState.Requests at the start.
	Requests uint64 `json:",omitempty" since:"11"`
}

// ScrubProgress is what a scrub has done since its start.
type ScrubProgress struct {
	// Offset is the number of bytes from the start of the volume that are compared.
	Offset int64
	// Copies is the smallest number of replicas that any part was compared on.
	Copies int64
	// RepairedBytes is the sum over all of RepairedReplicas.
	RepairedBytes    int64
	RepairedReplicas []ReplicaID
	Differences      Differences
	// RepairedByReplica has the bytes for each of RepairedReplicas.
	RepairedByReplica []int64 `json:",omitempty" since:"9"`
	// Snapshot and SnapshotOffset are the position once the live volume is complete. Snapshots are
	// scrubbed in the order of their IDs.
	Snapshot       SnapshotID `json:",omitempty" since:"9"`
	SnapshotOffset int64      `json:",omitempty" since:"9"`
	// Damage is what could not be repaired in snapshots.
	Damage DamageList `json:",omitempty" since:"9"`
}

// IsBefore reports whether other has advanced further.
func (p *ScrubProgress) IsBefore(other *ScrubProgress) bool {
	return cmp.Or(cmp.Compare(p.Offset, other.Offset), cmp.Compare(p.Snapshot, other.Snapshot), cmp.Compare(p.SnapshotOffset, other.SnapshotOffset)) < 0
}

// Differences describes blocks that a scrub could not repair.
type Differences struct {
	Bytes int64
	// Ranges has the first MaxDifferentRanges ranges, in order.
	Ranges []ByteRange
}

// MaxDifferentRanges limits Differences.Ranges.
const MaxDifferentRanges = 16

// ByteRange is a part of a volume.
type ByteRange struct{ Offset, Length int64 }

// Add records a range that lies after all earlier ones.
func (d *Differences) Add(r ByteRange) {
	d.Bytes += r.Length
	if last := len(d.Ranges) - 1; last >= 0 && d.Ranges[last].Offset+d.Ranges[last].Length == r.Offset {
		d.Ranges[last].Length += r.Length
	} else if len(d.Ranges) < MaxDifferentRanges {
		d.Ranges = append(d.Ranges, r)
	}
}

// String returns the size and the ranges, such as "8KiB in bytes 0-4095, 16384-20479".
func (d Differences) String() string {
	var parts []string
	unlisted := d.Bytes
	for _, r := range d.Ranges {
		parts, unlisted = append(parts, fmt.Sprintf("%d-%d", r.Offset, r.Offset+r.Length-1)), unlisted-r.Length
	}
	text := FormatSize(d.Bytes) + " in bytes " + strings.Join(parts, ", ")
	if unlisted > 0 {
		text += " and later ones"
	}
	return text
}

// Summary describes the result of a complete scrub.
func (p *ScrubProgress) Summary() string {
	text := fmt.Sprintf("compared %d replicas", p.Copies)
	if p.Copies == 1 {
		text = "read the only replica"
	}
	if p.Snapshot != "" {
		text += " with snapshots"
	}
	if p.RepairedBytes > 0 {
		text += ", repaired " + FormatSize(p.RepairedBytes)
	}
	switch {
	case p.Differences.Bytes > 0:
		return text + ", could not repair " + p.Differences.String()
	case len(p.Damage) > 0:
		return text + ", could not repair all snapshots"
	case p.RepairedBytes == 0:
		return text + ", found no damage"
	}
	return text
}

// The steps of a scrub's task. StepWaiting is followed by the reason.
const (
	StepQueued    = "queued"    // The primary's node has not reported any progress.
	StepComparing = "comparing" // The replicas are being read.
	StepWaiting   = "waiting: "
)
