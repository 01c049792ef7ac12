package sim

import (
	"errors"
	"slices"
	"strings"
)

// checkInjectedFaults rejects a change if permission is denied or the pool is suspended. what is
// the prefix of the error message.
func (z *ZFS) checkInjectedFaults(what, name string) error {
	switch p := z.findImportedPool(name); {
	case z.faults.denied:
		return newToolError("%s: permission denied", what)
	case p != nil && p.suspended:
		return newToolError("%s: %s", what, msgSuspended)
	}
	return nil
}

// checkParentExists rejects a new dataset name whose pool or parent does not exist.
func (z *ZFS) checkParentExists(what, name string, createParents bool) error {
	at := strings.LastIndexByte(name, '/')
	switch {
	case at < 0:
		return newToolError("%s: missing dataset name", what)
	case z.findImportedPool(name) == nil:
		return newToolError("%s: no such pool '%s'", what, name[:strings.IndexByte(name, '/')])
	case z.datasets[name[:at]] == nil && !createParents:
		return newToolError("%s: parent does not exist", what)
	}
	return nil
}

func (z *ZFS) runCreate(c *call) error {
	name := c.args[0]
	what := "cannot create '" + name + "'"
	if err := checkName(name, filesystem); err != nil {
		return addFailurePrefix(what, err)
	}
	set, err := parseSettings(c.opts['o'], filesystem, true, what)
	if err != nil {
		return err
	}
	if err := z.checkMountpoints(set); err != nil {
		return err
	}
	if c.hasFlag('p') && z.datasets[name] != nil {
		return nil
	}
	if err := z.checkParentExists(what, name, c.hasFlag('p')); err != nil {
		return err
	}
	if c.hasFlag('p') {
		if err := z.createAncestors(name); err != nil {
			return err
		}
	}
	if z.datasets[name] != nil {
		return newToolError("%s: dataset already exists", what)
	}
	d, err := z.addDataset(name, nil, set, c.stdin, what)
	if err != nil {
		return err
	}
	if err := d.createStoreDir(); err != nil {
		return err
	}
	if c.hasFlag('u') {
		return nil
	}
	return z.autoMount(d)
}

// checkMountpoints rejects mountpoints outside the simulator's directory.
func (z *ZFS) checkMountpoints(set []setting) error {
	for _, s := range set {
		if s.name == "mountpoint" && strings.HasPrefix(s.value, "/") && !strings.HasPrefix(s.value, z.dir+"/") {
			return notSimulatedError("mountpoint %s outside of %s", s.value, z.dir)
		}
	}
	return nil
}

func (z *ZFS) createAncestors(name string) error {
	for i := range name {
		parent := name[:i]
		if name[i] != '/' || z.datasets[parent] != nil {
			continue
		}
		d, err := z.addDataset(parent, nil, nil, nil, "cannot create '"+parent+"'")
		if err != nil {
			return err
		}
		if err := errors.Join(d.createStoreDir(), z.autoMount(d)); err != nil {
			return err
		}
	}
	return nil
}

// addDataset creates the metadata of a new file system or clone, with its settings and key.
func (z *ZFS) addDataset(name string, origin *snapshot, set []setting, stdin []byte, what string) (*dataset, error) {
	if err := z.checkInjectedFaults(what, name); err != nil {
		return nil, err
	}
	d := z.newDataset(name)
	d.origin = origin
	parent := z.datasets[name[:strings.LastIndexByte(name, '/')]]
	rest, err := d.initEncryption(set, parent, origin, stdin)
	if err != nil {
		return nil, addFailurePrefix(what, err)
	}
	d.props = withSettings(d.props, rest)
	z.datasets[name] = d
	if err := z.checkSpaceForNewDataset(d, parent); err != nil {
		delete(z.datasets, name)
		return nil, addFailurePrefix(what, err)
	}
	return d, nil
}

