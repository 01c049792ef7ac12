package sim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func (z *ZFS) runSnapshot(c *call) error {
	var snapshots []*snapshot
	for _, full := range c.args {
		at, name, ok := strings.Cut(full, "@")
		if !ok {
			return &failure{text: snapshotUsage, code: 2}
		}
		d, err := z.openDataset(at)
		if f, ok := errors.AsType[*failure](err); ok {
			return &failure{text: f.text + "\n" + snapshotUsage, code: 2}
		}
		if err != nil {
			return err
		}
		sets := []*dataset{d}
		if c.hasFlag('r') {
			sets = z.subtree(at)
		}
		for _, d := range sets {
			snapshots = append(snapshots, &snapshot{dataset: d, name: name})
		}
	}
	err := z.takeSnapshots(c, snapshots)
	if f, ok := errors.AsType[*failure](err); ok && (len(c.args) > 1 || c.hasFlag('r')) {
		return &failure{text: f.text + "\nno snapshots were created", code: 1}
	}
	return err
}

// takeSnapshots creates the snapshots atomically.
func (z *ZFS) takeSnapshots(c *call, snapshots []*snapshot) error {
	slices.SortFunc(snapshots, func(a, b *snapshot) int { return strings.Compare(a.fullName(), b.fullName()) })
	for _, s := range snapshots {
		if err := checkName(s.fullName(), snapshotKind); err != nil {
			return addFailurePrefix("cannot create snapshot '"+s.fullName()+"'", err)
		}
	}
	set, err := parseSettings(c.opts['o'], snapshotKind, false, "cannot create snapshots ")
	if err != nil {
		return err
	}
	if err := z.checkNewSnapshots(snapshots); err != nil {
		return err
	}
	for _, s := range snapshots {
		s.identity, s.props, s.holds = z.newGUIDAndCreationTime(), withSettings(nil, set), make(map[string]int64)
		if err := z.takeSnapshot(s); err != nil {
			return err
		}
	}
	return nil
}

// checkNewSnapshots returns an error with one line for each snapshot that cannot be created.
func (z *ZFS) checkNewSnapshots(snapshots []*snapshot) error {
	sets := make(map[*dataset]bool)
	for _, s := range snapshots {
		if sets[s.dataset] {
			return newToolError("cannot create snapshots : multiple snapshots of same fs not allowed")
		}
		sets[s.dataset] = true
		if z.faults.denied {
			return newToolError("cannot create snapshots : permission denied")
		}
	}
	var lines []string
	for _, s := range snapshots {
		what := "cannot create snapshot '" + s.fullName() + "'"
		switch fresh := z.currentFileMeta(s.dataset).sizeNotSharedWith(latestSnapshotFileMeta(s.dataset)); {
		case s.dataset.findSnapshot(s.name) != nil:
			lines = append(lines, what+": dataset already exists")
		case s.dataset.incomplete:
			lines = append(lines, what+": dataset is busy")
		case min(fresh, z.quotaOrReservation(s.dataset, "refreservation")) > z.freeSpace(s.dataset):
			lines = append(lines, what+": "+msgNoSpace)
		}
	}
	if len(lines) > 0 {
		return newToolError("%s", strings.Join(lines, "\n"))
	}
	return nil
}

// takeSnapshot copies the file system's contents and adds the snapshot.
func (z *ZFS) takeSnapshot(s *snapshot) error {
	if err := copyTree(s.dataset.contentsDir(), s.contentsDir(), z.newContentsFilter(s.dataset)); err != nil {
		return err
	}
	var err error
	if s.dataset.last, err = z.scanDatasetFileMetadata(s.dataset); err != nil {
		return err
	}
	if s.state, err = scanFileMetadata(s.contentsDir(), skipNothing); err != nil {
		return err
	}
	s.dataset.snapshots = append(s.dataset.snapshots, s)
	return nil
}

// removeSnapshot deletes a snapshot and its files.
func (z *ZFS) removeSnapshot(s *snapshot) error {
	if err := removeTree(s.contentsDir()); err != nil {
		return err
	}
	s.dataset.snapshots = slices.DeleteFunc(s.dataset.snapshots, func(other *snapshot) bool { return other == s })
	return nil
}

// removeDeferredSnapshot removes a snapshot that is marked for deferred destruction if it has no
// holds or clones left.
func (z *ZFS) removeDeferredSnapshot(s *snapshot) error {
	if s == nil || !s.deferred || len(s.holds) > 0 || len(z.clonesOf(s)) > 0 {
		return nil
	}
	return z.removeSnapshot(s)
}

