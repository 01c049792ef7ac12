package zfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Adopting a snapshot takes three steps: record its external name and its future ID in cairn:was,
// rename it, and tag it with cairn:snapshot. Releasing reverses the steps. A snapshot that has only
// cairn:was belongs to the user and is never destroyed.

// adoptedSnapshot is a snapshot that Cairn imports from the user or releases to the user. Its
// cairn:was property records the user's name for it and its Cairn ID.
type adoptedSnapshot struct {
	row
	name string           // external name of the snapshot, outside Cairn
	snap cairn.SnapshotID // current or future ID of the snapshot in Cairn
}

// findAdoptedSnapshot looks up an imported snapshot by the Cairn ID in its cairn:was property, and
// reports whether it exists. The snapshot's adoption or release may be incomplete.
func (f observation) findAdoptedSnapshot(snap cairn.SnapshotID) (s adoptedSnapshot, ok bool) {
	for _, r := range f.snapshots {
		if s := parseAdoptedSnapshot(r); s.name != "" && s.snap == snap {
			return s, true
		}
	}
	return adoptedSnapshot{}, false
}

// parseAdoptedSnapshot parses cairn:was, which is "<name>/<ID>". Neither part can contain a slash.
func parseAdoptedSnapshot(r row) adoptedSnapshot {
	name, snap, _ := strings.Cut(r["cairn:was"], "/")
	return adoptedSnapshot{r, name, cairn.SnapshotID(snap)}
}

// AdoptSnapshot records the snapshot's external name, renames it to snap, and tags it as Cairn's.
func (p *Pool) AdoptSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "adopt snapshot", func(o *op) error {
		if err := checkSnapshotName(name); err != nil {
			return err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		if err := f.checkManagedSnapshotExists(snap); !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, drivers.ErrForeign) {
			return err
		}
		s, ok := f.findAdoptedSnapshot(snap)
		if !ok {
			if s, err = f.findAdoptableSnapshot(snap, name); err != nil {
				return err
			}
			if err := o.runZFS("set", "cairn:was="+name+"/"+string(snap), s.row["name"]); err != nil {
				return err
			}
		}
		renamed, err := o.renameSnapshot(s, string(snap))
		if err != nil {
			return err
		}
		return o.runZFS("set", snapshotTag, renamed)
	})
}

// findAdoptableSnapshot returns the untagged snapshot with the given name in the replica's main
// dataset.
func (f observation) findAdoptableSnapshot(snap cairn.SnapshotID, name string) (adoptedSnapshot, error) {
	i := slices.IndexFunc(f.snapshots, func(r row) bool { return r["name"] == f.name+"@"+name })
	switch {
	case f.findAnySnapshot(snap) != nil:
		return adoptedSnapshot{}, fmt.Errorf("snapshot %s@%s has no Cairn tag: %w", f.name, snap, drivers.ErrForeign)
	case i < 0:
		return adoptedSnapshot{}, fmt.Errorf("snapshot %s@%s: %w", f.name, name, cairn.ErrNotFound)
	case f.snapshots[i]["cairn:snapshot"] != "":
		return adoptedSnapshot{}, fmt.Errorf("snapshot %s@%s already has a Cairn tag: %w", f.name, name, cairn.ErrExists)
	case f.snapshots[i]["cairn:was"] != "":
		return adoptedSnapshot{}, fmt.Errorf("snapshot %s@%s is about to become snapshot %s: %w", f.name, name, parseAdoptedSnapshot(f.snapshots[i]).snap, cairn.ErrExists)
	}
	return adoptedSnapshot{f.snapshots[i], name, snap}, nil
}

// ReleaseSnapshot removes the snapshot's tag, gives it its external name, and clears cairn:was.
func (p *Pool) ReleaseSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release snapshot", func(o *op) error {
		if err := checkSnapshotName(name); err != nil {
			return err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		r := f.findSnapshot(snap)
		s, ok := f.findAdoptedSnapshot(snap)
		switch {
		case r == nil && !ok:
			if err := f.checkManagedSnapshotExists(snap); !errors.Is(err, cairn.ErrNotFound) {
				return err
			}
			return nil
		case !ok:
			s = adoptedSnapshot{r, name, snap}
		}
		if taken := f.row["name"] + "@" + s.name; s.row["name"] != taken && slices.ContainsFunc(f.snapshots, func(r row) bool { return r["name"] == taken }) {
			return fmt.Errorf("snapshot %s: %w", taken, drivers.ErrForeign)
		}
		if r != nil && r.intValue("userrefs") > 0 {
			if err := o.releaseStaleHold(r["name"]); err != nil {
				return err
			}
		}
		if !ok {
			if err := o.runZFS("set", "cairn:was="+name+"/"+string(snap), r["name"]); err != nil {
				return err
			}
		}
		return o.untagAndRenameSnapshot(s)
	})
}

// untagAndRenameSnapshot returns a snapshot to the user, from any stage of an adoption or release.
func (o *op) untagAndRenameSnapshot(s adoptedSnapshot) error {
	if s.row["cairn:snapshot"] != "" {
		if err := o.runZFS("inherit", "cairn:snapshot", s.row["name"]); err != nil {
			return err
		}
	}
	renamed, err := o.renameSnapshot(s, s.name)
	if err != nil {
		return err
	}
	return o.runZFS("inherit", "cairn:was", renamed)
}

// renameSnapshot renames a snapshot unless it already has the name. It returns the full name,
// including the dataset.
func (o *op) renameSnapshot(s adoptedSnapshot, name string) (string, error) {
	at, _, _ := strings.Cut(s.row["name"], "@")
	to := at + "@" + name
	if to == s.row["name"] {
		return to, nil
	}
	return to, o.runZFS("rename", s.row["name"], to)
}

// checkSnapshotName rejects a name that zfs would not accept as the name of a single snapshot.
func checkSnapshotName(name string) error {
	if strings.HasPrefix(name, "-") {
		return fmt.Errorf("name %q: must not start with a hyphen: %w", name, cairn.ErrInvalid)
	}
	return cairn.CheckObjectName("snapshot", name)
}
