package cairn

import (
	"cmp"
	"slices"
)

// Damage describes blocks of a synchronous volume that could not be repaired.
type Damage struct {
	// Snapshot is empty for the live volume.
	Snapshot SnapshotID
	// Replica has the damaged copy. It is empty if no replica has a good one.
	Replica ReplicaID
	Blocks  Differences
	// Since and At are when the damage was first and last found, in Unix nanoseconds.
	Since, At int64
}

// DamageList has at most one entry for each snapshot and replica.
type DamageList []Damage

// MaxDamageEntries is the length at which a DamageList accepts no further snapshots.
const MaxDamageEntries = 16

// With returns a list that includes d. It does not modify l.
func (l DamageList) With(d Damage) DamageList {
	i := slices.IndexFunc(l, func(old Damage) bool { return old.Snapshot == d.Snapshot && old.Replica == d.Replica })
	if i < 0 {
		if len(l) >= MaxDamageEntries && d.Snapshot != "" {
			return l
		}
		return append(slices.Clip(l), d)
	}
	l = slices.Clone(l)
	l[i].Blocks, l[i].At = l[i].Blocks.Union(d.Blocks), max(l[i].At, d.At)
	return l
}

// Union returns the blocks that are in either. Its size is a lower bound if ranges are unlisted.
func (d Differences) Union(other Differences) (union Differences) {
	all := slices.Concat(d.Ranges, other.Ranges)
	slices.SortFunc(all, func(a, b ByteRange) int { return cmp.Compare(a.Offset, b.Offset) })
	var end int64
	for _, r := range all {
		if start := max(r.Offset, end); start < r.Offset+r.Length {
			end = r.Offset + r.Length
			union.Add(ByteRange{Offset: start, Length: end - start})
		}
	}
	union.Bytes = max(union.Bytes, d.Bytes, other.Bytes)
	return union
}
