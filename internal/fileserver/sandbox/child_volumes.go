package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/record"
)

const (
	// devicesDir has the devices of the shares on volumes. Ganesha puts a file system's UUID into its
	// handles if it finds the device below /dev, and otherwise the device number, which a failover
	// changes.
	devicesDir = "/dev/volumes"
	// recordsFile is the copy of Ganesha's client records on a share's volume.
	recordsFile     = "clients"
	recordsInterval = 500 * time.Millisecond
)

func exposeDevice(point string, device uint64) error {
	return unix.Mknod(filepath.Join(devicesDir, filepath.Base(point)), unix.S_IFBLK|0o400, int(device))
}

func hideDevice(point string) error {
	if err := os.Remove(filepath.Join(devicesDir, filepath.Base(point))); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// recordsCopier keeps a copy of Ganesha's client records on one volume, from which the server's
// next node starts. Ganesha cannot store them there itself, because it outlives each of its shares.
type recordsCopier struct {
	dir  *os.File // a detached mount of the share's directory for records
	stop func()
}

func (r *recordsCopier) path() string {
	return fmt.Sprintf("/proc/self/fd/%d/%s", r.dir.Fd(), recordsFile)
}

// startRecordsCopier copies the records until stop is called. If Ganesha has not started yet, it
// first replaces them with the volume's copy.
func (c *child) startRecordsCopier(dir *os.File, isFirstExport bool) (*recordsCopier, error) {
	fd, err := unix.FcntlInt(dir.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	r, local := &recordsCopier{dir: os.NewFile(uintptr(fd), recordsFile)}, filepath.Join(stateDir, "ganesha/recovery")
	copied, err := record.ReadFile(r.path())
	if err == nil && isFirstExport && len(copied) > 0 {
		err = restoreRecords(local, string(copied))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("client records: %w", err), r.dir.Close())
	}
	done := make(chan struct{})
	r.stop = sync.OnceFunc(func() { close(done) })
	go func() {
		defer r.dir.Close()
		tick := time.NewTicker(recordsInterval)
		defer tick.Stop()
		for hasFailed := false; ; {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			now, err := listRecords(local)
			if err == nil && now != string(copied) {
				if err = record.WriteFile(r.path(), []byte(now), 0o600); err == nil {
					copied = []byte(now)
				}
			}
			if err != nil && !hasFailed {
				c.logger.Warn("cannot copy the NFS client records to a share; clients may lose their locks in a failover", "error", err)
			}
			hasFailed = err != nil
		}
	}()
	return r, nil
}

// listRecords returns a line for each directory below dir. A record is a directory whose name has
// only printable characters.
func listRecords(dir string) (string, error) {
	var paths []string
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, _ fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) { // The client has just left.
			return nil
		}
		paths = append(paths, path+"\n")
		return err
	})
	return strings.Join(paths, ""), err
}

func restoreRecords(dir, list string) error {
	paths := slices.DeleteFunc(strings.Split(list, "\n"), func(path string) bool { return !filepath.IsLocal(path) })
	err := os.RemoveAll(dir)
	for _, path := range paths {
		err = errors.Join(err, os.MkdirAll(filepath.Join(dir, path), 0o700))
	}
	return err
}