func (z *ZFS) runRollback(c *call) error {
	s, err := z.openSnapshot(c.args[0])
	if err != nil {
		return err
	}
	newer, bookmarks := s.dataset.listNewerThan(s)
	if len(newer)+len(bookmarks) > 0 && !c.hasFlag('r') {
		text := fmt.Sprintf("cannot rollback to '%s': more recent snapshots or bookmarks exist\nuse '-r' to force deletion of the following snapshots and bookmarks:", s.fullName())
		for _, name := range append(snapshotNames(newer), bookmarkNames(bookmarks)...) {
			text += "\n" + name
		}
		return newToolError("%s", text)
	}
	for _, one := range newer {
		if clones := z.clonesOf(one); len(clones) > 0 {
			return newToolError("cannot rollback to '%s': clones of previous snapshots exist\nuse '-R' to force deletion of the following clones and dependents:\n%s",
				s.fullName(), clones[0].name)
		} else if len(one.holds) > 0 {
			return notSimulatedError("rollback past what is held")
		}
	}
	if err := z.checkInjectedFaults("cannot rollback '"+s.dataset.name+"'", s.dataset.name); err != nil {
		return err
	}
	if limit := z.quotaOrReservation(s.dataset, "refquota"); limit > 0 && z.snapshotSpace(s, "referenced") > limit {
		return newToolError("cannot rollback '%s': %s", s.dataset.name, msgNoSpace)
	}
	for _, one := range newer {
		if err := z.removeSnapshot(one); err != nil {
			return err
		}
	}
	s.dataset.bookmarks = slices.DeleteFunc(s.dataset.bookmarks, func(b *bookmark) bool { return slices.Contains(bookmarks, b) })
	return z.replaceContents(s.dataset, s.contentsDir())
}

// listNewerThan returns the snapshots and bookmarks that were created after s.
func (d *dataset) listNewerThan(s *snapshot) (snapshots []*snapshot, bookmarks []*bookmark) {
	for _, other := range d.snapshots {
		if other.createtxg > s.createtxg {
			snapshots = append(snapshots, other)
		}
	}
	for _, b := range d.bookmarks {
		if b.createtxg > s.createtxg {
			bookmarks = append(bookmarks, b)
		}
	}
	return snapshots, bookmarks
}

func snapshotNames(snapshots []*snapshot) (all []string) {
	for _, s := range snapshots {
		all = append(all, s.fullName())
	}
	return all
}

func bookmarkNames(bookmarks []*bookmark) (all []string) {
	for _, b := range bookmarks {
		all = append(all, b.fullName())
	}
	return all
}

func (z *ZFS) runClone(c *call) error {
	s, err := z.openSnapshot(c.args[0])
	if err != nil {
		return err
	}
	name := c.args[1]
	what := "cannot create '" + name + "'"
	if err := checkName(name, filesystem); err != nil {
		return addFailurePrefix(what, err)
	}
	if err := z.checkParentExists(what, name, false); err != nil {
		return err
	}
	set, err := parseSettings(c.opts['o'], filesystem, false, what)
	if err != nil {
		return err
	}
	switch {
	case z.findImportedPool(name) != z.findImportedPool(s.dataset.name):
		return newToolError("%s: source and target pools differ", what)
	case z.datasets[name] != nil:
		return newToolError("%s: dataset already exists", what)
	}
	d, err := z.addDataset(name, s, set, nil, what)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(d.storeDir, "snapshot"), 0o755); err != nil {
		return err
	}
	if err := copyTree(s.contentsDir(), filepath.Join(d.storeDir, "data"), skipNothing); err != nil {
		return err
	}
	if d.last, err = z.scanDatasetFileMetadata(d); err != nil {
		return err
	}
	if at := z.mountpoint(d); d.isKeyUnavailable() && at != "" && z.lookupProperty(entity{dataset: d}, "canmount").value == "on" {
		return newToolError("cannot mount '%s': encryption key not loaded\nfilesystem successfully created, but not mounted", at)
	}
	return z.autoMount(d)
}

// runPromote reverses the dependency between a clone and its origin. The snapshots and bookmarks up
// to the origin move to the clone.
func (z *ZFS) runPromote(c *call) error {
	d, err := z.openDataset(c.args[0])
	if err != nil {
		return err
	}
	what := "cannot promote '" + d.name + "'"
	if d.origin == nil {
		return newToolError("%s: not a cloned filesystem", what)
	}
	if err := z.checkInjectedFaults(what, d.name); err != nil {
		return err
	}
	from, origin := d.origin.dataset, d.origin
	at := slices.Index(from.snapshots, origin) + 1
	moved := slices.Clone(from.snapshots[:at])
	for _, s := range moved {
		if d.findSnapshot(s.name) != nil {
			return newToolError("%s: conflicting snapshot '%s' from parent '%s'", what, s.name, origin.fullName())
		}
	}
	for _, s := range moved {
		before := s.contentsDir()
		s.dataset = d
		if err := os.Rename(before, s.contentsDir()); err != nil {
			return err
		}
	}
	d.snapshots = append(moved, d.snapshots...)
	from.snapshots = slices.Clone(from.snapshots[at:])
	d.origin, from.origin = from.origin, origin
	for _, b := range slices.Clone(from.bookmarks) {
		if b.createtxg <= origin.createtxg {
			b.dataset = d
			d.bookmarks = append(d.bookmarks, b)
		}
	}
	from.bookmarks = slices.DeleteFunc(from.bookmarks, func(b *bookmark) bool { return b.dataset == d })
	d.becomeEncryptionRoot(from)
	return nil
}
