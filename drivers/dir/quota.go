package dir

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// project is the ID by which ext4 and xfs account for and limit the usage of a set of files. A
// replica's data and staging directories have its project, and new files inherit it. All other
// files have project 0, which has no limit.
type project uint32

// quota records whether project quotas work, and which projects are assigned. The marker files
// store the assignments durably.
type quota struct {
	disabledReason string // why the file system does not enforce sizes; "" if it does
	mu             sync.Mutex
	owners         map[project]cairn.ReplicaID
}

func (q *quota) isEnabled() bool { return q.disabledReason == "" }

// unlimited is the quota value that means no limit.
const unlimited = 0

// probeQuota tests in dir whether the kernel rejects a write beyond a quota. It returns why quotas
// do not work, or "". The mount options are not conclusive, because a process with CAP_SYS_RESOURCE
// may exceed the quotas of ext4.
func (o *op) probeQuota(dir string) (why string) {
	probe, why := o.checkQuotaSupport()
	if why != "" {
		return why
	}
	const limit = 64 << 10
	limited := filepath.Join(dir, "limited")
	err := errors.Join(os.Mkdir(limited, 0o700), setQuotaProject(unix.AT_FDCWD, limited, probe), o.setQuota(probe, limit))
	if err == nil {
		err = os.WriteFile(filepath.Join(limited, "large"), make([]byte, 2*limit), 0o600)
		switch {
		case isDiskFull(err):
			err = nil
		case err == nil:
			err = errors.New("a write beyond the quota succeeded; drop CAP_SYS_RESOURCE, and mount with quota enforcement")
		}
	}
	if err := errors.Join(err, o.setQuota(probe, unlimited)); err != nil {
		return fmt.Sprintf("project quotas do not limit this process (%v)", err)
	}
	return ""
}

// checkQuotaSupport returns an unused quota project ID, or the reason why quotas cannot be set. It
// writes nothing.
func (o *op) checkQuotaSupport() (unused project, why string) {
	if outer, err := getQuotaProject(unix.AT_FDCWD, o.path); err != nil {
		return 0, fmt.Sprintf("the file system has no project IDs (%v)", err)
	} else if outer != 0 {
		return 0, fmt.Sprintf("the pool directory itself belongs to project %d", outer)
	}
	unused, err := o.findUnusedQuotaProject(".probe")
	if errors.Is(err, unix.EPERM) {
		return 0, "this process may not set quotas: it needs CAP_SYS_ADMIN"
	} else if err != nil {
		return 0, fmt.Sprintf("the file system is not mounted with prjquota (%v)", err)
	}
	return unused, ""
}

// reconcileQuotas loads the assigned projects, and repairs the projects and limits that a crash or
// a period without quotas has left wrong. It skips unreadable replicas, whose errors are reported
// when they are accessed.
func (o *op) reconcileQuotas() error {
	if !o.quota.isEnabled() {
		return nil
	}
	ids, err := pooldir.Candidates(o.path, o.poolID)
	if err != nil {
		return err
	}
	o.quota.owners = make(map[project]cairn.ReplicaID)
	var ready []replicaState
	for _, id := range ids {
		f, err := (&op{Pool: o.Pool, ctx: o.ctx, id: id}).findReplica()
		if err != nil {
			continue
		}
		o.quota.owners[f.Project] = id
		if f.isReady() {
			ready = append(ready, f)
		}
	}
	for _, f := range ready {
		if err := (&op{Pool: o.Pool, ctx: o.ctx, id: f.ID}).applyReplicaQuota(f.marker); isDiskFull(err) {
			o.log.Warn("pool is too full to set a quota; free some space and restart the server", "replica", f.ID, "error", err)
		} else if err != nil {
			return fmt.Errorf("replica %s: project: %w", f.ID, err)
		}
	}
	return nil
}

