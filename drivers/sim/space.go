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
	now := z.currentState(d)
	switch name {
	case "referenced", "logicalreferenced":
		return emptySize + now.size()
	case "available":
		return z.availableBytes(d)
	case "used":
		return z.usedBytes(d)
	case "logicalused":
		return z.usedBytes(d) - z.unusedReserve(d)
	case "usedbydataset":
		return emptySize + now.sizeWithout(originState(d))
	case "usedbysnapshots":
		return z.usedBySnapshots(d)
	case "usedbychildren":
		return z.usedByChildren(d)
	case "usedbyrefreservation":
		return z.unusedReserve(d)
	case "written":
		return now.sizeWithout(latestState(d))
	}
	return 0
}

// currentState returns the metadata of d's files, scanned once per command. It is empty if the
// files cannot be read.
func (z *ZFS) currentState(d *dataset) state {
	if seen, ok := z.scans[d]; ok {
		return seen
	}
	now, err := z.scanDataset(d)
	if err != nil {
		return nil
	}
	z.scans[d] = now
	return now
}

func originState(d *dataset) state {
	if d.origin == nil {
		return nil
	}
	return d.origin.state
}

// latestState returns the file metadata of d's latest snapshot, or of its origin if d has no
// snapshots.
func latestState(d *dataset) state {
	if s := d.latestSnapshot(); s != nil {
		return s.state
	}
	return originState(d)
}

func (z *ZFS) snapshotSpace(s *snapshot, name string) int64 {
	before, after := originState(s.dataset), z.currentState(s.dataset)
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
			others = append(others, z.currentState(clone))
		}
		return s.state.sizeWithout(others...)
	case "written":
		return s.state.sizeWithout(before)
	}
	return emptySize + s.state.size()
}

func (z *ZFS) usedBySnapshots(d *dataset) int64 {
	var sum int64
	counted := []state{z.currentState(d), originState(d)}
	for _, s := range d.snapshots {
		sum += s.state.sizeWithout(counted...)
		counted = append(counted, s.state)
	}
	return sum
}

func (z *ZFS) usedByChildren(d *dataset) int64 {
	var sum int64
	for _, child := range z.childrenOf(d) {
		sum += max(z.usedBytes(child), z.limitValue(child, "reservation"))
	}
	return sum
}

func (z *ZFS) usedBytes(d *dataset) int64 {
	return emptySize + z.currentState(d).sizeWithout(originState(d)) + z.usedBySnapshots(d) + z.usedByChildren(d) + z.unusedReserve(d)
}

// unusedReserve returns the part of the refreservation that writes since the latest snapshot have
// not consumed.
func (z *ZFS) unusedReserve(d *dataset) int64 {
	return max(0, z.limitValue(d, "refreservation")-z.currentState(d).sizeWithout(latestState(d)))
}

// limitValue returns the named quota or reservation of d, or 0 if it is not set.
func (z *ZFS) limitValue(d *dataset, name string) int64 {
	n, err := strconv.ParseInt(d.props[name], 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// availableBytes returns how many more bytes can be written to d.
func (z *ZFS) availableBytes(d *dataset) int64 {
	free := z.freeSpace(d) + z.unusedReserve(d)
	if limit := z.limitValue(d, "refquota"); limit > 0 {
		free = min(free, limit-emptySize-z.currentState(d).size())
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
		free = z.freeSpace(up) + max(0, z.limitValue(d, "reservation")-used)
	}
	if limit := z.limitValue(d, "quota"); limit > 0 {
		free = min(free, limit-used)
	}
	return max(0, free)
}

// checkLimits rejects a quota below the used space and a reservation above the free space.
func (z *ZFS) checkLimits(d *dataset, s setting) error {
	n, err := strconv.ParseInt(s.value, 10, 64)
	if err != nil || n == 0 {
		return nil
	}
	used, referenced := z.usedBytes(d), z.spaceProperty(entity{dataset: d}, "referenced")
	switch s.name {
	case "quota":
		if n < max(used, z.limitValue(d, "reservation")) {
			return newToolError(msgTooSmall)
		}
	case "refquota":
		if n < max(referenced, z.limitValue(d, "refreservation")) {
			return newToolError(msgTooSmall)
		}
	case "reservation":
		if quota := z.limitValue(d, "quota"); quota > 0 && n > quota || n-max(used, z.limitValue(d, s.name)) > z.freeSpace(d) {
			return newToolError(msgTooLarge)
		}
	case "refreservation":
		if refquota := z.limitValue(d, "refquota"); refquota > 0 && n > refquota {
			return newToolError(msgTooLarge)
		}
		fresh := z.currentState(d).sizeWithout(latestState(d))
		if n-max(fresh, z.limitValue(d, s.name)) > z.freeSpace(d) {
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
