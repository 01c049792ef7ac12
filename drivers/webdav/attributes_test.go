package webdav

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	fuse "github.com/cairn-storage/cairn/chaos/disk"
)

// encodeACL returns a POSIX ACL in the kernel's format, with entries for the owner, user 4711, the
// group, the mask and others.
func encodeACL(owner, user, group, mask, others uint16) string {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range []struct {
		tag, perm uint16
		id        uint32
	}{{1, owner, ^uint32(0)}, {2, user, 4711}, {4, group, ^uint32(0)}, {16, mask, ^uint32(0)}, {32, others, ^uint32(0)}} {
		b = binary.LittleEndian.AppendUint16(b, e.tag)
		b = binary.LittleEndian.AppendUint16(b, e.perm)
		b = binary.LittleEndian.AppendUint32(b, e.id)
	}
	return string(b)
}

// setAttributes sets the attributes of a file in the share. It changes the owner only when the test
// runs as root.
func (f *fixture) setAttributes(name string, a attributes) {
	f.Helper()
	path := filepath.Join(f.spec.Root, name)
	if os.Geteuid() == 0 {
		f.must(os.Chown(path, int(a.uid), int(a.gid)))
	}
	for name, value := range a.extended {
		if err := unix.Setxattr(path, name, []byte(value), 0); errors.Is(err, unix.ENOTSUP) {
			f.Skipf("%s: the file system of the test has no %s", path, name)
		} else {
			f.must(err)
		}
	}
	f.must(unix.Chmod(path, a.mode))
}

func (f *fixture) getAttributes(name string) attributes {
	f.Helper()
	file, err := os.Open(filepath.Join(f.spec.Root, name))
	f.must(err)
	defer file.Close()
	a, err := readAttributes(file)
	f.must(err)
	a.mode &= 0o7777
	if os.Geteuid() != 0 {
		a.uid, a.gid = 0, 0
	}
	return a
}

// TestReplacedFileKeepsItsAttributes checks that PUT, COPY and MOVE preserve the owner, group,
// mode, ACL and extended attributes of the file that they replace.
func TestReplacedFileKeepsItsAttributes(t *testing.T) {
	private := attributes{mode: 0o700, extended: map[string]string{"user.colour": "red"}}
	shared := attributes{mode: 0o770, extended: map[string]string{"system.posix_acl_access": encodeACL(7, 7, 0, 7, 0)}}
	if os.Geteuid() == 0 {
		private.uid, private.gid, shared.uid, shared.gid = 1234, 1235, 1234, 1235
	}
	for name, c := range map[string]struct{ method, path, to, body string }{
		"PUT":        {"PUT", "/file", "", "new"},
		"COPY":       {"COPY", "/other", "/file", ""},
		"MOVE":       {"MOVE", "/other", "/file", ""},
		"COPY a dir": {"COPY", "/dir", "/file", ""},
		"MOVE a dir": {"MOVE", "/dir", "/file", ""},
	} {
		for what, want := range map[string]attributes{"private": private, "shared": shared} {
			t.Run(name+"/"+what, func(t *testing.T) {
				f := newFixture(t)
				f.writeFile("other", "new")
				f.writeFile("dir/within", "new")
				f.setAttributes("other", attributes{mode: 0o644, extended: map[string]string{"system.posix_acl_access": encodeACL(6, 6, 4, 6, 4)}})
				if strings.HasSuffix(name, "a dir") {
					f.must(os.Mkdir(filepath.Join(f.spec.Root, "file"), 0o755))
				} else {
					f.writeFile("file", "old")
				}
				f.setAttributes("file", want)
				f.mustExport()
				var visible atomic.Int32 // number of files synced with the wrong mode
				f.e.disk.sync = func(file *os.File) error {
					info, err := file.Stat()
					if err == nil && !info.IsDir() && info.Mode().Perm() != os.FileMode(want.mode) {
						visible.Add(1)
					}
					return errors.Join(err, file.Sync())
				}
				f.expectStatus(204, c.method, c.path, c.body, "Destination: "+c.to)
				got := f.getAttributes("file")
				if got.uid != want.uid || got.gid != want.gid || got.mode != want.mode || !maps.Equal(got.extended, want.extended) {
					t.Errorf("attributes = %+v after %s, want %+v", got, c.method, want)
				}
				if visible.Load() > 0 {
					t.Error("a file was synced with the wrong attributes")
				}
			})
		}
	}
}

// TestNewFilesInheritFromParentDirectory checks that new files and directories get the same group
// and ACL as if a local program had created them.
func TestNewFilesInheritFromParentDirectory(t *testing.T) {
	inherited := map[string]string{"system.posix_acl_default": encodeACL(7, 5, 5, 7, 0)}
	for name, parent := range map[string]attributes{
		"nothing":       {mode: 0o755},
		"group":         {mode: 0o2770, gid: 1235},
		"ACL":           {mode: 0o755, extended: inherited},
		"group and ACL": {mode: 0o2755, gid: 1235, extended: inherited},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.must(os.Mkdir(filepath.Join(f.spec.Root, "dir"), 0o755))
			f.must(os.Symlink("../dir/linked", filepath.Join(f.spec.Root, "dir", "link")))
			f.setAttributes("dir", parent)
			f.must(unix.Chmod(f.spec.Staging, 0o2777)) // The staging directory's set-gid bit must have no effect.
			file, err := os.OpenFile(filepath.Join(f.spec.Root, "dir", "want"), os.O_CREATE|os.O_EXCL, 0o666)
			f.must(errors.Join(err, file.Close(), os.Mkdir(filepath.Join(f.spec.Root, "dir", "want-dir"), 0o777)))
			f.mustExport()
			f.expectStatus(201, "PUT", "/dir/put", "new")
			f.expectStatus(201, "PUT", "/dir/link", "new")
			f.expectStatus(201, "LOCK", "/dir/lock", lockBody)
			f.expectStatus(201, "MKCOL", "/dir/made", "")
			for name, like := range map[string]string{"put": "want", "linked": "want", "lock": "want", "made": "want-dir"} {
				if got, want := f.getAttributes("dir/"+name), f.getAttributes("dir/"+like); !reflect.DeepEqual(got, want) {
					t.Errorf("%s has %+v, want %+v", name, got, want)
				}
			}
		})
	}
}

