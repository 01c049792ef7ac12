package zfs

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ZFS lets the last write to a full share exceed its refquota, and cloned blocks exceed it by any
// amount. But it rejects a refquota below the data, and a rollback to a snapshot above the refquota.
// So a replica that gets such data gets a limit that just fits it. Its size stays the same, and
// cairn:raised records the limit.

// maxWriteOvershoot is the most space that one transaction can use: DMU_MAX_ACCESS times the default
// of spa_asize_inflation. ZFS rejects an incremental stream that exceeds the refquota by more.
const maxWriteOvershoot = 24 * 64 << 20

// checkCloneFits accepts any data for a clone that is as large as its source. A smaller one may have
// the size that the source had at the snapshot.
func checkCloneFits(source observation, snapshot row, size int64) error {
	if size >= source.size() || snapshot.intValue("referenced")-size <= maxWriteOvershoot {
		return nil
	}
	return checkDataFits(snapshot, size)
}

// hasRaisedLimit reports whether the refquota is above the size because of an overshoot.
func (f observation) hasRaisedLimit() bool {
	limit := f.row.intValue("refquota")
	return f.row.intValue("cairn:size") < limit && limit <= f.row.intValue("cairn:raised")
}

// raiseLimits adapts the result of sizeLimitOptions to a new dataset that has used bytes of data.
func raiseLimits(options []string, size, used int64) []string {
	if used <= size || !slices.Contains(options, "refquota="+formatBytes(size)) {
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

// raiseRefquota lets ZFS roll back to or receive the data of a full share. The tags come first, so
// that the size is the same after a crash in between.
func (o *op) raiseRefquota(f observation, data row) error {
	used, limit := data.intValue("referenced"), f.row.intValue("refquota")
	if limit == 0 || used <= limit {
		return nil
	}
	if err := o.runZFS("set", "cairn:size="+formatBytes(f.size()), "cairn:raised="+formatBytes(used), f.name); err != nil {
		return err
	}
	return o.runZFS("set", "refquota="+formatBytes(used), f.name)
}

// raiseRefquotaForStream returns failure. If that is the rejection of an incremental stream at its
// end, it first raises the limit, so that the stream succeeds when it is resumed.
func (o *op) raiseRefquotaForStream(f observation, failure error) error {
	if !errors.Is(failure, errStreamOverQuota) || !f.isReady() || f.isVolume() {
		return failure
	}
	received, err := o.listWithSnapshots(f.name + "/%recv")
	if err == nil {
		err = o.raiseRefquota(f, received[0])
	}
	if err != nil {
		return fmt.Errorf("%w; %v", failure, err)
	}
	return failure
}

// lowerRefquota lets a raised limit follow the data of a standby back down to its size.
func (o *op) lowerRefquota(f observation) error {
	limit := max(f.size(), f.row.intValue("referenced"))
	if !f.isReady() || !f.hasRaisedLimit() || limit >= f.row.intValue("refquota") {
		return nil
	}
	return o.runZFS("set", "refquota="+formatBytes(limit), f.name)
}
