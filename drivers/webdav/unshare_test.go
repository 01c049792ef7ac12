package webdav

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	setColour        = `<D:set><D:prop><X:colour>red</X:colour></D:prop></D:set>`
	setExecutableBit = `<D:set><D:prop><A:executable>T</A:executable></D:prop></D:set>`
	setModified      = `<D:set><D:prop><Z:Win32LastModifiedTime>Sun, 09 Sep 2001 01:46:40 GMT</Z:Win32LastModifiedTime></D:prop></D:set>`
)

func (f *fixture) pathOf(name string) string { return filepath.Join(f.spec.Root, name) }

func (f *fixture) link(name string, more ...string) {
	f.Helper()
	for _, other := range more {
		f.must(os.MkdirAll(filepath.Dir(f.pathOf(other)), 0o755))
		f.must(os.Link(f.pathOf(name), f.pathOf(other)))
	}
}

func (f *fixture) stateOf(name string) fileState {
	f.Helper()
	file, err := os.Open(f.pathOf(name))
	f.must(err)
	defer file.Close()
	state, err := readFileState(file)
	f.must(err)
	return state
}

// snapshot links every entry of the share except directories into a new directory. It returns a
// function that checks that they have not changed.
func (f *fixture) snapshot() (expectUnchanged func()) {
	f.Helper()
	dir, origins := f.TempDir(), map[string]string{}
	f.must(filepath.WalkDir(f.spec.Root, func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		link := filepath.Join(dir, fmt.Sprint(len(origins)))
		origins[link] = name
		return os.Link(name, link)
	}))
	fingerprint := func() map[string]string {
		all := map[string]string{}
		for link, origin := range origins {
			var st unix.Stat_t
			f.must(unix.Lstat(link, &st))
			all[origin] = fmt.Sprintf("%o %d:%d %v", st.Mode, st.Uid, st.Gid, st.Mtim)
			if tree.IsFile(&st) {
				data, err := os.ReadFile(link)
				f.must(err)
				relative, err := filepath.Rel(f.spec.Root, link)
				f.must(err)
				all[origin] += fmt.Sprintf(" %.20q %q", data, f.stateOf(relative).extended)
			}
		}
		return all
	}
	before := fingerprint()
	return func() {
		f.Helper()
		if after := fingerprint(); !maps.Equal(before, after) {
			f.Errorf("the snapshot changed:\nbefore %v\nafter  %v", before, after)
		}
	}
}

// watchWrites returns a function that checks that inotify has reported no write to a named file in
// the root of the share.
func (f *fixture) watchWrites() (expectNone func()) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	f.must(err)
	f.Cleanup(func() { _ = unix.Close(fd) })
	_, err = unix.InotifyAddWatch(fd, f.spec.Root, unix.IN_MODIFY)
	f.must(err)
	return func() {
		f.Helper()
		buffer := make([]byte, 64<<10)
		n, err := unix.Read(fd, buffer)
		if errors.Is(err, unix.EAGAIN) {
			return
		}
		f.must(err)
		for events := buffer[:n]; len(events) > 0; {
			end := unix.SizeofInotifyEvent + binary.NativeEndian.Uint32(events[12:])
			// The kernel names an O_TMPFILE file "#" and its inode number.
			if name := string(events[unix.SizeofInotifyEvent:end]); !strings.HasPrefix(name, "#") {
				f.Errorf("IN_MODIFY for %q", name)
			}
			events = events[end:]
		}
	}
}

// setWalkValidity makes the last walk for hard links valid for d from now.
func (f *fixture) setWalkValidity(d time.Duration) {
	x, _ := f.e.lookupExport(f.spec.ID)
	x.links.walkMu.Lock()
	defer x.links.walkMu.Unlock()
	x.links.validUntil = time.Now().Add(d)
}

// expectOneRedFile checks that the names are one file, which has the property of setColour.
func (f *fixture) expectOneRedFile(names ...string) {
	f.Helper()
	for _, name := range names {
		f.expectProperties("/"+name, "<X:colour/>", ">red<")
		if f.stateOf(name).stat.Ino != f.stateOf(names[0]).stat.Ino {
			f.Errorf("%s and %s are different files", name, names[0])
		}
	}
}

