package filecopy

import (
	"errors"
	"fmt"
	"path"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (w *writer) placeDir(parent *folder, name string, want *pb.FileEntry, below *scope, exists bool) (err error) {
	f := &folder{path: path.Join(parent.path, name), scope: below, gate: parent.gate, want: want}
	if !exists {
		parent.isChanged.Store(true)
		f.isChanged.Store(true)
		f.dir, err = w.createDir(parent.dir, name, want)
	} else if f.dir, err = tree.Open(parent.dir.FD(), name); err == nil {
		if err = w.mergeDir(f, want, below); err != nil {
			f.dir.Release()
		}
	}
	if err != nil {
		return err
	}
	// The scope of an import already has the rights that the import sets.
	if f.want == nil || w.original != nil {
		err = w.readGate(f, w.original)
	}
	w.push(f)
	return err
}

// createDir prepares a directory under another name, so that it never exists without its rights.
// That name is the same at each attempt, which removes what a crash has left.
func (w *writer) createDir(parent *tree.Dir, name string, want *pb.FileEntry) (_ *tree.Dir, err error) {
	draft := fmt.Sprintf("%s%x", draftPrefix, digest(name))
	if err = parent.Mkdir(draft); errors.Is(err, unix.EEXIST) {
		if err = unix.Unlinkat(parent.FD(), draft, unix.AT_REMOVEDIR); err == nil {
			err = parent.Mkdir(draft)
		}
	}
	if err != nil {
		return nil, err
	}
	dir, err := tree.Open(parent.FD(), draft)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			dir.Release()
			_ = unix.Unlinkat(parent.FD(), draft, unix.AT_REMOVEDIR) // The next attempt tries again.
		}
	}()
	var st unix.Stat_t
	names, err := dir.Names()
	if err := errors.Join(err, unix.Fstat(dir.FD(), &st)); err != nil {
		return nil, err
	}
	if len(names) > 0 || int(st.Uid) != unix.Geteuid() || st.Mode&0o077 != 0 { // A client has replaced it.
		return nil, errChanged
	}
	if err := w.applyRights(dir.FD(), want, nil); err != nil {
		return nil, err
	}
	// ZFS before 2.2 rejects the flag. Without it, a rename can replace only an empty directory.
	if err = unix.Renameat2(parent.FD(), draft, parent.FD(), name, unix.RENAME_NOREPLACE); errors.Is(err, unix.EINVAL) {
		err = unix.Renameat(parent.FD(), draft, parent.FD(), name)
	}
	return dir, err
}

// mergeDir gives an existing directory its rights, unless they are the choice of the share's users.
func (w *writer) mergeDir(f *folder, want *pb.FileEntry, below *scope) error {
	have, err := describeOpen(f.dir.FD(), isComparedAttribute)
	if err != nil {
		return err
	}
	next, err := w.compareDir(f, want, have)
	if err != nil {
		return err
	}
	if next == keepForeign {
		f.scope, f.want = below.withoutInheritance(), nil
		return nil
	}
	if f.scope, f.want = below, want; next == keepSame {
		return nil
	}
	if w.mayWiden(want, have) && w.policy.hasOtherEntries(f.dir, want) {
		w.warn(f.path, "gets the rights of the original, which admit further users; check the other files in it")
	}
	f.isChanged.Store(true)
	return w.applyRights(f.dir.FD(), want, have)
}

func (w *writer) compareDir(f *folder, want, have *pb.FileEntry) (action, error) {
	if f.path == "" && w.IsSMB { // The exporter owns the rights of the root.
		return keepForeign, nil
	}
	if f.path == "" {
		if names, err := f.dir.Names(); err != nil || len(names) == 0 {
			return updateRights, err
		}
	}
	return w.policy.compare(f.path, want, have)
}