// checkSpaceForNewDataset rejects a new file system if there is not enough space for it.
func (z *ZFS) checkSpaceForNewDataset(d, parent *dataset) error {
	delete(z.datasets, d.name) // Compute the free space without the new dataset.
	free := z.freeSpace(parent)
	z.datasets[d.name] = d
	refquota, refreservation := z.quotaOrReservation(d, "refquota"), z.quotaOrReservation(d, "refreservation")
	for _, limit := range []int64{refquota, z.quotaOrReservation(d, "quota")} {
		if limit > 0 && limit < emptySize {
			return newToolError(msgNoSpace)
		}
	}
	if refquota > 0 && d.origin != nil && refquota < z.snapshotSpace(d.origin, "referenced") {
		return newToolError(msgNoSpace)
	}
	if refquota > 0 && refreservation > refquota || max(z.quotaOrReservation(d, "reservation"), refreservation) > free || free == 0 {
		return newToolError(msgNoSpace)
	}
	return nil
}

func (z *ZFS) runSet(c *call) error {
	first := slices.IndexFunc(c.args, func(arg string) bool { return !strings.Contains(arg, "=") })
	if first < 1 {
		return notSimulatedError("%s", c.cmd)
	}
	found, err := z.selectEntities(c, c.args[first:], datasets, 0)
	if err != nil {
		return err
	}
	for _, e := range found {
		what := "cannot set property for '" + e.name() + "'"
		set, err := parseSettings(c.args[:first], e.kind(), false, what)
		if err == nil {
			err = z.checkMountpoints(set)
		}
		if err == nil {
			err = z.applySettings(e, set, what)
		}
		if f, ok := errors.AsType[*failure](err); ok {
			c.warn("%s", f.text)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// applySettings sets each property separately. As in zfs, it sets the valid ones even if it rejects
// others.
func (z *ZFS) applySettings(e entity, set []setting, what string) error {
	if err := z.checkInjectedFaults(what, e.name()); err != nil {
		return err
	}
	var firstErr error
	for _, s := range set {
		err := z.applySetting(e, s)
		// Add the "set" error prefix, except for mountpoint and canmount: for those, zfs prints the
		// error of the failed mount.
		if s.name != "mountpoint" && s.name != "canmount" {
			err = addFailurePrefix(what, err)
		}
		if err != nil && firstErr == nil {
			firstErr = err
		}
	}
	return firstErr
}

func (z *ZFS) applySetting(e entity, s setting) error {
	switch {
	case e.snap != nil:
		e.snap.props = withSettings(e.snap.props, []setting{s})
		return nil
	case s.name == "mountpoint", s.name == "canmount" && s.value == "off":
		return z.remount(e.dataset, false, func() { e.dataset.props = withSettings(e.dataset.props, []setting{s}) })
	case s.name == "keylocation":
		return notSimulatedError("zfs set keylocation")
	}
	if err := z.checkQuotaOrReservation(e.dataset, s); err != nil {
		return err
	}
	e.dataset.props = withSettings(e.dataset.props, []setting{s})
	if s.name == "canmount" && s.value == "on" {
		return z.autoMount(e.dataset)
	}
	return nil
}

func (z *ZFS) runInherit(c *call) error {
	name := c.args[0]
	def, ok := properties[name]
	switch {
	case !ok && !isUserProperty(name):
		return notSimulatedError("property %q", name)
	case def.readonly:
		return newToolError("%s property is read-only", name)
	case def.createOnly:
		return notSimulatedError("%s", c.cmd)
	case ok && !def.inherit && !c.hasFlag('S') && def.unit != size:
		return newToolError("'%s' property cannot be inherited", name)
	case ok && !def.inherit && !c.hasFlag('S'):
		return newToolError("'%[1]s' property cannot be inherited\nuse 'zfs set %[1]s=none' to clear\nuse 'zfs inherit -S %[1]s' to revert to received value", name)
	}
	found, err := z.selectEntities(c, c.args[1:], datasets, 0)
	if err != nil {
		return err
	}
	for _, e := range found {
		if err := z.checkInjectedFaults("cannot inherit "+name+" for '"+e.name()+"'", e.name()); err != nil {
			return err
		}
		unset := func() {
			delete(e.localProps(), name)
			if e.dataset != nil {
				e.dataset.shadowed[name] = !c.hasFlag('S')
			}
		}
		if e.dataset != nil && (name == "mountpoint" || name == "canmount") {
			if err := z.remount(e.dataset, false, unset); err != nil {
				return err
			}
			continue
		}
		unset()
	}
	return nil
}