func TestNoRequestChangesHardLinkedSnapshot(t *testing.T) {
	patch := func(what string) string { return fmt.Sprintf(proppatch, what) }
	holds := func(name, content string, mode uint32) func(*fixture) {
		return func(f *fixture) {
			f.expectFileContent(name, content)
			if got := f.getAttributes(name).mode; got != mode {
				f.Errorf("%s has mode %o, want %o", name, got, mode)
			}
		}
	}
	red := func(names ...string) func(*fixture) { return func(f *fixture) { f.expectOneRedFile(names...) } }
	gone := func(name string) func(*fixture) { return func(f *fixture) { f.expectAbsent(name) } }
	for name, c := range map[string]struct {
		method, path, body, header string
		check                      func(*fixture)
	}{
		"PUT":              {"PUT", "/file", "new", "", holds("file", "new", 0o644)},
		"PUT with time":    {"PUT", "/file", "new", "X-OC-Mtime: 1000000000", holds("file", "new", 0o644)},
		"PUT range":        {"PUT", "/file", "XY", "Content-Range: bytes 1-2/4", holds("file", "fXYe", 0o644)},
		"PUT on symlink":   {"PUT", "/link", "new", "", holds("file", "new", 0o644)},
		"PUT on one name":  {"PUT", "/twin", "new", "", holds("dir/twin", "twins", 0o644)},
		"set property":     {"PROPPATCH", "/file", patch(setColour), "", red("file")},
		"set on symlink":   {"PROPPATCH", "/link", patch(setColour), "", red("file")},
		"set on one name":  {"PROPPATCH", "/twin", patch(setColour), "", red("twin", "dir/twin")},
		"set on directory": {"PROPPATCH", "/dir", patch(setColour), "", red("dir")},
		"set mode":         {"PROPPATCH", "/file", patch(setExecutableBit), "", holds("file", "file", 0o755)},
		"set time": {"PROPPATCH", "/file", patch(setModified), "", func(f *fixture) {
			f.expectProperties("/file", "<Z:Win32LastModifiedTime/>", "09 Sep 2001")
		}},
		"remove property": {"PROPPATCH", "/private", patch(`<D:remove><D:prop><X:colour/></D:prop></D:remove>`), "", func(f *fixture) {
			f.expectProperties("/private", "<X:colour/>", "404 Not Found")
		}},
		"MOVE":                    {"MOVE", "/file", "", "Destination: /new", holds("new", "file", 0o644)},
		"MOVE onto file":          {"MOVE", "/file", "", "Destination: /private", holds("private", "file", 0o600)},
		"MOVE one name onto file": {"MOVE", "/twin", "", "Destination: /private", red("private", "dir/twin")},
		"MOVE onto one name":      {"MOVE", "/private", "", "Destination: /twin", holds("twin", "secret", 0o644)},
		"MOVE onto own name":      {"MOVE", "/twin", "", "Destination: /dir/twin", gone("twin")},
		"MOVE onto directory":     {"MOVE", "/file", "", "Destination: /dir", holds("dir", "file", 0o644)},
		"MOVE symlink":            {"MOVE", "/link", "", "Destination: /dir/link", holds("dir/link", "file", 0o644)},
		"MOVE directory":          {"MOVE", "/dir", "", "Destination: /file", holds("file/twin", "twins", 0o644)},
		"COPY onto file":          {"COPY", "/file", "", "Destination: /private", holds("private", "file", 0o600)},
		"COPY directory":          {"COPY", "/dir", "", "Destination: /twin", holds("twin/twin", "twins", 0o644)},
		"DELETE":                  {"DELETE", "/file", "", "", gone("file")},
		"DELETE one name":         {"DELETE", "/twin", "", "", gone("twin")},
		"DELETE directory":        {"DELETE", "/dir", "", "", gone("dir")},
		"MKCOL":                   {"MKCOL", "/new", "", "", func(f *fixture) { f.stateOf("new") }},
		"LOCK":                    {"LOCK", "/file", lockBody, "", holds("file", "file", 0o644)},
		"LOCK new name":           {"LOCK", "/new", lockBody, "", func(f *fixture) { f.expectFileContent("new", "") }},
		"refresh lock":            {"LOCK", "/locked", "", "If: (TOKEN)", func(f *fixture) { f.expectStatus(423, "PUT", "/locked", "") }},
		"UNLOCK":                  {"UNLOCK", "/locked", "", "Lock-Token: TOKEN", func(f *fixture) { f.expectStatus(204, "PUT", "/locked", "") }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureWithSizeLimit(t, 1<<20)
			for name, content := range map[string]string{"file": "file", "private": "secret", "twin": "twins", "dir/inner": "inner file"} {
				f.writeFile(name, content)
			}
			f.setAttributes("private", attributes{uid: 1234, gid: 1235, mode: 0o600})
			f.link("twin", "dir/twin")
			f.link("dir/inner", "dir/sub/inner")
			f.must(os.Symlink("file", f.pathOf("link")))
			f.mustExport()
			f.expectProppatch(200, "/private", setColour)
			token := f.acquireLock("/locked", "Timeout: Second-60")
			expectUnchanged, expectNoWrites := f.snapshot(), f.watchWrites()

			res := f.sendRequest(c.method, c.path, c.body, "Timeout: Second-3600", strings.ReplaceAll(cmp.Or(c.header, "Accept: */*"), "TOKEN", token))
			if res.err != nil || res.status >= 300 {
				t.Fatalf("%d %q %v", res.status, res.body, res.err)
			}
			c.check(f)
			expectUnchanged()
			expectNoWrites()
			f.checkTrackedUsage()
			f.expectEmptyStaging()
		})
	}
}

