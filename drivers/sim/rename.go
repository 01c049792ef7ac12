package sim

import (
	"os"
	"strings"
)

func (z *ZFS) runRename(c *call) error {
	from, to := c.args[0], c.args[1]
	if strings.Contains(from, "@") {
		return z.renameSnapshot(c, from, to)
	}
	d, err := z.openDataset(from)
	if err != nil {
		return err
	}
	if from == to {
		return nil
	}
	what := "cannot rename to '" + to + "'"
	if err := checkName(to, filesystem); err != nil {
		return addFailurePrefix(what, err)
	}
	if err := z.checkParentExists("cannot create '"+to+"'", to, false); err != nil {
		return err
	}
	if err := z.checkRename(c, d, to, what); err != nil {
		return err
	}
	move := func() {
		for _, one := range z.subtree(from) {
			delete(z.datasets, one.name)
			one.name = to + one.name[len(from):]
			z.datasets[one.name] = one
		}
	}
	if c.hasFlag('u') {
		move()
		return nil
	}
	return z.remount(d, true, move)
}

func (z *ZFS) checkRename(c *call, d *dataset, to, what string) error {
	switch {
	case c.hasFlag('r'):
		return notSimulatedError("%s", c.cmd)
	case z.findImportedPool(to) != z.findImportedPool(d.name):
		return newToolError("%s: datasets must be within same pool", what)
	case strings.HasPrefix(to, d.name+"/"):
		return newToolError("%s: New dataset name cannot be a descendant of current dataset name", what)
	}
	what = "cannot rename '" + d.name + "'"
	// Check for injected faults only if the rename does not unmount. Otherwise the unmount reports
	// them first.
	if d.mountedAt == "" || c.hasFlag('u') {
		if err := z.checkInjectedFaults(what, d.name); err != nil {
			return err
		}
	}
	if z.datasets[to] != nil {
		return newToolError("%s: dataset already exists", what)
	}
	newParent := z.datasets[to[:strings.LastIndexByte(to, '/')]]
	if d.encryption != nil && d.encryption.root != d && newParent.encryption != d.encryption && newParent != z.parentOf(d) {
		return newToolError("%s: cannot move encrypted child outside of its encryption root", what)
	}
	return nil
}

func (z *ZFS) renameSnapshot(c *call, from, to string) error {
	s, err := z.openSnapshot(from)
	if err != nil {
		return err
	}
	what := "cannot rename to '" + to + "'"
	at, name, ok := strings.Cut(to, "@")
	switch {
	case !ok || at == "" || c.hasFlag('u'):
		return notSimulatedError("%s", c.cmd)
	case at != s.dataset.name:
		return newToolError("%s: snapshots must be part of same dataset", what)
	}
	if err := checkName(to, snapshotKind); err != nil {
		return addFailurePrefix(what, err)
	}
	sets := []*dataset{s.dataset}
	if c.hasFlag('r') {
		sets = z.subtree(s.dataset.name)
	}
	old := s.name
	for _, d := range sets {
		one := d.findSnapshot(old)
		if one == nil {
			continue
		}
		if err := z.checkInjectedFaults("cannot rename '"+one.fullName()+"'", d.name); err != nil {
			return err
		}
		if d.findSnapshot(name) != nil {
			return newToolError("cannot rename '%s': dataset already exists", one.fullName())
		}
	}
	for _, d := range sets {
		if one := d.findSnapshot(old); one != nil {
			before := one.contentsDir()
			one.name = name
			if err := os.Rename(before, one.contentsDir()); err != nil {
				return err
			}
		}
	}
	return nil
}
