package dir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// A new snapshot of a share starts as a tree of hard links to the files of the previous one.
// Creating and later removing those links would write every inode of the share twice. So the tree
// of a deleted snapshot is kept as the spare, and updated where it differs from the newest
// snapshot. The spare thus occupies no space for data, and may be deleted at any time.

func (o *op) spareDir() string { return filepath.Join(o.replicaDir(o.id), "spare") }

// linkTree creates dst with hard links to the files of a snapshot, from the spare if there is one.
// If snap is "", it creates an empty directory. It does not sync.
func (o *op) linkTree(snap cairn.SnapshotID, dst string) error {
	if err := o.removeTree(dst); err != nil {
		return err
	}
	if snap == "" {
		return errors.Join(o.removeSpare(), o.mkdir("make directory", dst))
	}
	j := o.journals.of(o.id)
	scope := j.between(j.swapSpare(""), snap)
	err := o.runModifyingStep("take spare", func() error { return os.Rename(o.spareDir(), dst) })
	if errors.Is(err, fs.ErrNotExist) {
		scope, err = nil, o.mkdir("make directory", dst)
	}
	if err != nil {
		return err
	}
	return o.mirrorTree(o.snapshotDir(o.id, snap), dst, tree.Mirror{Scope: scope, Link: true})
}

// linkTreeSize returns the space that linkTree needs: that of the snapshot's directories, unless
// the spare equals the snapshot.
func (o *op) linkTreeSize(snap cairn.SnapshotID) (size int64, err error) {
	if o.journals.of(o.id).isSpare(snap) {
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

// keepAsSpare turns the tree of the deleted snapshot was into the spare if the next snapshot can
// use one, and otherwise removes it.
func (o *op) keepAsSpare(f replicaState, path string, was cairn.SnapshotID) error {
	if f.Volume {
		return o.removeTree(path)
	}
	newest, err := o.newestSnapshot(f.marker)
	if err != nil {
		return err
	}
	j := o.journals.of(o.id)
	if _, err := os.Lstat(o.spareDir()); !errors.Is(err, fs.ErrNotExist) || newest == "" || !f.Linked && !j.has(newest) {
		return o.removeTree(path)
	}
	err = o.mirrorTree(o.snapshotDir(o.id, newest), path, tree.Mirror{Scope: j.between(was, newest), Link: true})
	if err == nil {
		err = o.runModifyingStep("keep spare", func() error { return os.Rename(path, o.spareDir()) })
	}
	if err != nil {
		// The spare is optional, and a deletion must work on a full disk.
		return o.removeTree(path)
	}
	j.swapSpare(newest)
	return nil
}

// removeSpare removes the spare, which must not outlive the snapshot that it equals.
func (o *op) removeSpare() error {
	o.journals.of(o.id).swapSpare("")
	return o.removeTree(o.spareDir())
}
