package dir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Free space and inodes that are needed to probe the file system's features. With less, the probe
// could mistake a full disk for a quota or for a missing feature.
const (
	probeBytes  = 1 << 20
	probeInodes = 8
)

// detectFileSystemFeatures determines whether the file system supports reflinks and project quotas.
// If the pool is full, it infers this without writing, because the pool must still open so that an
// operator can delete data.
func (o *op) detectFileSystemFeatures() error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(o.dir.Fd()), &st); err != nil {
		return fmt.Errorf("statfs: %w", err)
	}
	hasSpace := (st.Blocks == 0 || int64(st.Bavail)*st.Frsize >= probeBytes) && (st.Files == 0 || st.Ffree >= probeInodes)
	if hasSpace {
		if err := o.probeFileSystemFeatures(); !isDiskFull(err) {
			return err
		}
	}
	o.log.Warn("pool is full; delete snapshots or shares, or enlarge it", "path", o.path)
	if err := o.removeTree(o.probeDir()); err != nil && !isDiskFull(err) {
		return err
	}
	o.reflink = inferReflinkSupport(filepath.Join(o.path, pooldir.PoolFile))
	var err error
	o.quota.disabledReason, err = o.inferQuotaDisabledReason()
	return err
}

func (o *op) probeDir() string { return filepath.Join(o.workRoot(), ".probe") }

// probeFileSystemFeatures tests each file system feature by using it.
func (o *op) probeFileSystemFeatures() error {
	dir := o.probeDir()
	if err := o.removeTree(dir); err != nil {
		return err
	}
	if err := o.mkdir("make probe", dir); err != nil {
		return err
	}
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	err := o.runModifyingStep("probe", func() error {
		if err := os.WriteFile(a, []byte("cairn"), 0o600); err != nil {
			return err
		}
		if err := os.WriteFile(b, nil, 0o600); err != nil {
			return err
		}
		if err := unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE); err != nil {
			return fmt.Errorf("file system cannot exchange two directories (%w), which a revert needs: %w", err, cairn.ErrNotSupported)
		}
		o.reflink = canReflink(b, a)
		o.quota.disabledReason = o.probeQuota(dir)
		return nil
	})
	if err != nil {
		return err
	}
	return o.removeTree(dir)
}

// canReflink reports whether the file system supports reflinks, by cloning a file.
func canReflink(from, to string) bool {
	in, err := os.Open(from)
	if err != nil {
		return false
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return false
	}
	defer out.Close()
	return unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) == nil
}

// inferReflinkSupport detects reflink support without writing, by trying to clone a non-empty file
// onto itself. A file system with reflinks rejects the overlap (EINVAL). Any other rejects the
// request (EOPNOTSUPP).
func inferReflinkSupport(path string) bool {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	return errors.Is(unix.IoctlFileClone(int(file.Fd()), int(file.Fd())), unix.EINVAL)
}

// inferQuotaDisabledReason returns why quotas are unavailable, or "" if they work, without writing.
// It relies on an earlier probe: a replica has a quota project only if quotas were enforced.
func (o *op) inferQuotaDisabledReason() (why string, err error) {
	if _, why := o.checkQuotaSupport(); why != "" {
		return why, nil
	}
	ids, err := pooldir.Candidates(o.path, o.poolID)
	if err != nil {
		return "", err
	}
	for _, id := range ids {
		if m, err := pooldir.ReadMark[marker](o.replicaDir(id)); err == nil && m.Project != 0 {
			return "", nil
		}
	}
	return "the pool was too full to test them; free some space and restart the server", nil
}