// applyReplicaQuota assigns a quota project to a ready replica if it has none, and sets its limit.
func (o *op) applyReplicaQuota(m marker) error {
	if m.Volume {
		return nil
	}
	home := o.replicaDir(o.id)
	if m.Project == 0 {
		if err := o.assignQuotaProject(&m); err != nil {
			return err
		}
		if err := o.writeMarker(home, m); err != nil {
			return err
		}
	}
	for _, sub := range []string{"staging", "data"} {
		// setTreeQuotaProject changes the root of a tree last, so the root's project shows whether
		// the whole tree was changed.
		root := filepath.Join(home, sub)
		if current, err := getQuotaProject(unix.AT_FDCWD, root); err != nil {
			return err
		} else if current != m.Project {
			o.log.Info("assigning files to the quota project of their replica", "replica", o.id, "directory", root, "project", m.Project)
			if err := o.setTreeQuotaProject(root, 0, m.Project); err != nil {
				return err
			}
		}
	}
	if current, err := o.getQuota(m.Project); err != nil || current.Hardlimit == quotaBlocks(m.Size) {
		return err
	}
	return o.setQuotaLimit(m.Project, m.Size)
}

// assignQuotaProject chooses a quota project ID for a replica that has none, if quotas are enabled.
// The ID stays reserved until the replica is removed. The reservation is only in memory until the
// marker file is written.
func (o *op) assignQuotaProject(m *marker) (err error) {
	// A volume needs no quota project. Its disk image limits its size, and file system overhead
	// must not count against the user.
	if !o.quota.isEnabled() || m.Project != 0 || m.Volume {
		return nil
	}
	o.quota.mu.Lock()
	defer o.quota.mu.Unlock()
	if m.Project, err = o.findUnusedQuotaProject(o.id); err == nil {
		o.quota.owners[m.Project] = o.id
	}
	return err
}

// releaseQuotaProject makes a quota project ID available again after its replica and marker file
// have been removed.
func (q *quota) releaseQuotaProject(p project) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.owners, p)
}

// findUnusedQuotaProject returns a quota project ID that no replica of this pool and no file on the
// file system uses. The ID is large, because administrators choose small ones. It is derived from
// the pool's path, so that two pools on one file system do not choose the same ID concurrently.
func (p *Pool) findUnusedQuotaProject(id cairn.ReplicaID) (project, error) {
	const tries = 100
	for n := range tries {
		h := fnv.New32a()
		fmt.Fprintf(h, "%s %s %d", p.path, id, n)
		chosen := project(1<<30 | h.Sum32()>>2)
		if owner, taken := p.quota.owners[chosen]; taken && owner != id {
			continue
		}
		if current, err := p.getQuota(chosen); err != nil {
			return 0, err
		} else if current.Inodes == 0 {
			return chosen, nil
		}
	}
	return 0, fmt.Errorf("no free project ID in %d tries: %w", tries, cairn.ErrExists)
}

// setQuotaLimit sets the limit of a project in bytes, if quotas are enabled. Existing usage above
// the limit remains but cannot grow.
func (o *op) setQuotaLimit(p project, size int64) error {
	if p == 0 || !o.quota.isEnabled() {
		return nil
	}
	return o.runModifyingStep("set limit", func() error { return o.setQuota(p, size) })
}

// clearQuotaProjectOfUserData removes the replica's quota project from files that Cairn no longer
// manages. This is needed after an aborted adoption and after a committed release. Files of other
// quota projects are not changed.
func (o *op) clearQuotaProjectOfUserData(m marker) error {
	name := m.Adopted
	if m.State == stateReleasing {
		name = m.Released
	}
	if m.Project == 0 || m.State == stateReady {
		return nil
	}
	return o.setTreeQuotaProject(filepath.Join(o.path, name), m.Project, 0)
}

