package tree

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// updateFixture has a source that a simulated client changes, and its copy.
type updateFixture struct {
	*testing.T
	*Updater
	source, copy, outside string
	from, to              *Dir
	random                *rand.Rand
	steps                 time.Duration // of the clock
	copies                int
	duringPass            func()
}

func newUpdateFixture(t *testing.T) *updateFixture {
	f := &updateFixture{T: t, source: t.TempDir(), copy: t.TempDir(), outside: t.TempDir(), duringPass: func() {}}
	f.Updater = NewUpdater(func(step string, change func() error) error {
		if f.duringPass(); step == "copy file" {
			f.copies++
		}
		return change()
	})
	// The kernel stamps files with this clock, so it needs no margin, and the tests need not wait.
	f.margin, f.clock = 0, func() (time.Time, time.Duration) { return readCoarseClock(), f.steps }
	var fromErr, toErr error
	f.from, fromErr = Open(unix.AT_FDCWD, f.source)
	f.to, toErr = Open(unix.AT_FDCWD, f.copy)
	f.must(errors.Join(fromErr, toErr, os.WriteFile(f.outside+"/secret", []byte("secret"), 0o600)))
	t.Cleanup(func() { f.from.Release(); f.to.Release() })
	return f
}

func (f *updateFixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func readCoarseClock() time.Time {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now) // Linux always has this clock.
	return time.Unix(now.Unix())
}

// hookedContext lets the client act while a file is being read.
type hookedContext struct {
	context.Context
	hook func()
}

func (c hookedContext) Err() error {
	c.hook()
	return c.Context.Err()
}

// prepare runs a pass in a later tick of the clock than all earlier changes.
func (f *updateFixture) prepare() {
	f.Helper()
	for start := time.Now(); !readCoarseClock().After(start); {
		runtime.Gosched()
	}
	_, err := f.Prepare(hookedContext{f.Context(), f.duringPass}, f.from, f.to)
	f.must(err)
}

// finish runs the last pass, compares the trees, and returns how many files it has copied.
func (f *updateFixture) finish() int {
	f.Helper()
	f.duringPass, f.copies = func() {}, 0
	f.must(f.Finish(f.Context(), f.from, f.to))
	if got, want := f.describe(f.copy), f.describe(f.source); got != want {
		f.Fatalf("the copy is\n%s\nand the source is\n%s", got, want)
	}
	return f.copies
}

func (f *updateFixture) list(root string) (paths []string) {
	f.must(filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		paths = append(paths, path)
		return err
	}))
	return paths
}

