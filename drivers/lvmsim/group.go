package lvmsim

import (
	"fmt"
	"slices"
)

// findVolumeGroup looks for the volume group on the disks that the command lists, and prints LVM's
// warnings about missing disks.
func (l *LVM) findVolumeGroup(run *call, name string) error {
	isPresent := func(disk string) bool {
		return slices.Contains(l.group.Disks, disk) && !slices.Contains(l.faults.pulled, disk)
	}
	given := run.options["--devices"]
	for _, disk := range given {
		if !isPresent(disk) {
			run.printWarning("Device not found for %s.", disk)
		}
	}
	var missing []int
	for i, disk := range l.group.Disks {
		if !isPresent(disk) || !slices.Contains(given, disk) {
			missing = append(missing, i)
		} else {
			run.presentDisks = append(run.presentDisks, disk)
		}
	}
	if name != l.group.Name || len(missing) == len(l.group.Disks) {
		return newCommandError(fmt.Sprintf("Volume group %q not found", name), "Cannot process volume group "+name)
	}
	if err := l.checkNotSuspended(run); err != nil {
		return err
	}
	run.missing = len(missing)
	for _, i := range missing {
		uuid := fmt.Sprintf("disk00-0000-0000-0000-0000-0000-%06d", i)
		run.printWarning("WARNING: Couldn't find device with uuid %s.", uuid)
		run.printWarning("WARNING: VG %s is missing PV %s (last written to %s).", name, uuid, l.group.Disks[i])
	}
	switch {
	case len(missing) == 0 || !run.isReadOnly():
	case len(l.group.Disks) > 2:
		return notSimulatedError("a missing disk of more than two")
	default: // The pool's data is on the first disk, and its metadata on the second.
		lost := l.volumes[0].name + []string{"_tdata", "_tmeta"}[missing[0]]
		run.printWarning("WARNING: Couldn't find all devices for LV %s/%s while checking used and assumed devices.", name, lost)
	}
	return nil
}

// findGroupWithAllDisks is like findVolumeGroup, but fails if a disk is missing. Commands that
// change more than a volume's tags use it.
func (l *LVM) findGroupWithAllDisks(run *call, name string) error {
	if err := l.findVolumeGroup(run, name); err != nil || run.missing == 0 {
		return err
	}
	return newCommandError("Cannot change VG "+name+" while PVs are missing.", "See vgreduce --removemissing and vgextend --restoremissing.", "Cannot process volume group "+name)
}

// vgchange simulates vgchange, for tag changes only.
func (l *LVM) vgchange(run *call) error {
	add, del := run.options["--addtag"], run.options["--deltag"]
	if err := checkTags(add); err != nil {
		return err
	}
	if len(run.args) != 1 || len(add)+len(del) == 0 {
		return notSimulatedError("%s", run.cmd)
	}
	if err := l.findGroupWithAllDisks(run, run.args[0]); err != nil {
		return err
	}
	l.group.Tags = applyTagChanges(l.group.Tags, add, del)
	run.printLine("Volume group %q successfully changed", l.group.Name)
	return nil
}
