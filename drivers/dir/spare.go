package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// A new snapshot of a share starts as a tree of hard links to the files of the previous one.
// Creating and later removing those links would write every inode of the share twice. So the tree
// of a deleted snapshot is kept as a spare, and updated where it differs from the newest snapshot.
// A spare always equals an existing snapshot, so it occupies no space for data. It may be deleted
// at any time.

// maxSpares is the number of spares per share. Replication may create several sync points before it
// deletes as many.
const maxSpares = 3

func (o *op) spareDir(slot int) string {
	return filepath.Join(o.replicaDir(o.id), fmt.Sprint("spare-", slot))
}

// listSpares returns the slots that have a spare, and those that have none.
func (o *op) listSpares() (used, free []int, err error) {
	for slot := range maxSpares {
		switch _, err := os.Lstat(o.spareDir(slot)); {
		case err == nil:
			used = append(used, slot)
		case errors.Is(err, fs.ErrNotExist):
			free = append(free, slot)
		default:
			return nil, nil, err
		}
	}
	return used, free, nil
}

// linkTree creates dst with hard links to the files of a snapshot, from a spare if there is one. If
// snap is "", it creates an empty directory. It does not sync.
func (o *op) linkTree(snap cairn.SnapshotID, dst string) error {
	if err := o.removeTree(dst); err != nil {
		return err
	}
	if snap == "" {
		return errors.Join(o.updateSpares(""), o.mkdir("make directory", dst))
	}
	used, _, err := o.listSpares()
	if err != nil {
		return err
	}
	was := cairn.SnapshotID("")
	if len(used) == 0 {
		err = o.mkdir("make directory", dst)
	} else {
		was = o.journals.of(o.id).swapSpare(used[0], "")
		err = o.runModifyingStep("take spare", func() error { return os.Rename(o.spareDir(used[0]), dst) })
	}
	if err != nil {
		return err
	}
	return o.relinkTree(dst, was, snap)
}

// relinkTree makes a tree of hard links equal to the snapshot snap. was is the snapshot that the
// tree equals, or "" if that is unknown.
func (o *op) relinkTree(path string, was, snap cairn.SnapshotID) error {
	return o.mirrorTree(o.snapshotDir(o.id, snap), path, tree.Mirror{Scope: o.journals.of(o.id).between(was, snap), Link: true})
}

// linkTreeSize estimates the space that linkTree needs: that of the snapshot's directories, unless
// a recent spare has them.
func (o *op) linkTreeSize(snap cairn.SnapshotID) (size int64, err error) {
	if o.journals.of(o.id).hasSpareNear(snap) {
		return 0, nil
	}
	const minDirSize = 4 << 10
	err = tree.Visit(o.ctx, unix.AT_FDCWD, o.snapshotDir(o.id, snap), func(n *tree.Node) error {
		if tree.IsDir(&n.Stat) {
			size += n.Stat.Blocks * 512
		}
		return nil
	})
	return size + minDirSize, err
}

// updateSpares makes all spares equal to a snapshot, or removes them if snap is "". It also removes
// a spare that it cannot update, because a deletion must work on a full disk.
func (o *op) updateSpares(snap cairn.SnapshotID) error {
	used, _, err := o.listSpares()
	for _, slot := range used {
		j := o.journals.of(o.id)
		if was := j.swapSpare(slot, ""); snap != "" && o.relinkTree(o.spareDir(slot), was, snap) == nil {
			j.swapSpare(slot, snap)
		} else if err := o.removeTree(o.spareDir(slot)); err != nil {
			return err
		}
	}
	return err
}

// keepAsSpare turns the tree of the deleted snapshot was into a spare that equals newest, if the
// next snapshots can use one. Otherwise it removes the tree.
func (o *op) keepAsSpare(f replicaState, path string, was, newest cairn.SnapshotID) error {
	if f.Volume || newest == "" || !f.Linked && !o.journals.of(o.id).has(newest) {
		return o.removeTree(path)
	}
	_, free, err := o.listSpares()
	if err != nil {
		return err
	}
	if len(free) == 0 || o.relinkTree(path, was, newest) != nil ||
		o.runModifyingStep("keep spare", func() error { return os.Rename(path, o.spareDir(free[0])) }) != nil {
		return o.removeTree(path)
	}
	o.journals.of(o.id).swapSpare(free[0], newest)
	return nil
}