// describe returns all that a copy must preserve, without using the code under test.
func (f *updateFixture) describe(root string) string {
	var b strings.Builder
	firstNames, buffer := make(map[uint64]string), make([]byte, 4096)
	for _, path := range f.list(root) {
		var st unix.Stat_t
		f.must(unix.Lstat(path, &st))
		name := "." + path[len(root):]
		if firstNames[st.Ino] == "" {
			firstNames[st.Ino] = name
		}
		target, _ := os.Readlink(path)
		fmt.Fprintf(&b, "%s is %s: %o %d:%d links %d at %v %s", name, firstNames[st.Ino], st.Mode, st.Uid, st.Gid, st.Nlink, st.Mtim, target)
		if IsFile(&st) {
			data, err := os.ReadFile(path)
			f.must(err)
			fmt.Fprintf(&b, " size %d sum %x sparse %t secret %t", st.Size, crc32.ChecksumIEEE(data), st.Size > st.Blocks*512+64<<10, string(data) == "secret")
		}
		for _, attribute := range []string{"user.stream", "system.posix_acl_access", "system.posix_acl_default"} {
			if size, err := unix.Lgetxattr(path, attribute, buffer); err == nil {
				fmt.Fprintf(&b, " %s=%x", attribute, buffer[:size])
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// encodeACL returns an access list that lets a further user read.
func encodeACL(user uint32) []byte {
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range [][2]uint32{{7<<16 | 0x01}, {4<<16 | 0x02, user}, {0x04}, {4<<16 | 0x10}, {0x20}} {
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, entry[0]), entry[1])
	}
	return acl
}

// rewrite changes a file in place, and restores its modification time.
func rewrite(path string, data []byte, offset int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	var st unix.Stat_t
	statErr := unix.Fstat(int(file.Fd()), &st)
	_, err = file.WriteAt(data, offset)
	return errors.Join(statErr, err, SetTimes(int(file.Fd()), st.Atim, st.Mtim), file.Close())
}

// change tries one random change. Many are invalid for their entry, and fail.
func (f *updateFixture) change() {
	r, paths := f.random, f.list(f.source)
	path, parent := paths[r.IntN(len(paths))], paths[r.IntN(len(paths))]
	if st, err := os.Lstat(parent); err != nil || !st.IsDir() {
		parent = filepath.Dir(parent)
	}
	other, data := filepath.Join(parent, string(rune('a'+r.IntN(6)))), fmt.Appendf(nil, "%08x", r.Uint32())
	var st unix.Stat_t
	f.must(unix.Lstat(path, &st))
	isTop, isLink := path == f.source, st.Mode&unix.S_IFMT == unix.S_IFLNK
	switch n := r.IntN(22); {
	case n < 3:
		if unix.Mknod(other, unix.S_IFREG|0o600, 0) == nil {
			// Files of equal size and time differ only in their contents.
			f.must(errors.Join(os.WriteFile(other, data, 0), os.Chtimes(other, time.Time{}, time.Unix(1, 0))))
		}
	case n < 5:
		_ = os.Mkdir(other, 0o700)
	case n == 5:
		_ = unix.Mknod(other, []uint32{unix.S_IFIFO, unix.S_IFSOCK}[r.IntN(2)]|0o600, 0)
	case n < 8:
		_ = os.Link(path, other)
	case n == 8:
		_ = unix.Rename(path, other)
	case n < 11:
		_ = unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, paths[r.IntN(len(paths))], unix.RENAME_EXCHANGE)
	case n == 11 && !isTop:
		f.must(os.RemoveAll(path))
	case n == 12 && !isTop:
		f.must(errors.Join(os.RemoveAll(path), os.Symlink(f.outside+[]string{"", "/secret"}[r.IntN(2)], path)))
	case n == 13:
		_ = os.Lchown(path, r.IntN(3), r.IntN(3))
	case isLink:
	case n == 14:
		f.must(unix.Chmod(path, 0o700|r.Uint32N(0o10000)))
	case n == 15:
		_ = unix.Setxattr(path, "user.stream", data[:r.IntN(3)], 0)
	case n == 16:
		_ = unix.Setxattr(path, []string{"system.posix_acl_access", "system.posix_acl_default"}[r.IntN(2)], encodeACL(r.Uint32N(3)), 0)
	case n == 17:
		_ = unix.Removexattr(path, []string{"user.stream", "system.posix_acl_access", "system.posix_acl_default"}[r.IntN(3)])
	case !IsFile(&st):
	case n == 18:
		f.must(os.Truncate(path, r.Int64N(2)<<18))
	default:
		f.must(rewrite(path, data, int64(n/21)<<17))
	}
}

// A client changes the tree at random before, during and between the passes.
func TestUpdaterFollowsRandomChanges(t *testing.T) {
	seed := testseed.Get(t)
	t.Logf("CAIRN_SEED=%d", seed)
	for round := range uint64(12) {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			f := newUpdateFixture(t)
			f.random = rand.New(rand.NewPCG(seed, round))
			for range 150 {
				f.change()
			}
			for range 4 {
				for range f.random.IntN(3) {
					rate := 2 + f.random.IntN(30)
					f.duringPass = func() {
						if f.random.IntN(rate) == 0 {
							f.change()
						}
					}
					if f.prepare(); strings.Contains(f.describe(f.copy), "secret true") {
						t.Fatal("a pass has followed a link")
					}
				}
				for range f.random.IntN(20) {
					f.change()
				}
				f.finish()
			}
		})
	}
}

func TestUpdaterCopiesOnlyWhatMayHaveChanged(t *testing.T) {
	for name, test := range map[string]struct {
		before, after func(*updateFixture)
		copies        int
	}{
		"nothing changes":   {},
		"a file is removed": {after: func(f *updateFixture) { f.must(os.Remove(f.source + "/a/file")) }},
		"a file keeps its size and time": {after: func(f *updateFixture) {
			f.must(rewrite(f.source+"/a/file", []byte("x"), 0))
		}, copies: 1},
		"a file changes while it is read": {before: func(f *updateFixture) {
			f.duringPass = func() {
				if info, err := os.Stat(f.copy + "/a/file"); err == nil && info.Size() == 0 {
					f.must(rewrite(f.source+"/a/file", []byte("x"), 0))
				}
			}
		}, copies: 1},
		"directories are exchanged": {after: func(f *updateFixture) {
			f.must(unix.Renameat2(f.from.fd, "a", f.from.fd, "b", unix.RENAME_EXCHANGE))
		}, copies: 2},
		"the files are too new":    {before: func(f *updateFixture) { f.margin = time.Hour }, copies: 2},
		"the clock steps back":     {after: func(f *updateFixture) { f.steps -= time.Second }, copies: 2},
		"the clock steps forwards": {after: func(f *updateFixture) { f.steps += time.Hour }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUpdateFixture(t)
			for _, dir := range []string{"a", "b"} {
				path := filepath.Join(f.source, dir, "file")
				f.must(errors.Join(f.from.Mkdir(dir), os.WriteFile(path, []byte(dir), 0o600), os.Chtimes(path, time.Time{}, time.Unix(1, 0))))
			}
			if test.before != nil {
				test.before(f)
			}
			if f.prepare(); f.copies == 0 {
				t.Skip("the change times of this file system are not trusted")
			}
			if test.after != nil {
				test.after(f)
			}
			if got := f.finish(); got != test.copies {
				t.Errorf("the last pass has copied %d files, want %d", got, test.copies)
			}
		})
	}
}

func TestUpdaterReportsFullDisk(t *testing.T) {
	f := newUpdateFixture(t)
	f.must(os.WriteFile(f.source+"/file", nil, 0o600))
	f.do = func(step string, change func() error) error {
		if step == "copy file" {
			return unix.ENOSPC
		}
		return change()
	}
	if _, err := f.Prepare(t.Context(), f.from, f.to); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("got %v, want the error before the share is withdrawn", err)
	}
}
