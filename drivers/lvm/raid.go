package lvm

import (
	"path/filepath"
	"strings"
)

// activeRAIDVolumes returns the hidden RAID volumes below the thin pool. It looks for the devices of
// their first images, so that a pool without RAID costs no command.
func (s *store) activeRAIDVolumes() (names []string) {
	const image = "_rimage_0"
	escape := strings.NewReplacer("-", "--").Replace
	prefix := "/dev/mapper/" + escape(s.group) + "-" + escape(s.thin)
	for _, part := range []string{"_tdata", "_tmeta"} {
		// The wildcard covers the origin of a cache. The names have no special characters.
		paths, _ := filepath.Glob(prefix + part + "*" + image)
		for _, path := range paths {
			names = append(names, s.thin+strings.TrimSuffix(strings.TrimPrefix(path, prefix), image))
		}
	}
	return names
}

// raidWarnings reports the RAID volumes that do not use one of their disks, although it is present.
// After a failed write or a loose cable, the kernel ignores a disk until the volume is refreshed.
// The health of the thin pool itself does not show that.
func (o *op) raidWarnings() (notes []string) {
	for _, name := range o.activeRAIDVolumes() {
		path := o.lvPath(name)
		rows, _, err := queryLVMReportOnce(o, "lvs", "lv_health_status", path, func(thinPool) int64 { return 0 })
		if err != nil {
			notes = append(notes, formatWarning("cannot tell whether RAID volume %s has all its disks: %v", path, err))
		} else if len(rows) > 0 && rows[0].Health == "refresh needed" {
			notes = append(notes, formatWarning("RAID volume %s has lost redundancy, because a disk has failed; "+
				"if that disk works again, run: lvchange --refresh %s; otherwise replace it with vgextend and lvconvert --repair", path, o.lvPath(o.thin)))
		}
	}
	return notes
}
