package disk

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func mountTestDisk(t *testing.T) (d *Disk, backing, at string) {
	t.Helper()
	return mountTestDiskWith(t, Mount)
}

func mountTestDiskWith(t *testing.T, mountFunc func(backing, at string) (*Disk, error)) (d *Disk, backing, at string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: run as root")
	}
	backing, at = t.TempDir(), t.TempDir()
	d, err := mountFunc(backing, at)
	if err != nil {
		t.Skipf("no FUSE here: %v", err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return d, backing, at
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A server that inherited the descriptor would hang on its disk once this process is killed.
func TestChildInheritsNoFUSEDescriptor(t *testing.T) {
	mountTestDisk(t)
	if open, err := exec.CommandContext(t.Context(), "ls", "-l", "/proc/self/fd").Output(); err != nil || bytes.Contains(open, []byte("/dev/fuse")) {
		t.Errorf("the child has these descriptors: %s%v", open, err)
	}
}

func TestDropUnsyncedRevertsWrites(t *testing.T) {
	for _, c := range []struct {
		name  string
		torn  bool
		after func(f *os.File) error
		want  []byte
	}{
		{"synced", false, func(f *os.File) error { return writePattern(f, 0, 'b', 4096, true) }, repeatByte('b', 4096)},
		{"overwritten", false, func(f *os.File) error { return writePattern(f, 0, 'b', 4096, false) }, repeatByte('a', 4096)},
		{"twice", false, func(f *os.File) error {
			return errors.Join(writePattern(f, 0, 'b', 2048, false), writePattern(f, 1024, 'c', 2048, false))
		}, repeatByte('a', 4096)},
		{"appended", false, func(f *os.File) error { return writePattern(f, 4096, 'b', 4096, false) }, repeatByte('a', 4096)},
		{"torn", true, func(f *os.File) error { return writePattern(f, 0, 'b', 4096, false) }, append(repeatByte('b', 2048), repeatByte('a', 2048)...)},
		{"torn at the end", true, func(f *os.File) error { return writePattern(f, 4096, 'b', 4096, false) }, append(repeatByte('a', 4096), repeatByte('b', 2048)...)},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, backing, dir := mountTestDisk(t)
			path := filepath.Join(dir, "file")
			f, err := os.Create(path)
			must(t, err)
			must(t, writePattern(f, 0, 'a', 4096, true))
			must(t, c.after(f))
			must(t, f.Close())
			_, err = d.DropUnsynced(c.torn)
			must(t, err)
			// Bypass the mount, whose pages the kernel still caches.
			got, err := os.ReadFile(filepath.Join(backing, "file"))
			must(t, err)
			if !bytes.Equal(got, c.want) {
				t.Errorf("%d bytes that begin with %.1q and end with %.1q, want %d", len(got), got, got[max(0, len(got)-1):], len(c.want))
			}
		})
	}
}

func repeatByte(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

func writePattern(f *os.File, at int64, b byte, n int, sync bool) error {
	if _, err := f.WriteAt(repeatByte(b, n), at); err != nil || !sync {
		return err
	}
	return f.Sync()
}

// TestFaultsAffectOnlyModifications checks that each fault affects every kind of modification,
// spares reads, and ends when the disk is healed.
func TestFaultsAffectOnlyModifications(t *testing.T) {
	d, _, dir := mountTestDisk(t)
	path := filepath.Join(dir, "file")
	must(t, os.WriteFile(path, []byte("before"), 0o600))
	for _, change := range []struct {
		name string
		do   func() error
	}{
		{"write", func() error { return os.WriteFile(path, []byte("before"), 0o600) }},
		{"create", func() error { return os.WriteFile(filepath.Join(dir, "new"), nil, 0o600) }},
		{"rename", func() error { return os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, "moved")) }},
		{"make directory", func() error { return os.Mkdir(filepath.Join(dir, "d"), 0o700) }},
		{"remove", func() error { return os.RemoveAll(filepath.Join(dir, "d")) }},
		{"sync directory", func() error {
			f, err := os.Open(dir)
			if err != nil {
				return err
			}
			return errors.Join(f.Sync(), f.Close())
		}},
		{"truncate", func() error { return os.Truncate(path, 6) }},
		{"change mode", func() error { return os.Chmod(path, 0o640) }},
		{"change owner", func() error { return os.Chown(path, 1, 1) }},
		{"change times", func() error { return os.Chtimes(path, time.Unix(1, 0), time.Unix(2, 0)) }},
		{"symbolic link", func() error { return os.Symlink("file", filepath.Join(dir, "symbolic")) }},
		{"hard link", func() error { return os.Link(path, filepath.Join(dir, "hard")) }},
		{"make pipe", func() error { return unix.Mknod(filepath.Join(dir, "pipe"), unix.S_IFIFO|0o600, 0) }},
		{"set attribute", func() error { return unix.Lsetxattr(path, "user.a", []byte("b"), 0) }},
		{"remove attribute", func() error { return unix.Lremovexattr(path, "user.a") }},
		{"exchange", func() error { return renameExchange(filepath.Join(dir, "symbolic"), filepath.Join(dir, "hard")) }},
		{"allocate", func() error {
			return withWritableFD(path, func(fd int) error { return unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, 8192) })
		}},
		{"write in place", func() error {
			return withWritableFD(filepath.Join(dir, "moved"), func(fd int) error { return discardCount(unix.Pwrite(fd, []byte("before"), 0)) })
		}},
		{"copy within the kernel", func() error { return copyRange(path, filepath.Join(dir, "moved")) }},
	} {
		d.Set(Fault{Err: syscall.EIO})
		if err := change.do(); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s on a failing disk: got error %v, want the injected one", change.name, err)
		}
		d.Set(Fault{Hang: true})
		done := make(chan error, 1)
		go func() { done <- change.do() }()
		select {
		case err := <-done:
			t.Errorf("%s on a hanging disk returned %v, want it to block", change.name, err)
		case <-time.After(20 * time.Millisecond):
		}
		if got, err := os.ReadFile(path); err != nil || change.name != "write" && string(got) != "before" {
			t.Errorf("a read while %s hangs: %q (%v)", change.name, got, err)
		}
		d.Set(Fault{})
		if err := <-done; err != nil {
			t.Errorf("%s after the disk was healed: %v", change.name, err)
		}
	}
	if pieces := (&handle{disk: d}); true {
		d.Set(Fault{Err: syscall.EIO})
		if _, errno := pieces.Writev(t.Context(), [][]byte{{1}, {2}}, 0); errno != syscall.EIO {
			t.Errorf("Writev() on a failing disk = %v, want the injected error", errno)
		}
	}
	d.Set(Fault{Delay: 30 * time.Millisecond})
	began := time.Now()
	must(t, os.WriteFile(path, []byte("slow"), 0o600))
	if took := time.Since(began); took < 30*time.Millisecond {
		t.Errorf("a write to a slow disk took %s", took)
	}
}

