package zfs

import (
	"slices"
	"strings"
)

// ZFS lets the last write to a full share exceed its refquota. But it rejects a refquota below the
// data, and a rollback to a snapshot above the refquota. So a replica that gets such data gets a
// limit that just fits it. Its size stays the same, and cairn:raised records the limit.

// maxOvershoot is the most data that one transaction writes (DMU_MAX_ACCESS).
const maxOvershoot = 64 << 20

// isOvershoot reports whether used exceeds size, but by no more than the data of a full share can.
func isOvershoot(size, used int64) bool { return size < used && used-size <= maxOvershoot }

// hasRaisedLimit reports whether the refquota is above the size because of an overshoot.
func (f observation) hasRaisedLimit() bool {
	limit := f.row.intValue("refquota")
	return f.row.intValue("cairn:size") < limit && limit <= f.row.intValue("cairn:raised")
}

// raiseLimits adapts the result of sizeLimitOptions to a new dataset that has used bytes of data.
func raiseLimits(options []string, size, used int64) []string {
	if !isOvershoot(size, used) || !slices.Contains(options, "refquota="+formatBytes(size)) {
		return options
	}
	options = slices.Clone(options)
	for i, option := range options {
		if name, value, _ := strings.Cut(option, "="); name == "refquota" || name == "quota" {
			options[i] = name + "=" + formatBytes(max(used, row{name: value}.intValue(name)))
		}
	}
	return append(options, "-o", "cairn:raised="+formatBytes(used))
}

// raiseRefquota lets ZFS roll back to a snapshot of a full share. The tags come first, so that the
// size is the same after a crash in between.
func (o *op) raiseRefquota(f observation, snapshot row) error {
	used, limit := snapshot.intValue("referenced"), f.row.intValue("refquota")
	if limit == 0 || used <= limit || !isOvershoot(f.size(), used) {
		return nil
	}
	if err := o.runZFS("set", "cairn:size="+formatBytes(f.size()), "cairn:raised="+formatBytes(used), f.name); err != nil {
		return err
	}
	return o.runZFS("set", "refquota="+formatBytes(used), f.name)
}
