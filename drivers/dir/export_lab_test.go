//go:build lab

package dir

import (
	"os"

	"golang.org/x/sys/unix"
)

// QuotaProjectOf returns the quota project of a file or directory, and whether new entries inherit
// it.
func QuotaProjectOf(path string) (id uint32, inherited bool, err error) {
	return QuotaProjectAt(unix.AT_FDCWD, path)
}

// QuotaProjectAt is like QuotaProjectOf for a name in an open directory.
func QuotaProjectAt(at int, name string) (id uint32, inherited bool, err error) {
	x, err := withFsxattr(at, name, func(*fsxattr) bool { return false })
	return uint32(x.Project), x.Flags&projInherit != 0, err
}

// QuotaLimit returns the limit in bytes of a project on the file system that contains dir.
func QuotaLimit(dir string, id uint32) (int64, error) {
	f, err := os.Open(dir)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	q, err := (&Pool{dir: f}).getQuota(project(id))
	return int64(q.Hardlimit) * qifBlock, err
}
