package lvmsim

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// lvchange simulates LVM's lvchange. Each run changes tags, activation or permission, or refreshes
// the volumes.
func (l *LVM) lvchange(run *call) error {
	add, del, activity, permission := run.options["--addtag"], run.options["--deltag"], run.optionValue("-a"), run.optionValue("-p")
	if err := checkTags(add); err != nil {
		return err
	}
	var f func(*volume) error
	switch tags, refresh := len(add)+len(del) > 0, len(run.options["--refresh"]) > 0; {
	case refresh && !tags && activity+permission == "":
		f = func(v *volume) error { return l.refreshVolume(run, v) }
	case refresh:
		return notSimulatedError("%s", run.cmd)
	case tags && activity+permission == "":
		f = func(v *volume) error {
			if run.missing > 0 {
				return notSimulatedError("%s while a disk is missing, which then has older metadata than the others", run.cmd)
			}
			v.updateTags(add, del)
			run.printLine("Logical volume %s/%s changed.", l.group.Name, v.name)
			return nil
		}
	case !tags && permission == "" && (activity == "y" || activity == "n"):
		f = func(v *volume) error {
			switch {
			case v.isPool():
				return notSimulatedError("%s", run.cmd)
			case v.thick != nil:
				return l.setThickActive(run, v, activity == "y")
			case activity == "n":
				return l.deactivate(v)
			case v.skipActivation && len(run.options["-K"]) == 0:
				return nil
			case run.missing > 0 && !v.active:
				return newCommandError(fmt.Sprintf("Refusing activation of partial LV %s/%s.  Use '--activationmode partial' to override.", l.group.Name, v.name))
			}
			return l.activate(v)
		}
	case !tags && activity == "" && (permission == "r" || permission == "rw"):
		f = func(v *volume) error { return l.setReadOnly(run, v, permission == "r") }
	default:
		return notSimulatedError("%s", run.cmd)
	}
	return l.forEachNamedVolume(run, f)
}

func (v *volume) updateTags(add, del []string) { v.tags = applyTagChanges(v.tags, add, del) }

func applyTagChanges(tags, add, del []string) []string {
	tags = slices.DeleteFunc(append(tags, add...), func(tag string) bool { return slices.Contains(del, tag) })
	slices.Sort(tags)
	return slices.Compact(tags)
}

func (l *LVM) setReadOnly(run *call, v *volume, readOnly bool) error {
	switch {
	case v.isPool(), run.missing > 0:
		return notSimulatedError("%s", run.cmd)
	case v.readOnly == readOnly && readOnly:
		return newCommandError(fmt.Sprintf("Logical volume \"%s/%s\" is already read only.", l.group.Name, v.name))
	case v.readOnly == readOnly:
		return newCommandError(fmt.Sprintf("Logical volume %s/%s is already writable.", l.group.Name, v.name))
	}
	v.readOnly = readOnly
	if v.active {
		if err := l.activate(v); err != nil {
			return err
		}
	}
	run.printLine("Logical volume %s/%s changed.", l.group.Name, v.name)
	return nil
}

