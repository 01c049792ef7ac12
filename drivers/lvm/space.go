package lvm

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Usage thresholds of a thin pool, in percent. At warnPercent the operator gets a warning, and at
// fullPercent the driver stops creating volumes.
const (
	warnPercent = 80
	fullPercent = 90
	// warnMetadataPercent is the warning threshold for metadata usage. It is lower than warnPercent
	// because LVM stops creating volumes and snapshots at 75% usage if the metadata is 16 MiB or
	// smaller.
	warnMetadataPercent = 65
)

// LVM gives each new thin volume the highest existing device ID plus one, and creates no volumes
// beyond maxThinID. The pool warns when fewer than thinIDWarnMargin IDs remain.
const (
	maxThinID        = 1<<24 - 1
	thinIDWarnMargin = maxThinID / 10
)

// Info reports the capacity and usage of the thin pool. Metadata usage counts too, because writes
// also fail when the metadata is full.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return runReadOnlyCall(ctx, p.store, "", "info", func(o *op) (drivers.Info, error) {
		pool, err := o.queryThinPool()
		if err != nil {
			return drivers.Info{}, err
		}
		if pool.tags["pool"] != string(o.poolID) {
			return drivers.Info{}, errNoPoolTag
		}
		total := int64(pool.Size)
		info := drivers.Info{
			Total: total, Free: total - int64(float64(total)/100*float64(pool.usedPercent())),
			Enforcement: drivers.EnforcedByFileSystem, Layout: drivers.LayoutDevice, Volumes: true, AtomicSnapshots: true,
			ReadOnly: pool.Missing > 0, Notes: o.poolWarningsAndHints(pool),
		}
		return o.dropUnavailableCapabilities(info), nil
	})
}

// usedPercent returns the higher of the pool's data usage and metadata usage.
func (p thinPool) usedPercent() percent { return min(100, max(p.Data, p.Metadata)) }

// formatWarning formats a message for Info.Notes that needs an operator's action.
func formatWarning(format string, args ...any) string {
	return cairn.WarningPrefix + fmt.Sprintf(format, args...)
}

// vgMetadataWarnings returns a warning if the metadata area of the volume group is nearly full.
// The area holds the old and the new version of the metadata, so LVM reports half of it as free in
// an empty group.
func (o *op) vgMetadataWarnings(g group) []string {
	if usable := g.MetadataSize / 2; g.MetadataFree*100 >= usable*(100-warnPercent) {
		return nil
	}
	return []string{formatWarning("the metadata area of volume group %s is more than %d%% full; when it is full, LVM creates no volumes or snapshots; "+
		"delete snapshots, or move volumes to a group created with a larger --metadatasize", o.group, warnPercent)}
}

// poolWarningsAndHints returns the warnings and hints for a thin pool. They omit the current
// percentages, because every change to a note is published to the whole cluster.
func (o *op) poolWarningsAndHints(pool thinPool) []string {
	notes := o.vgMetadataWarnings(pool.group)
	path := o.lvPath(o.thin)
	if pool.Data >= warnPercent {
		notes = append(notes, formatWarning("thin pool %s is more than %d%% full; when it is full, writes to its volumes fail; run: lvextend -l +10%%LV %s", path, warnPercent, path))
	}
	if pool.Metadata >= warnMetadataPercent {
		notes = append(notes, formatWarning("the metadata of thin pool %s is more than %d%% full; from 75%% on LVM creates no snapshots, so replicas fall behind; run: lvextend --poolmetadatasize +256M %s",
			path, warnMetadataPercent, path))
	}
	if o.listings.highestThinID.Load() > maxThinID-thinIDWarnMargin {
		notes = append(notes, formatWarning("LVM has used more than 90%% of the device IDs of thin pool %s, and creates no volume or snapshot after the last one; "+
			"move its volumes to a new thin pool", path))
	}
	if pool.Missing > 0 {
		notes = append(notes, formatWarning("volume group %s lacks a disk; thin pool %s has all its data, but allows no snapshots or other changes; "+
			"reconnect the disk, or replace it with vgextend, lvconvert --repair of each RAID volume, and vgreduce --removemissing", o.group, path))
	} else if pool.Health != "" {
		notes = append(notes, formatWarning("thin pool %s is not healthy: %s", path, pool.Health))
	}
	if pool.Missing == 0 {
		notes = append(notes, o.raidWarnings()...)
	}
	if pool.WhenFull == "queue" {
		notes = append(notes, fmt.Sprintf("when thin pool %s is full, writes to its volumes hang for a minute before they fail; to let them fail at once, run: lvchange --errorwhenfull y %s", path, path))
	}
	return notes
}

// checkFreeSpace rejects new volumes in a nearly full pool, because the existing volumes will need
// the remaining space.
func (o *op) checkFreeSpace() error {
	pool, err := o.queryThinPool()
	if err == nil && pool.usedPercent() >= fullPercent {
		err = fmt.Errorf("thin pool %s is %.0f%% full, and accepts no new volumes from %d%% on: %w", o.lvPath(o.thin), pool.usedPercent(), fullPercent, cairn.ErrNoSpace)
	}
	return err
}

// Usage returns the space allocated to the volume in the thin pool, including blocks shared with
// snapshots. LVM reports it with a precision of 0.01%.
func (p *Pool) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return runReadOnlyCall(ctx, p.store, id, "usage", func(o *op) (int64, error) {
		f, err := o.findReplica()
		if err != nil {
			return 0, err
		}
		if _, err := o.activateAndStat(f); err != nil { // LVM reports usage only for an active volume.
			return 0, err
		}
		if err := flushDevice(f.head); err != nil {
			return 0, err
		}
		rows, err := queryLVMReport[thinPool](o, "lvs", poolColumns, o.lvPath(f.head.Name), func(v thinPool) int64 { return int64(v.Missing) })
		if err == nil && len(rows) != 1 {
			err = fmt.Errorf("logical volume %s: no longer exists: %w", o.lvPath(f.head.Name), cairn.ErrUnavailable)
		}
		if err != nil {
			return 0, err
		}
		return int64(float64(rows[0].Size) / 100 * float64(rows[0].Data)), nil
	})
}

// UnmapsDiscardedChunks reports whether the volumes are thin. A discarded chunk that reads as zeros
// then stays zero, and after a flush also through a power failure.
func (p *Pool) UnmapsDiscardedChunks() bool { return !p.isThick() }
