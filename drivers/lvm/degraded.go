package lvm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// missingDisksError means that the pool is unusable, although some disks of its group remain.
type missingDisksError struct {
	group  string
	count  int64
	advice string
}

func (e *missingDisksError) Error() string {
	return fmt.Sprintf("volume group %s: %d of its disks are missing: %v", e.group, e.count, e.Unwrap())
}

func (*missingDisksError) Unwrap() error { return cairn.ErrUnavailable }

// Advice replaces the usual advice to give the pool up, because the other disks still have data.
func (e *missingDisksError) Advice() string { return e.advice }

// duplicateGroupError means that another local disk has a volume group with the pool's name.
type duplicateGroupError struct{}

func (e duplicateGroupError) Error() string {
	return "two volume groups have this name: " + e.Unwrap().Error()
}

func (duplicateGroupError) Unwrap() error { return cairn.ErrUnavailable }

// Advice replaces the usual advice to give the pool up, because its disks work.
func (duplicateGroupError) Advice() string {
	return "remove the disk with the other group, rename that group with vgrename and its UUID, or list the pool's disks in pool.lvm.disks"
}

// checkUsableWithout returns an error unless the thin pool is active, and has all its data without
// the missing disks.
func (o *op) checkUsableWithout(count int64) error {
	failure := &missingDisksError{o.group, count, "reconnect them, or repair the volume group; if pool.lvm.disks is set, it must list all disks"}
	if o.isThick() {
		return failure
	}
	all, err := o.listComponents(nil)
	if err != nil {
		return fmt.Errorf("%v; %w", err, failure)
	}
	data := o.thin + "_tdata"
	switch {
	case !all.hasAllData(data) || !all.hasAllData(o.thin+"_tmeta"):
	case all[data].isActive():
		return nil
	default:
		// The remaining disk may be one that dropped out earlier and has old data, so the operator
		// decides.
		failure.advice = fmt.Sprintf("reconnect them; if they are dead, the other disks suffice: lvchange -ay --activationmode partial -S pool_lv=%s %s", o.thin, o.group)
	}
	return failure
}

// checkChangeIsSafe rejects all commands but activation and deactivation while a disk is missing.
// LVM would change tags and remove volumes, and then reject the disk when it returns.
func (s *store) checkChangeIsSafe(name string, args []string) error {
	if !s.lacksDisks.Load() || name == "lvchange" && args[0] == "-a" {
		return nil
	}
	return fmt.Errorf("volume group %s: cannot be changed while a disk is missing; reconnect or replace the disk: %w", s.group, cairn.ErrUnavailable)
}

// component is a row of "lvs -a", which includes the hidden parts of thin pools and RAID volumes.
type component struct {
	Name       string `json:"lv_name"`
	Layout     string `json:"lv_layout"`
	Attributes string `json:"lv_attr"` // see NOTES in lvs(8)
	Devices    string `json:"devices"` // disks or other components, such as "/dev/sdb(0),/dev/sdc(0)"

	usesFailedDisk bool
}

func (c component) hasAttribute(index int, letter byte) bool {
	return index < len(c.Attributes) && c.Attributes[index] == letter
}

func (c component) isActive() bool    { return c.hasAttribute(4, 'a') }
func (c component) isOutOfSync() bool { return c.isActive() && c.hasAttribute(0, 'I') }
func (c component) hasAllDisks() bool {
	return c.Name != "" && !c.hasAttribute(8, 'p') && !c.usesFailedDisk
}

// components holds the rows by name, without the brackets of hidden volumes.
type components map[string]component

// listComponents lists the volume group, and treats the failed disks like missing ones.
func (o *op) listComponents(failedDisks []string) (components, error) {
	columns := "lv_name,lv_layout,lv_attr"
	if len(failedDisks) > 0 {
		columns += ",devices"
	}
	rows, _, err := queryLVMReportOnce(o, "lvs", columns, o.group, func(component) int64 { return 0 }, "-a")
	all := make(components)
	for _, row := range rows { // With the column devices, each segment has a row.
		name := strings.Trim(row.Name, "[]")
		row.Devices += "," + all[name].Devices
		all[name] = row
	}
	for name, c := range all {
		c.usesFailedDisk = all.usesAny(name, failedDisks)
		all[name] = c
	}
	return all, err
}

// usesAny reports whether a component is on one of the disks, also through other components.
func (all components) usesAny(name string, disks []string) bool {
	for device := range strings.SplitSeq(all[name].Devices, ",") {
		device, _, _ = strings.Cut(device, "(")
		if device != "" && (slices.Contains(disks, device) || all.usesAny(strings.Trim(device, "[]"), disks)) {
			return true
		}
	}
	return false
}

// hasAllData reports whether a volume is certain to be complete. LVM itself calls every volume on a
// missing disk partial, whatever its redundancy.
func (all components) hasAllData(name string) bool {
	if all[name].hasAllDisks() {
		return true
	}
	images, lost := 0, 0
	for ; ; images++ {
		image, exists := all[fmt.Sprintf("%s_rimage_%d", name, images)]
		if !exists {
			break
		}
		if !image.hasAllDisks() || image.isOutOfSync() || !all[fmt.Sprintf("%s_rmeta_%d", name, images)].hasAllDisks() {
			lost++
		}
	}
	tolerated := map[string]int{"raid1": images - 1, "raid4": 1, "raid5": 1, "raid6": 2, "raid10": 1}
	return lost > 0 && slices.ContainsFunc(strings.Split(all[name].Layout, ","), func(level string) bool { return lost <= tolerated[level] })
}