func (l *LVM) lvextend(run *call) error {
	size, err := parseSize("--size", run.optionValue("-L"))
	if err != nil {
		return err
	}
	if len(run.args) == 0 {
		return notSimulatedError("%s", run.cmd)
	}
	group, name, _ := strings.Cut(run.args[0], "/")
	if err := l.findGroupWithAllDisks(run, group); err != nil {
		return err
	}
	v := l.findVolume(name)
	switch {
	case v == nil:
		return newCommandError(fmt.Sprintf("Logical volume %s not found in volume group %s.", name, group))
	case v.isPool() || v.thick == nil && len(run.args) > 1 || v.thick != nil && v.thick.originSize > 0:
		return notSimulatedError("%s", run.cmd)
	}
	to := roundToExtents(size)
	if to > size {
		run.printLine("Rounding size to boundary between physical extents: %s.", formatSize(to))
	}
	switch {
	case to == v.size:
		return newCommandError(fmt.Sprintf("New size (%d extents) matches existing size (%d extents).", to/extent, to/extent))
	case to < v.size:
		return newCommandError(fmt.Sprintf("New size given (%d extents) not larger than existing size (%d extents)", to/extent, v.size/extent))
	}
	var newExtents []int
	if v.thick != nil {
		if newExtents, err = l.extentsForGrowth(v, to, run.args[1:]); err != nil {
			return err
		}
	}
	run.printLine("Size of logical volume %s/%s changed from %s (%d extents) to %s (%d extents).", group, name, formatSize(v.size), v.size/extent, formatSize(to), to/extent)
	if err := l.completeKilledLVCreate(fmt.Sprintf("Failed to suspend logical volume %s/%s.", group, name)); err != nil {
		return err
	}
	if err := os.Truncate(v.file, to); err != nil {
		return err
	}
	if v.thick != nil {
		v.thick.extents = append(v.thick.extents, newExtents...)
		if err := l.copyExtents(v.file, v.size, newExtents, false); err != nil {
			return err
		}
	}
	v.size = to
	l.warnIfOverprovisioned(run)
	run.printLine("Logical volume %s/%s successfully resized.", group, name)
	return nil
}

func (l *LVM) lvrename(run *call) error {
	if len(run.args) != 3 {
		return notSimulatedError("%s", run.cmd)
	}
	group, from, to := run.args[0], run.args[1], run.args[2]
	if err := checkName(to); err != nil {
		return notSimulatedError("%s", run.cmd)
	}
	if err := l.findGroupWithAllDisks(run, group); err != nil {
		return err
	}
	v := l.findVolume(from)
	switch {
	case v == nil:
		return newCommandError(fmt.Sprintf("Existing logical volume %q not found in volume group %q", from, group))
	case l.findVolume(to) != nil:
		return l.alreadyExistsError(to)
	case v.isPool():
		return notSimulatedError("%s", run.cmd)
	}
	if err := l.completeKilledLVCreate(fmt.Sprintf("Failed to suspend logical volume %s/%s.", group, to)); err != nil {
		return err
	}
	if v.active {
		if err := os.Rename(l.devicePath(from), l.devicePath(to)); err != nil {
			return err
		}
	}
	v.name = to
	run.printLine("Renamed %q to %q in volume group %q", from, to, group)
	return nil
}

func (l *LVM) vgrename(run *call) error {
	if len(run.args) != 2 || run.args[0] != l.group.Name {
		return notSimulatedError("%s", run.cmd)
	}
	from := l.devicePath("")
	l.group.Name = run.args[1]
	run.printLine("Volume group %q successfully renamed to %q", run.args[0], run.args[1])
	return os.Rename(from, l.devicePath(""))
}

func (l *LVM) lvremove(run *call) error {
	if len(run.options["-f"]) == 0 {
		return notSimulatedError("%s", run.cmd)
	}
	return l.forEachNamedVolume(run, func(v *volume) error {
		if v.isPool() {
			return notSimulatedError("%s", run.cmd)
		}
		if run.missing > 0 {
			return notSimulatedError("%s while a disk is missing, which fails and removes the volume", run.cmd)
		}
		if len(l.thickSnapshotsOf(v)) > 0 {
			return notSimulatedError("%s, which removes its snapshots as well", run.cmd)
		}
		if err := errors.Join(l.deactivate(v), l.writeBackFreedExtents(v)); err != nil {
			return err
		}
		if v.thick == nil && v.killedAt != BeforeCut {
			pool := l.group.Name + "/" + l.volumes[0].name
			if err := l.completeKilledLVCreate("Failed to suspend "+pool+" with queued messages.", "Failed to update pool "+pool+"."); err != nil {
				return err
			}
		}
		l.volumes = slices.DeleteFunc(l.volumes, func(other *volume) bool { return other == v })
		for _, other := range l.volumes {
			if other.origin == v {
				other.origin = nil
			}
		}
		if v.thick == nil {
			l.thin.transaction++
		}
		run.printLine("Logical volume %q successfully removed.", v.name)
		return os.Remove(v.file)
	})
}