// setTreeQuotaProject sets the quota project of all files and directories in a tree, the root last.
// When it clears the project (to == 0), it changes only entries whose project equals the from
// parameter. It skips symbolic links and special files, which hold no blocks and cannot be opened.
func (o *op) setTreeQuotaProject(root string, from, to project) error {
	visit := func(at int, name string) error {
		current, err := getQuotaProject(at, name)
		if err != nil || current == to || to == 0 && current != from {
			return err
		}
		return o.runModifyingStep("set project", func() error { return setQuotaProject(at, name, to) })
	}
	top, err := o.openTree(root)
	if to == 0 && errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer top.Release()
	err = tree.Walk(o.ctx, top, tree.Each(func(n *tree.Node) error {
		switch {
		case n.Stat.Dev != o.device:
			return fmt.Errorf("%s: another file system is mounted there: %w", n.Name, cairn.ErrInUse)
		case !tree.IsDir(&n.Stat) && !tree.IsFile(&n.Stat):
			return nil
		}
		// The file's owner may have removed it in the meantime.
		if err := visit(n.Dir.FD(), n.Name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}))
	if err != nil {
		return err
	}
	return visit(top.FD(), ".")
}

// checkNoQuotaProject rejects a directory that already has a quota project of its own. A file
// system that cannot report projects has none.
func (o *op) checkNoQuotaProject(path string) error {
	outer, err := getQuotaProject(unix.AT_FDCWD, o.path)
	if err != nil {
		return nil
	}
	p, err := getQuotaProject(unix.AT_FDCWD, path)
	if err == nil && p != outer {
		err = fmt.Errorf("%s belongs to project %d, which is not Cairn's: %w", path, p, cairn.ErrPrecondition)
	}
	return err
}

// The following definitions come from linux/fs.h, linux/quota.h and linux/dqblk_xfs.h, because
// golang.org/x/sys has only the system call numbers. Q_GETQUOTA and Q_SETQUOTA work on both xfs and
// ext4.
const (
	fsGetXattr  = 0x801c581f // FS_IOC_FSGETXATTR
	fsSetXattr  = 0x401c5820 // FS_IOC_FSSETXATTR
	projInherit = 0x200      // FS_XFLAG_PROJINHERIT

	prjQuota  = 2
	qGetQuota = 0x800007
	qSetQuota = 0x800008
	qifLimits = 1    // QIF_BLIMITS
	qifBlock  = 1024 // QIF_DQBLKSIZE: the unit of limits
)

// fsxattr mirrors the kernel's struct fsxattr.
type fsxattr struct {
	Flags, ExtSize, Extents uint32
	Project                 project
	CowExtSize              uint32
	_                       [8]byte
}

// dqblk mirrors the kernel's struct if_dqblk. Limits are in units of 1 KiB, and usage is in bytes.
type dqblk struct {
	Hardlimit, Softlimit, Space            uint64
	InodeHardlimit, InodeSoftlimit, Inodes uint64
	Time, InodeTime                        uint64
	Valid                                  uint32
}

func quotaBlocks(size int64) uint64 { return (uint64(size) + qifBlock - 1) / qifBlock }

// getQuota returns the usage and limits of a quota project. They are 0 for an unused project.
func (p *Pool) getQuota(id project) (dqblk, error) {
	var q dqblk
	err := p.quotactl("get quota", qGetQuota, id, &q)
	if errors.Is(err, unix.ENOENT) { // xfs returns ENOENT for a project that it has no record of.
		return dqblk{}, nil
	}
	return q, err
}

func (p *Pool) setQuota(id project, size int64) error {
	q := dqblk{Hardlimit: quotaBlocks(size), Softlimit: quotaBlocks(size), Valid: qifLimits}
	return p.quotactl("set quota", qSetQuota, id, &q)
}

func (p *Pool) quotactl(what string, cmd uintptr, id project, q *dqblk) error {
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, p.dir.Fd(), cmd<<8|prjQuota, uintptr(id), uintptr(unsafe.Pointer(q)), 0, 0)
	if errno != 0 {
		return fmt.Errorf("%s of project %d: %w", what, id, errno)
	}
	return nil
}

// getQuotaProject returns the project of the named file or directory, relative to the directory
// descriptor at.
func getQuotaProject(at int, name string) (project, error) {
	x, err := withFsxattr(at, name, func(*fsxattr) bool { return false })
	return x.Project, err
}

// setQuotaProject assigns a file or directory to a project. A directory passes a non-zero project
// on to new entries.
func setQuotaProject(at int, name string, p project) error {
	_, err := withFsxattr(at, name, func(x *fsxattr) bool { x.Project = p; return true })
	return err
}

// withFsxattr reads the attributes of a file or directory, and writes them back if change returns
// true.
func withFsxattr(at int, name string, change func(*fsxattr) bool) (x fsxattr, err error) {
	f, err := tree.OpenFile(at, name, os.O_RDONLY, 0)
	if err != nil {
		return x, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return x, err
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fsGetXattr, uintptr(unsafe.Pointer(&x))); errno != 0 {
		return x, &fs.PathError{Op: "get project", Path: name, Err: errno}
	}
	if !change(&x) {
		return x, nil
	}
	x.Flags &^= projInherit
	if info.IsDir() && x.Project != 0 {
		x.Flags |= projInherit
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fsSetXattr, uintptr(unsafe.Pointer(&x))); errno != 0 {
		return x, &fs.PathError{Op: "set project", Path: name, Err: errno}
	}
	return x, nil
}