func TestUnsharedCopyKeepsAttributesAndNeedsNoQuota(t *testing.T) {
	f := newFixtureWithSizeLimit(t, 8<<20)
	f.writeFile("file", "begin")
	f.must(os.Truncate(f.pathOf("file"), 8<<20))
	f.setAttributes("file", attributes{uid: 1234, gid: 1235, mode: 0o6770, extended: map[string]string{
		"user.other": "kept", aclAttributes[0]: encodeACL(7, 7, 0, 7, 0),
	}})
	f.mustExport()
	f.snapshot()
	before := f.stateOf("file")
	f.expectProppatch(200, "/file", setColour)
	after := f.stateOf("file")
	delete(after.extended, propertiesAttribute)
	after.stat.Ino = before.stat.Ino
	if !after.equal(before) || after.stat.Nlink != 1 || after.stat.Blocks*512 > 1<<20 {
		t.Errorf("copy = %+v, want a sparse file with one name like %+v", after, before)
	}
	f.checkTrackedUsage()
}

func TestHardLinksInShareStayOneFile(t *testing.T) {
	// Without a new walk, only the index knows the names.
	request := func(status int, method, path, to string) func(*fixture) {
		return func(f *fixture) {
			f.setWalkValidity(time.Hour)
			f.expectStatus(status, method, path, "", "Destination: "+to)
		}
	}
	for name, c := range map[string]struct {
		change func(*fixture)
		names  []string
	}{
		"MOVE of a name":      {request(201, "MOVE", "/b", "/z"), []string{"a", "z", "d/c"}},
		"MOVE of a directory": {request(201, "MOVE", "/d", "/e"), []string{"a", "b", "e/c"}},
		"DELETE":              {request(204, "DELETE", "/d", ""), []string{"a", "b"}},
		"PUT":                 {request(204, "PUT", "/b", ""), []string{"a", "d/c"}},
		"renamed by a program": {func(f *fixture) {
			f.must(os.Rename(f.pathOf("d"), f.pathOf("e")))
		}, []string{"a", "b", "e/c"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureWithSizeLimit(t, 1<<20)
			f.writeFile("a", "contents")
			f.link("a", "b", "d/c")
			f.mustExport()
			expectUnchanged := f.snapshot()
			c.change(f)
			f.expectProppatch(200, "/a", setColour)
			f.expectOneRedFile(c.names...)
			expectUnchanged()
			for _, name := range c.names {
				f.checkTrackedUsage()
				f.snapshot()
				f.expectStatus(204, "DELETE", "/"+name, "")
			}
			f.checkTrackedUsage()
		})
	}
}

func TestFileWithAllNamesInShareIsNotCopied(t *testing.T) {
	f := newMutationFixture(t)
	f.link("file", "later")
	before := f.stateOf("file").stat.Ino
	f.expectProppatch(200, "/file", setColour)
	f.expectOneRedFile("file", "later")
	if f.stateOf("file").stat.Ino != before {
		t.Error("the file was replaced")
	}
}