func renameExchange(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}

// withWritableFD calls do with a writable descriptor of the file. It avoids O_TRUNC, which would be
// a modification itself.
func withWritableFD(path string, do func(fd int) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(do(int(f.Fd())), f.Close())
}

func discardCount(_ int, err error) error { return err }

// copyRange copies data with copy_file_range, as Go does where possible.
func copyRange(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	return withWritableFD(to, func(fd int) error { return discardCount(unix.CopyFileRange(int(in.Fd()), nil, fd, nil, 6, 0)) })
}

// TestSupportsDirPoolOperations checks that the operations of a dir pool behave as on the backing
// file system, and that the operations documented as unsupported fail.
func TestSupportsDirPoolOperations(t *testing.T) {
	d, backing, dir := mountTestDiskWith(t, MountLasting)
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	must(t, os.WriteFile(a, []byte("a"), 0o600))
	must(t, os.WriteFile(b, []byte("b"), 0o600))
	must(t, renameExchange(a, b))
	if err := unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_NOREPLACE); !errors.Is(err, fs.ErrExist) {
		t.Errorf("rename with RENAME_NOREPLACE: got error %v, want EEXIST", err)
	}
	if got, err := os.ReadFile(filepath.Join(backing, "a")); err != nil || string(got) != "b" {
		t.Errorf("after the exchange: %q (%v)", got, err)
	}
	must(t, os.Link(a, filepath.Join(dir, "hard")))
	var one, other, space unix.Stat_t
	must(t, unix.Stat(a, &one))
	must(t, unix.Stat(filepath.Join(dir, "hard"), &other))
	must(t, unix.Stat(filepath.Join(backing, "a"), &space))
	if one.Ino != other.Ino || one.Nlink != 2 || one.Ino != space.Ino || one.Ctim != space.Ctim {
		t.Errorf("hard link = %+v, original = %+v, backing file = %+v", other, one, space)
	}
	var at, below unix.Statfs_t
	must(t, unix.Statfs(dir, &at))
	must(t, unix.Statfs(backing, &below))
	if at.Blocks*uint64(at.Frsize) != below.Blocks*uint64(below.Frsize) {
		t.Errorf("disk size = %d blocks, want %d", at.Blocks, below.Blocks)
	}
	must(t, withWritableFD(b, func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) }))
	in, err := os.Open(a)
	must(t, err)
	defer in.Close()
	if err := withWritableFD(b, func(fd int) error { return unix.IoctlFileClone(fd, int(in.Fd())) }); err == nil {
		t.Error("FICLONE succeeded, but is documented as unsupported")
	}
	if _, err := d.DropUnsynced(false); err == nil {
		t.Error("DropUnsynced() succeeded on a disk from MountLasting, want an error")
	}
}

// TestReplacedFileNeverDisappears checks that stat and open always find a file that is continuously
// replaced by rename.
func TestReplacedFileNeverDisappears(t *testing.T) {
	_, _, dir := mountTestDiskWith(t, MountLasting)
	name, other := filepath.Join(dir, "name"), filepath.Join(dir, "other")
	must(t, os.WriteFile(name, []byte("content"), 0o600))
	stop, done := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			select {
			case <-stop:
				close(done)
				return
			default:
			}
			if err := errors.Join(os.WriteFile(other, []byte("content"), 0o600), os.Rename(other, name)); err != nil {
				done <- err
				return
			}
		}
	}()
	for attempt := range 500 {
		if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
			t.Errorf("stat %d: %v", attempt, err)
		}
		if got, err := os.ReadFile(name); errors.Is(err, fs.ErrNotExist) || err == nil && string(got) != "content" {
			t.Errorf("read %d: %q (%v)", attempt, got, err)
		}
		if t.Failed() {
			break
		}
	}
	close(stop)
	// Wait for the writer: this process cannot exit while a thread waits for its own FUSE response.
	must(t, <-done)
}