// TestUploadWithoutTmpfileSupport checks that uploads work on a file system that cannot link
// O_TMPFILE files.
func TestUploadWithoutTmpfileSupport(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: run as root")
	}
	f := newFixture(t)
	at := t.TempDir()
	mounted, err := fuse.MountLasting(t.TempDir(), at)
	if err != nil {
		t.Skipf("no FUSE here: %v", err)
	}
	t.Cleanup(func() { f.must(mounted.Close()) })
	f.spec.Root, f.spec.Staging = filepath.Join(at, "data"), filepath.Join(at, "staging")
	f.must(errors.Join(os.Mkdir(f.spec.Root, 0o755), os.Mkdir(f.spec.Staging, 0o755)))
	f.mustExport()
	// An active export would block the unmount.
	t.Cleanup(func() { f.must(f.e.Unexport(context.Background(), f.spec.ID)) })
	f.expectStatus(201, "PUT", "/file", "new")
	f.expectStatus(204, "PUT", "/file", "newer")
	f.expectFileContent("file", "newer")
	f.expectEmptyStaging()
}

// TestChmodDuringUploadIsPreserved checks that a file made private during an upload stays private.
func TestChmodDuringUploadIsPreserved(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
	f.must(err)
	response := make(chan result, 1)
	go func() { response <- f.sendRequest("PUT", "/file", "new") }()
	f.waitForBlockedCommits(1)
	f.setAttributes("file", attributes{mode: 0o600})
	resume()
	if res := <-response; res.status != 204 {
		t.Fatalf("%d %q %v", res.status, res.body, res.err)
	}
	f.expectFileContent("file", "new")
	if got := f.getAttributes("file").mode; got != 0o600 {
		t.Errorf("mode %o after the upload, want 600", got)
	}
}

// TestCopyHasTheAttributesOfItsSource checks that a copy gets its source's mode and extended
// attributes, but not set-uid.
func TestCopyHasTheAttributesOfItsSource(t *testing.T) {
	f := newFixture(t)
	f.writeFile("dir/file", "old")
	f.setAttributes("dir", attributes{mode: 0o750})
	f.setAttributes("dir/file", attributes{mode: 0o4740, extended: map[string]string{"user.colour": "red"}})
	f.mustExport()
	f.expectStatus(201, "COPY", "/dir", "", "Destination: /copy")
	if got := f.getAttributes("copy"); got.mode != 0o750 {
		t.Errorf("directory: %+v", got)
	}
	if got := f.getAttributes("copy/file"); got.mode != 0o740 || got.extended["user.colour"] != "red" {
		t.Errorf("file: %+v", got)
	}
	info, err := os.Stat(filepath.Join(f.spec.Root, "copy/file"))
	f.must(err)
	if info.Mode()&os.ModeSetuid != 0 {
		t.Error("the copy is set-uid")
	}
}

// TestUnprivilegedServerNeverWidensAccess checks that a server that cannot chown does not make a
// file readable to additional users.
func TestUnprivilegedServerNeverWidensAccess(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to switch to another user")
	}
	for name, c := range map[string]struct {
		had  attributes
		want uint32
	}{
		"private":                        {attributes{uid: 1234, gid: 1235, mode: 0o600}, 0o600},
		"public":                         {attributes{uid: 1234, gid: 1235, mode: 0o644}, 0o644},
		"readable by a foreign group":    {attributes{uid: 1234, gid: 1235, mode: 0o640}, 0o600},
		"unreadable by a foreign group":  {attributes{uid: 1234, gid: 1235, mode: 0o604}, 0o600},
		"ACL":                            {attributes{uid: 1234, gid: 1235, mode: 0o674, extended: map[string]string{aclAttributes[0]: encodeACL(6, 7, 0, 7, 4)}}, 0o600},
		"readable by the server's group": {attributes{uid: 1234, gid: 1000, mode: 0o640}, 0o640},
		"ACL with the server's group":    {attributes{uid: 1234, gid: 1000, mode: 0o670, extended: map[string]string{aclAttributes[0]: encodeACL(6, 7, 0, 7, 0)}}, 0o670},
	} {
		t.Run(name, func(t *testing.T) {
			file, err := os.Create(filepath.Join(t.TempDir(), "file"))
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			if err := file.Chown(1000, 1000); err != nil {
				t.Fatal(err)
			}
			done := make(chan error)
			go func() {
				runtime.LockOSThread() // Leave the thread locked, so that it exits with the goroutine.
				done <- errors.Join(unix.Setfsgid(1000), unix.Setfsuid(1000), c.had.applyTo(file))
			}()
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			var stat unix.Stat_t
			if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
				t.Fatal(err)
			}
			if stat.Mode&0o7777 != c.want || stat.Uid != 1000 {
				t.Errorf("mode %o of user %d, want %o of 1000", stat.Mode&0o7777, stat.Uid, c.want)
			}
		})
	}
}
