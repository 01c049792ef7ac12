package sim

import (
	"fmt"
	"slices"
	"strings"
)

func (z *ZFS) runDestroy(c *call) error {
	name := c.args[0]
	switch {
	case strings.Contains(name, "@"):
		return z.destroySnapshots(c, name)
	case strings.Contains(name, "#"):
		return z.destroyBookmark(c, name)
	}
	d, err := z.openDataset(name)
	if err != nil {
		return err
	}
	switch {
	case !strings.Contains(name, "/") && !c.hasFlag('r') && !c.hasFlag('R'):
		return newToolError("cannot destroy '%[1]s': operation does not apply to pools\nuse 'zfs destroy -r %[1]s' to destroy all datasets in the pool\nuse 'zpool destroy %[1]s' to destroy the pool itself", name)
	case !strings.Contains(name, "/"), c.hasFlag('d'):
		return notSimulatedError("%s", c.cmd)
	}
	below, clones := z.listDependents(d)
	if !c.hasFlag('r') && !c.hasFlag('R') && len(below) > 0 {
		return newToolError("cannot destroy '%s': filesystem has children\nuse '-r' to destroy the following datasets:\n%s", name, strings.Join(below, "\n"))
	}
	if c.hasFlag('R') && len(clones) > 0 {
		return notSimulatedError("zfs destroy -R of what is cloned elsewhere")
	}
	if len(clones) > 0 {
		return newToolError("cannot destroy '%s': filesystem has dependent clones\nuse '-R' to destroy the following datasets:\n%s", name, strings.Join(clones, "\n"))
	}
	return z.destroyTree(d)
}

// listDependents returns the names of d's descendants and snapshots, and of the clones of those
// snapshots outside d.
func (z *ZFS) listDependents(d *dataset) (below, clones []string) {
	for _, one := range z.subtree(d.name) {
		if one != d {
			below = append(below, one.name)
		}
		for _, s := range one.snapshots {
			below = append(below, s.fullName())
			for _, clone := range z.clonesOf(s) {
				if !strings.HasPrefix(clone.name, d.name+"/") {
					clones = append(clones, clone.name)
				}
			}
		}
	}
	return below, clones
}

// destroyTree destroys a file system with its descendants and snapshots.
func (z *ZFS) destroyTree(d *dataset) error {
	sets := reversedCopy(z.subtree(d.name))
	for _, one := range sets {
		if z.faults.denied && len(one.snapshots) > 0 {
			return newToolError("cannot destroy snapshots: permission denied")
		}
		for _, s := range one.snapshots {
			if (len(s.holds) > 0 || s.sending > 0) && len(sets) > 1 {
				return notSimulatedError("zfs destroy -r of several with snapshots that are held")
			} else if len(s.holds) > 0 || s.sending > 0 {
				return newToolError("cannot destroy snapshot %s: dataset is busy", s.fullName())
			}
		}
	}
	mounted := slices.DeleteFunc(slices.Clone(sets), func(one *dataset) bool { return one.mountedAt == "" })
	if err := z.unmountAll(mounted); err != nil {
		return err
	}
	if err := z.checkInjectedFaults("cannot destroy '"+d.name+"'", d.name); err != nil {
		return err
	}
	for _, one := range sets {
		origin := one.origin
		if err := z.deleteDataset(one); err != nil {
			return err
		}
		if err := z.removeDeferredSnapshot(origin); err != nil {
			return err
		}
	}
	return nil
}

func (z *ZFS) destroySnapshots(c *call, full string) error {
	at, spec, _ := strings.Cut(full, "@")
	d, err := z.openDataset(at)
	if err != nil {
		return err
	}
	if strings.Contains(spec, "%") {
		return notSimulatedError("a range of snapshots")
	}
	sets := []*dataset{d}
	if c.hasFlag('r') {
		sets = z.subtree(at)
	}
	var targets []*snapshot
	for _, d := range sets {
		for name := range strings.SplitSeq(spec, ",") {
			if s := d.findSnapshot(name); s != nil {
				targets = append(targets, s)
			}
		}
	}
	slices.SortFunc(targets, func(a, b *snapshot) int { return compareEntities(entity{snap: a}, entity{snap: b}) })
	if len(targets) == 0 {
		return newToolError("could not find any snapshots to destroy; check snapshot names.")
	}
	if c.hasFlag('R') {
		if err := z.destroyClones(targets); err != nil {
			return err
		}
	}
	if !c.hasFlag('d') {
		if err := z.checkNoClones(targets); err != nil {
			return err
		}
	}
	return z.destroySnapshotsAtomically(targets, c.hasFlag('d'))
}

// checkNoClones fails if any of the snapshots is the origin of a clone.
func (z *ZFS) checkNoClones(targets []*snapshot) error {
	text := ""
	for _, s := range targets {
		clones := z.clonesOf(s)
		if len(clones) == 0 {
			continue
		}
		text += fmt.Sprintf("\ncannot destroy '%s': snapshot has dependent clones\nuse '-R' to destroy the following datasets:", s.fullName())
		for _, clone := range clones {
			for _, one := range z.subtree(clone.name) {
				for _, s := range one.snapshots {
					text += "\n" + s.fullName()
				}
				text += "\n" + one.name
			}
		}
	}
	if text != "" {
		return newToolError("%s", text[1:])
	}
	return nil
}

func (z *ZFS) destroyClones(targets []*snapshot) error {
	for _, s := range targets {
		for _, clone := range z.clonesOf(s) {
			if _, clones := z.listDependents(clone); len(clones) > 0 {
				return notSimulatedError("a clone of a clone of %s", s.fullName())
			}
			if err := z.destroyTree(clone); err != nil {
				return err
			}
		}
	}
	return nil
}

// destroySnapshotsAtomically destroys all of the snapshots or none. If deferred is set, it only
// marks those with holds or clones.
func (z *ZFS) destroySnapshotsAtomically(targets []*snapshot, deferred bool) error {
	var lines []string
	for _, s := range targets {
		switch {
		case z.faults.denied:
			return newToolError("cannot destroy snapshots: permission denied")
		case s.sending > 0, len(s.holds) > 0 && !deferred:
			lines = append(lines, "cannot destroy snapshot "+s.fullName()+": dataset is busy")
		}
	}
	if len(lines) > 0 {
		return newToolError("%s", strings.Join(lines, "\n"))
	}
	for _, s := range targets {
		if deferred && (len(s.holds) > 0 || len(z.clonesOf(s)) > 0) {
			s.deferred = true
			continue
		}
		if err := z.removeSnapshot(s); err != nil {
			return err
		}
	}
	return nil
}

func (z *ZFS) destroyBookmark(c *call, full string) error {
	e, ok := z.findEntity(full)
	switch {
	case !ok:
		return newToolError("bookmark '%s' does not exist.", full)
	case len(c.opts) > 0:
		return notSimulatedError("%s", c.cmd)
	}
	if err := z.checkInjectedFaults("cannot destroy bookmark", full); err != nil {
		return err
	}
	d := e.bookmark.dataset
	d.bookmarks = slices.DeleteFunc(d.bookmarks, func(b *bookmark) bool { return b == e.bookmark })
	return nil
}
