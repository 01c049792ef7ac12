package dir

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// A linked share's snapshots are hard links to its live files. That is safe as long as only Cairn's
// WebDAV server writes, because it never changes a shared file in place. This file decides when a
// share is linked, and limits the damage if another program does write.

// mayLink reports whether the snapshots of an exclusive share may link to its live files. Reflinks
// share data without that risk. A project quota would charge the share for its snapshots' files.
func (p *Pool) mayLink(m marker) bool {
	return !m.Volume && !p.directWrites && !p.reflink && m.Project == 0 && m.Overwritten == ""
}

// setLinked durably records whether new snapshots link to live files. When that ends, the existing
// snapshots still do, and nothing protects them any more.
func (o *op) setLinked(f *replicaState, linked bool) error {
	if f.Linked == linked {
		return nil
	}
	if f.Linked, f.Shared = linked, true; !linked {
		f.Distrusted = slices.Clone(f.Order)
	}
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// distrusts reports whether a snapshot may have changed since it was taken.
func (m *marker) distrusts(snap cairn.SnapshotID) bool { return slices.Contains(m.Distrusted, snap) }

// pollLocked adds the latest changes of the live data to the journal.
func (o *op) pollLocked(j *journal, m marker) error {
	top, err := o.openTree(o.dataDir())
	if err != nil {
		j.recordLocked(nil)
		return err
	}
	defer top.Release()
	wasWatched := j.live.Err() == nil
	changes, err := j.live.Poll(o.ctx, top)
	j.recordLocked(changes.Scope)
	if cause := j.live.Err(); cause != nil && wasWatched {
		o.log.Warn("dir: each snapshot of this share walks all of its files while writes are paused", "replica", o.id, "err", cause)
	}
	if m.Linked && j.overwritten == "" && len(changes.Overwritten) > 0 {
		var findErr error
		if j.overwritten, findErr = o.findSharedFile(m, top, changes.Overwritten); findErr != nil {
			return findErr
		}
	}
	return err
}

// watchError returns why the live data is not watched, or nil.
func (j *journal) watchError() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.live.Err()
}

// findSharedFile returns the first of the live files that the newest snapshot links to, or "".
func (o *op) findSharedFile(m marker, live *tree.Dir, paths []*tree.Path) (string, error) {
	newest, err := o.newestSnapshot(m)
	if err != nil || newest == "" {
		return "", err
	}
	snapshot, err := o.openTree(o.snapshotDir(o.id, newest))
	if err != nil {
		return "", err
	}
	defer snapshot.Release()
	for _, path := range paths {
		var ids [2]tree.ID
		for i, top := range []*tree.Dir{live, snapshot} {
			if ids[i], err = fileID(top, path); err != nil && !isConcurrentChange(err) {
				return "", err
			}
		}
		if ids[0] == ids[1] && ids[0] != (tree.ID{}) {
			return tree.Short(path.String()), nil
		}
	}
	return "", nil
}

func fileID(top *tree.Dir, path *tree.Path) (tree.ID, error) {
	dir, err := top.Reach(path.Above.Names())
	if err != nil {
		return tree.ID{}, err
	}
	defer dir.Release()
	st, err := dir.Lstat(path.Name)
	return tree.IDOf(&st), err
}

// checkOverwritten ends linking for good if another program has changed a shared file. pending is
// the snapshot in progress, if it already links to live files.
func (c *capture) checkOverwritten(pending ...cairn.SnapshotID) error {
	c.journal.mu.Lock()
	path := c.journal.overwritten
	c.journal.mu.Unlock()
	if path == "" || !c.f.Linked {
		return nil
	}
	c.f.Linked, c.f.Overwritten, c.f.Distrusted = false, path, slices.Concat(c.f.Order, pending)
	c.log.Error("dir: another program changed a file in place, and with it the snapshots that link to it; new snapshots of this share are copies",
		"replica", c.id, "file", path)
	return c.writeMarker(c.replicaDir(c.id), c.f.marker)
}

// overwriteWarnings holds a warning for each share that has snapshots that another program changed.
// Stat keeps it up to date, so that Info need not read every marker file.
type overwriteWarnings struct {
	mu    sync.Mutex
	texts map[cairn.ReplicaID]string
}

// update sets or clears a replica's warning.
func (w *overwriteWarnings) update(m marker, snapshots []drivers.SnapshotObject) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.texts, m.ID)
	if m.Overwritten == "" || !slices.ContainsFunc(snapshots, func(s drivers.SnapshotObject) bool { return m.distrusts(s.ID) }) {
		return
	}
	if w.texts == nil {
		w.texts = make(map[cairn.ReplicaID]string)
	}
	w.texts[m.ID] = fmt.Sprintf("%sanother program changed %s of replica %s (%s) in place, so its earlier snapshots changed too; delete them, and set direct_writes for this pool",
		cairn.WarningPrefix, m.Overwritten, m.ID, m.Label)
}

func (w *overwriteWarnings) list() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Sorted(maps.Values(w.texts))
}
