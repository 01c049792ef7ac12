package lvm

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// checkZeroOnDeleteSpec returns an error if the extra spec that requests zeroing on deletion has an
// invalid value, or if this pool cannot honour it.
func (s *store) checkZeroOnDeleteSpec(value string) error {
	switch {
	case value != cairn.ClearZero && value != "none":
		return fmt.Errorf("extra spec %s: want zero or none, not %.40q: %w", cairn.SpecClear, value, cairn.ErrInvalid)
	case value == cairn.ClearZero && !s.isThick():
		return fmt.Errorf("extra spec %s: a thin volume shares blocks with snapshots, so overwriting it does not clear them; use a pool of thick volumes: %w",
			cairn.SpecClear, cairn.ErrNotSupported)
	}
	return nil
}

// zeroOnDeleteTag returns the tag that records whether the volume must be zeroed on deletion.
func zeroOnDeleteTag(spec drivers.CreateSpec) string {
	if spec.Specs[cairn.SpecClear] == cairn.ClearZero {
		return "clear=" + cairn.ClearZero
	}
	return "clear="
}

// zeroBeforeRemoval overwrites a volume with zeros if its share type requires that. Before the
// first write it tags the volume as partly deleted, so that the next call resumes the deletion.
func (o *op) zeroBeforeRemoval(v *volume) error {
	if v.tags["clear"] == "" {
		return nil
	}
	if v.tags["state"] != stateClearing {
		if err := checkVolumeNotInUse(*v); err != nil {
			return err
		}
		if err := o.setTags(v, "state="+stateClearing, "at="); err != nil {
			return err
		}
	}
	// Split a snapshot from its origin first. Until then its device presents the origin's data, not
	// the copy-on-write store that must be zeroed.
	if v.isCopyOnWrite() {
		if err := o.runLVM("lvconvert", "-y", "--splitsnapshot", o.lvPath(v.Name)); err != nil {
			return err
		}
		v.Size = number(v.allocated)
	}
	if v.Permissions == "read-only" {
		if err := o.runLVM("lvchange", "-p", "rw", o.lvPath(v.Name)); err != nil {
			return err
		}
	}
	if err := o.activateThickVolume(*v); err != nil {
		return err
	}
	return o.overwriteVolume(v, overwriteWithZeros)
}

// overwriteWithZeros zeroes a range of a device. It avoids discarding, because discarded blocks
// could retain their data.
func overwriteWithZeros(f *os.File, start, end int64) error {
	err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_ZERO_RANGE|unix.FALLOC_FL_KEEP_SIZE, start, end-start)
	if errors.Is(err, unix.EOPNOTSUPP) {
		return zeroRange(f, start, end)
	}
	return err
}
