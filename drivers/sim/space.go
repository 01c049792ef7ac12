package sim

import (
	"maps"
	"strconv"
)

// emptySize is the space that an empty file system uses.
const emptySize = 24 << 10

// spaceProperty returns the value of a space accounting property. Unreadable contents count as
// empty.
func (z *ZFS) spaceProperty(e entity, name string) int64 {
	switch {
	case e.bookmark != nil:
		return e.bookmark.referenced
	case e.snap != nil:
		return z.snapshotSpace(e.snap, name)
	}
	d := e.dataset
	now := z.currentFileMeta(d)
	switch name {
	case "referenced", "logicalreferenced":
		return emptySize + now.size()
	case "available":
		return z.availableBytes(d)
	case "used":
		return z.usedBytes(d)
	case "logicalused":
		return z.usedBytes(d) - z.unusedRefreservation(d)
	case "usedbydataset":
		return emptySize + now.sizeNotSharedWith(originFileMeta(d))
	case "usedbysnapshots":
		return z.usedBySnapshots(d)
	case "usedbychildren":
		return z.usedByChildren(d)
	case "usedbyrefreservation":
		return z.unusedRefreservation(d)
	case "written":
		return now.sizeNotSharedWith(latestSnapshotFileMeta(d))
	}
	return 0
}

// currentFileMeta returns the metadata of d's files, scanned once per command. It is empty if the
// files cannot be read.
func (z *ZFS) currentFileMeta(d *dataset) state {
	if seen, ok := z.scans[d]; ok {
		return seen
	}
	now, err := z.scanDatasetFileMetadata(d)
	if err != nil {
		return nil
	}
	z.scans[d] = now
	return now
}

func originFileMeta(d *dataset) state {
	if d.origin == nil {
		return nil
	}
	return d.origin.state
}

// latestSnapshotFileMeta returns the file metadata of d's latest snapshot, or of its origin if d
// has no snapshots.
func latestSnapshotFileMeta(d *dataset) state {
	if s := d.latestSnapshot(); s != nil {
		return s.state
	}
	return originFileMeta(d)
}

func (z *ZFS) snapshotSpace(s *snapshot, name string) int64 {
	before, after := originFileMeta(s.dataset), z.currentFileMeta(s.dataset)
	for i, other := range s.dataset.snapshots {
		if other == s && i > 0 {
			before = s.dataset.snapshots[i-1].state
		}
		if other == s && i+1 < len(s.dataset.snapshots) {
			after = s.dataset.snapshots[i+1].state
		}
	}
	switch name {
	case "used":
		others := []state{before, after}
		for _, clone := range z.clonesOf(s) {
			others = append(others, z.currentFileMeta(clone))
		}
		return s.state.sizeNotSharedWith(others...)
	case "written":
		return s.state.sizeNotSharedWith(before)
	}
	return emptySize + s.state.size()
}

func (z *ZFS) usedBySnapshots(d *dataset) int64 {
	var sum int64
	counted := []state{z.currentFileMeta(d), originFileMeta(d)}
	for _, s := range d.snapshots {
		sum += s.state.sizeNotSharedWith(counted...)
		counted = append(counted, s.state)
	}
	return sum
}

func (z *ZFS) usedByChildren(d *dataset) int64 {
	var sum int64
	for _, child := range z.childrenOf(d) {
		sum += max(z.usedBytes(child), z.quotaOrReservation(child, "reservation"))
	}
	return sum
}

func (z *ZFS) usedBytes(d *dataset) int64 {
	return emptySize + z.currentFileMeta(d).sizeNotSharedWith(originFileMeta(d)) + z.usedBySnapshots(d) + z.usedByChildren(d) + z.unusedRefreservation(d)
}

// unusedRefreservation returns the part of the refreservation that writes since the latest snapshot
// have not consumed.
func (z *ZFS) unusedRefreservation(d *dataset) int64 {
	return max(0, z.quotaOrReservation(d, "refreservation")-z.currentFileMeta(d).sizeNotSharedWith(latestSnapshotFileMeta(d)))
}

// quotaOrReservation returns the named quota or reservation of d, or 0 if it is not set.
func (z *ZFS) quotaOrReservation(d *dataset, name string) int64 {
	n, err := strconv.ParseInt(d.props[name], 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// availableBytes returns how many more bytes can be written to d.
func (z *ZFS) availableBytes(d *dataset) int64 {
	free := z.freeSpace(d) + z.unusedRefreservation(d)
	if limit := z.quotaOrReservation(d, "refquota"); limit > 0 {
		free = min(free, limit-emptySize-z.currentFileMeta(d).size())
	}
	return max(0, free)
}

// freeSpace returns the space that the pool and the quotas leave for d and its descendants.
func (z *ZFS) freeSpace(d *dataset) int64 {
	used := z.usedBytes(d)
	var free int64
	if up := z.parentOf(d); up == nil {
		free = z.pools[d.name].size - used
	} else {
		free = z.freeSpace(up) + max(0, z.quotaOrReservation(d, "reservation")-used)
	}
	if limit := z.quotaOrReservation(d, "quota"); limit > 0 {
		free = min(free, limit-used)
	}
	return max(0, free)
}

// checkQuotaOrReservation rejects a quota below the used space and a reservation above the free
// space.
func (z *ZFS) checkQuotaOrReservation(d *dataset, s setting) error {
	n, err := strconv.ParseInt(s.value, 10, 64)
	if err != nil || n == 0 {
		return nil
	}
	used, referenced := z.usedBytes(d), z.spaceProperty(entity{dataset: d}, "referenced")
	switch s.name {
	case "quota":
		if n < max(used, z.quotaOrReservation(d, "reservation")) {
			return newToolError(msgTooSmall)
		}
	case "refquota":
		if n < max(referenced, z.quotaOrReservation(d, "refreservation")) {
			return newToolError(msgTooSmall)
		}
	case "reservation":
		if quota := z.quotaOrReservation(d, "quota"); quota > 0 && n > quota || n-max(used, z.quotaOrReservation(d, s.name)) > z.freeSpace(d) {
			return newToolError(msgTooLarge)
		}
	case "refreservation":
		if refquota := z.quotaOrReservation(d, "refquota"); refquota > 0 && n > refquota {
			return newToolError(msgTooLarge)
		}
		fresh := z.currentFileMeta(d).sizeNotSharedWith(latestSnapshotFileMeta(d))
		if n-max(fresh, z.quotaOrReservation(d, s.name)) > z.freeSpace(d) {
			return newToolError(msgTooLarge)
		}
	}
	return nil
}

const (
	msgTooSmall = "size is less than current used or reserved space"
	msgTooLarge = "size is greater than available space"
	msgNoSpace  = "out of space"
)

// withSettings returns a copy of props with the given settings applied.
func withSettings(props map[string]string, more []setting) map[string]string {
	now := make(map[string]string)
	maps.Copy(now, props)
	for _, s := range more {
		now[s.name] = s.value
	}
	return now
}