// TestChangeBetweenCopyAndCommit quiesces the export while a copy is being synced, which also shows
// that the copy is made outside the commit section.
func TestChangeBetweenCopyAndCommit(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*fixture)
		content string
		names   []string
		copies  int32
	}{
		"another snapshot":  {func(*fixture) {}, "old", []string{"file"}, 1},
		"link in the share": {func(f *fixture) { f.link("file", "twin") }, "old", []string{"file", "twin"}, 1},
		"write":             {func(f *fixture) { f.writeFile("file", "newer") }, "newer", []string{"file"}, 2},
		"chmod":             {func(f *fixture) { f.must(os.Chmod(f.pathOf("file"), 0o600)) }, "old", []string{"file"}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMutationFixture(t)
			f.snapshot()
			var copies atomic.Int32
			copied, proceed := make(chan struct{}), make(chan struct{})
			f.e.disk.sync = func(file *os.File) error {
				flags, err := unix.FcntlInt(file.Fd(), unix.F_GETFL, 0)
				if flags&unix.O_ACCMODE == unix.O_WRONLY && copies.Add(1) == 1 {
					close(copied)
					select {
					case <-proceed:
					case <-f.ctx.Done():
					}
				}
				return err
			}
			response := make(chan result, 1)
			go func() { response <- f.sendRequest("PROPPATCH", "/file", fmt.Sprintf(proppatch, setColour)) }()
			f.waitForSignal(copied)
			resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
			f.must(err)
			c.change(f)
			f.setWalkValidity(0)
			close(proceed)
			f.waitForBlockedCommits(1)
			expectUnchanged := f.snapshot()
			resume()
			if res := <-response; res.status != 207 || copies.Load() != c.copies {
				t.Errorf("%d %q after %d copies, want 207 after %d", res.status, res.body, copies.Load(), c.copies)
			}
			f.expectOneRedFile(c.names...)
			f.expectFileContent("file", c.content)
			expectUnchanged()
			f.expectEmptyStaging()
		})
	}
}

func TestUnsharingOnFullDiskChangesNothing(t *testing.T) {
	f := newMutationFixture(t)
	f.must(os.Chmod(f.pathOf("dir/file"), 0o600))
	expectUnchanged, before := f.snapshot(), f.stateOf("file")
	f.e.disk.sync = func(*os.File) error { return unix.ENOSPC }
	f.expectProppatch(507, "/file", setColour)
	f.expectStatus(507, "MOVE", "/file", "", "Destination: /dir/file")
	if !f.stateOf("file").equal(before) {
		t.Error("the file changed")
	}
	expectUnchanged()
	f.expectEmptyStaging()
}

func TestUnprivilegedCopyNeverWidensAccess(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to switch to another user")
	}
	for name, c := range map[string]struct {
		had  attributes
		want uint32
		err  error
	}{
		"own":           {had: attributes{uid: 1000, gid: 1000, mode: 0o4750}, want: 0o4750},
		"foreign owner": {had: attributes{uid: 1234, gid: 1000, mode: 0o6770}, want: 0o770},
		"foreign group": {had: attributes{uid: 1000, gid: 1235, mode: 0o2750}, want: 0o700},
		"read-only":     {had: attributes{uid: 1234, gid: 1000, mode: 0o644}, err: unix.EACCES},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeFile("file", "")
			f.setAttributes("file", c.had)
			f.writeFile("copy", "")
			f.setAttributes("copy", attributes{uid: 1000, gid: 1000, mode: 0o600})
			dir, err := os.Open(f.spec.Root)
			f.must(err)
			defer dir.Close()
			out, err := os.Open(f.pathOf("copy"))
			f.must(err)
			defer out.Close()
			state, done := f.stateOf("file"), make(chan error)
			go func() {
				runtime.LockOSThread() // Leave the thread locked, so that it exits with the goroutine.
				done <- errors.Join(unix.Setfsgid(1000), unix.Setfsuid(1000), state.applyToCopy(out, entry{dir: dir, name: "file"}))
			}()
			if err := <-done; !errors.Is(err, c.err) {
				t.Fatalf("applyToCopy() = %v, want %v", err, c.err)
			}
			if got := f.stateOf("copy").stat.Mode & 0o7777; c.err == nil && got != c.want {
				t.Errorf("mode %o, want %o", got, c.want)
			}
		})
	}
}
