package lvm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// CheckDisk implements drivers.DiskChecker. LVM reads its metadata from every disk with direct I/O,
// and writes it to each for any change of a tag. The check has its own lock, so that a slow write
// does not delay Info. It does not wait for LVM's lock, which a command can hold at a prompt for any
// time. LVM reads the disks before it takes the lock, so the check still hangs if they do.
func (p *store) CheckDisk(ctx context.Context) error {
	const action = "check the disk"
	_, err := calls.RunUnlocked(ctx, &p.calls, "", action, func() (struct{}, error) {
		return struct{}{}, p.calls.WithLock(ctx, action, (&op{store: p, ctx: ctx, isNonblocking: true}).checkDisks)
	})
	return err
}

func (o *op) checkDisks() error {
	if o.isThick() {
		// A listing would wait for those of other calls.
		if err := o.checkVolumeGroupOwnerTag(&listing{}); err != nil {
			return err
		}
		return o.rewritePoolTag("vgchange", o.group)
	}
	switch pool, err := o.queryThinPool(); {
	case err != nil:
		return err
	// A full pool is "out_of_data" or "metadata_read_only", and can still be read.
	case pool.Health == "failed", pool.Health == "metadata_read_only" && pool.Metadata < fullPercent:
		return fmt.Errorf("thin pool %s has failed: %w", o.lvPath(o.thin), cairn.ErrUnavailable)
	case pool.Missing > 0 || pool.tags["pool"] != string(o.poolID):
		return nil // Info reports either, and nothing may be written.
	case pool.Metadata == 0 && pool.Health == "": // An active pool always uses some of its metadata.
		return o.activateThinPool()
	}
	return o.rewritePoolTag("lvchange", o.lvPath(o.thin))
}

// activateThinPool lets LVM report the pool's usage and health. An inactive pool looks empty, even
// if it is full or damaged.
func (o *op) activateThinPool() error {
	path := o.lvPath(o.thin)
	if err := o.runLVM("lvchange", "-a", "y", path); err != nil {
		return fmt.Errorf("thin pool %s cannot be activated, and may need lvconvert --repair: %w", path, err)
	}
	return nil
}

// rewritePoolTag returns an error only if a disk has failed the write, or the group is locked. LVM
// rejects changes for many other reasons, which must cause no failover.
func (o *op) rewritePoolTag(command, owner string) error {
	warnings, err := o.runLVMForWarnings(command, "--addtag", tagPrefix+"pool="+string(o.poolID), owner)
	if err == nil {
		err = o.checkFailedWrites(warnings)
	}
	if err == nil || errors.Is(err, errWriteFailed) || errors.Is(err, errLocked) || o.ctx.Err() != nil {
		return err
	}
	o.log.Warn("lvm: cannot check that the disks accept writes", "pool", o.poolID, "error", err)
	return nil
}

// checkFailedWrites reads the warnings of a change, which succeeds while any disk of the group takes
// the metadata. A thin pool has not failed if it does not need the other disks, as on RAID.
func (o *op) checkFailedWrites(warnings []byte) error {
	var disks []string
	for _, match := range writeFailure.FindAllSubmatch(warnings, -1) {
		disks = append(disks, string(match[1]))
	}
	if len(disks) == 0 {
		return nil
	}
	slices.Sort(disks)
	names := strings.Join(slices.Compact(disks), ", ")
	if !o.isThick() {
		all, err := o.listComponents(disks)
		if err != nil {
			return fmt.Errorf("%s: %w; %v", names, errWriteFailed, err)
		}
		if all.hasAllData(o.thin+"_tdata") && all.hasAllData(o.thin+"_tmeta") {
			o.log.Warn("lvm: a disk of the volume group fails writes; the thin pool works without it", "pool", o.poolID, "disks", names)
			return nil
		}
	}
	return fmt.Errorf("%s: %w", names, errWriteFailed)
}
