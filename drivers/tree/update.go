package tree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// changeMargin is how old a change time must be to prove anything, because a further change in
	// the same tick would not alter it. It covers ticks of a second, and maxClockStep.
	changeMargin = 2 * time.Second
	// maxClockStep is how far the clock may step back before change times can repeat.
	maxClockStep = 500 * time.Millisecond
	// maxVersions limits the memory of an Updater. Each pass copies all further files again.
	maxVersions = 10_000_000

	zfsSuperMagic = 0x2fc12fc1
)

// Updater copies a tree in several passes, of which only the last needs a source that does not
// change. A pass keeps a file only if this Updater has copied it from the same inode, and the
// inode's change time is the same. No client can restore that time. Nothing else may write to the
// destination.
type Updater struct {
	// IgnoresDevice is for a source that is one file system, whose device can differ between passes.
	IgnoresDevice bool

	do       Do
	versions map[uint64]fileVersion // the source of each complete copy, by the copy's inode
	margin   time.Duration
	// clock returns the wall time, and the sum of all steps of the clock.
	clock    func() (now time.Time, steps time.Duration)
	maxSteps time.Duration
}

type fileVersion struct {
	id      ID
	changed int64
}

func (u *Updater) versionOf(st *unix.Stat_t) fileVersion {
	if u.IgnoresDevice {
		return fileVersion{ID{Inode: st.Ino}, st.Ctim.Nano()}
	}
	return fileVersion{IDOf(st), st.Ctim.Nano()}
}

// NewUpdater returns an Updater that calls do for each change, and for each entry that it visits.
func NewUpdater(do Do) *Updater {
	start := time.Now()
	return &Updater{do: do, versions: make(map[uint64]fileVersion), margin: changeMargin, clock: func() (time.Time, time.Duration) {
		now := time.Now()
		return now, now.Round(0).Sub(start) - now.Sub(start)
	}}
}

// Prepare copies what it can while the source changes, and skips the entries that change under it.
// It returns false if such a change has ended the pass early. It does not sync.
func (u *Updater) Prepare(ctx context.Context, from, to *Dir) (isComplete bool, err error) {
	var st unix.Statfs_t
	if err := unix.Fstatfs(from.fd, &st); err != nil {
		return false, fmt.Errorf("statfs: %w", err)
	}
	switch uint32(st.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, zfsSuperMagic, unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC:
	default:
		return true, nil // Its change times may be cached, or come from another clock.
	}
	err = u.run(ctx, from, to, true)
	return err == nil, ignoreConcurrentChange(err)
}

// Finish makes to equal to from, which must no longer change. A file keeps the access time that it
// had when it was copied. Finish does not sync.
func (u *Updater) Finish(ctx context.Context, from, to *Dir) error {
	return u.run(ctx, from, to, false)
}

func (u *Updater) run(ctx context.Context, from, to *Dir, isLive bool) error {
	m := newMirrorOp(ctx, Mirror{Do: u.do}, from, to)
	defer m.at.Close()
	m.updater = u
	if err := Walk(ctx, from, updateOp{m, isLive}); err != nil {
		return err
	}
	return m.finishDir()
}

// updateOp is the Visitor of one pass.
type updateOp struct {
	*mirrorOp
	isLive bool
}

// List implements Lister. A directory that is removed under it counts as empty.
func (o updateOp) List(name string, dir *Dir) ([]string, error) {
	parent := o.current
	names, err := o.mirrorOp.List(name, dir)
	if o.isLive && o.current != parent && errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// Visit implements Visitor.
func (o updateOp) Visit(n *Node) (into bool, err error) {
	if err := o.Do("visit", func() error { return nil }); err != nil {
		return false, err
	}
	if into, err = o.mirrorOp.Visit(n); o.isLive {
		err = ignoreConcurrentChange(err)
	}
	return into, err
}

// ignoreConcurrentChange returns nil for the errors that a client can cause by removing, replacing,
// truncating or leasing an entry, or by changing its attributes. Finish reports any other cause.
func ignoreConcurrentChange(err error) error {
	caused := []error{fs.ErrNotExist, unix.ENOTDIR, unix.ELOOP, unix.EINVAL, unix.ENXIO, unix.EWOULDBLOCK, unix.ERANGE, unix.ENODATA}
	if slices.ContainsFunc(caused, func(target error) bool { return errors.Is(err, target) }) {
		return nil
	}
	return err
}

// checkClock returns the time. It forgets all versions if the clock has stepped back.
func (u *Updater) checkClock() time.Time {
	now, steps := u.clock()
	if steps < u.maxSteps-maxClockStep {
		clear(u.versions)
		u.maxSteps = steps
	}
	u.maxSteps = max(u.maxSteps, steps)
	return now
}

// isCopyOf reports whether the regular file copied has the contents and attributes of source.
func (u *Updater) isCopyOf(copied, source *unix.Stat_t) bool {
	u.checkClock()
	version, isKnown := u.versions[copied.Ino]
	return isKnown && version == u.versionOf(source)
}

// copyFile copies a regular file to a new one, and records the version that it had before the first
// read. Any change during the copy therefore makes the next pass repeat it.
func (u *Updater) copyFile(ctx context.Context, n *Node, to *Dir) (err error) {
	now := u.checkClock()
	in, st, err := openRegularFile(n.Dir, n.Name)
	if err != nil {
		return err
	}
	defer in.Close()
	// A write sets the change time first, and may then stall for any time before it changes the data.
	// This seek waits for it on the file systems whose reads do not.
	if _, err := unix.Seek(int(in.Fd()), 0, unix.SEEK_DATA); err != nil && !errors.Is(err, unix.ENXIO) {
		return fmt.Errorf("seek data: %w", err)
	}
	out, err := OpenFile(to.fd, n.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	var copied unix.Stat_t
	if err = unix.Fstat(int(out.Fd()), &copied); err == nil {
		delete(u.versions, copied.Ino) // A removed copy may have had this inode.
		err = copyOpenFile(ctx, out, in, &st, false)
	}
	if err = errors.Join(err, out.Close()); err == nil && now.Sub(time.Unix(st.Ctim.Unix())) > u.margin && len(u.versions) < maxVersions {
		u.versions[copied.Ino] = u.versionOf(&st)
	}
	return err
}

// openRegularFile checks the type before it opens the file for reading, because a client may have
// replaced it with a device, and opening that can have effects.
func openRegularFile(in *Dir, name string) (file *os.File, st unix.Stat_t, err error) {
	fd, err := openat(in.fd, name, unix.O_PATH, 0)
	if err != nil {
		return nil, st, err
	}
	defer unix.Close(fd)
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, st, fmt.Errorf("stat: %w", err)
	}
	if !IsFile(&st) {
		return nil, st, fmt.Errorf("is no longer a regular file: %w", fs.ErrNotExist)
	}
	file, err = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_RDONLY|unix.O_NONBLOCK, 0)
	return file, st, err
}
