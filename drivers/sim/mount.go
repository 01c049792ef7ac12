package sim

import (
	"slices"
	"strings"
)

// unmountAll unmounts the file systems, which must be ordered deepest first. It checks all of them
// before unmounting any, so that the command is atomic.
func (z *ZFS) unmountAll(sets []*dataset) error {
	for _, d := range sets {
		if z.faults.denied {
			return newToolError("cannot unmount '%s': unmount failed", d.mountedAt)
		}
		if d.occupied {
			return newBusyError(d)
		}
	}
	for _, d := range sets {
		if err := z.unmount(d); err != nil {
			return err
		}
	}
	return nil
}

func newBusyError(d *dataset) error {
	return newToolError("cannot unmount '%s': pool or dataset is busy", d.mountedAt)
}

// remount unmounts d and its descendants, calls change, and mounts them again. If moves is set, it
// removes their old mount points.
func (z *ZFS) remount(d *dataset, moves bool, change func()) error {
	var affected []*dataset
	oldMountpoints := make(map[*dataset]string)
	for _, one := range reversedCopy(z.subtree(d.name)) {
		if one.mountedAt != "" {
			affected, oldMountpoints[one] = append(affected, one), one.mountedAt
		}
	}
	hadNone := z.mountpoint(d) == ""
	if err := z.unmountAll(affected); err != nil {
		return err
	}
	for _, one := range affected {
		if moves {
			removeMountpoint(oldMountpoints[one])
		}
	}
	change()
	for _, one := range reversedCopy(affected) {
		if !one.isKeyUnavailable() && z.mountpoint(one) != "" && z.lookupProperty(entity{dataset: one}, "canmount").value != "off" {
			if err := z.mount(one); err != nil {
				return err
			}
		}
	}
	if !hadNone {
		return nil
	}
	for _, one := range z.subtree(d.name) {
		if err := z.autoMount(one); err != nil {
			return err
		}
	}
	return nil
}

func (z *ZFS) runMount(c *call) error {
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	what := "cannot mount '" + d.name + "'"
	if err := z.checkInjectedFaults(what, d.name); err != nil {
		return err
	}
	at := z.lookupProperty(entity{dataset: d}, "mountpoint").value
	switch {
	case at == "legacy":
		return newToolError("%s: legacy mountpoint\nuse mount(8) to mount this filesystem", what)
	case at == "none":
		return newToolError("%s: no mountpoint set", what)
	case z.lookupProperty(entity{dataset: d}, "canmount").value == "off":
		return newToolError("%s: 'canmount' property is set to 'off'", what)
	case d.mountedAt != "":
		return newToolError("%s: filesystem already mounted", what)
	case d.isKeyUnavailable():
		return newToolError("%s: encryption key not loaded", what)
	case d.incomplete:
		return newToolError("%s: Contains partially-completed state from \"zfs receive -s\", which can be resumed with \"zfs send -t\"", what)
	}
	return z.mount(d)
}

func (z *ZFS) runUnmount(c *call) error {
	if strings.HasPrefix(c.args[0], "/") {
		return notSimulatedError("zfs unmount of a path")
	}
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	if d.mountedAt == "" {
		return newToolError("cannot unmount '%s': not currently mounted", d.name)
	}
	below := slices.DeleteFunc(reversedCopy(z.subtree(d.name)), func(one *dataset) bool { return one.mountedAt == "" })
	return z.unmountAll(below)
}
