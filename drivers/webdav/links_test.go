package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// describeFileOnDisk returns "" for a missing path, "-> target" for a symbolic link, "dir" for a
// directory, and otherwise the file's mode and contents.
func (f *fixture) describeFileOnDisk(name string) string {
	f.Helper()
	path := filepath.Join(f.spec.Root, name)
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return ""
	case err != nil:
		f.Fatal(err)
	case info.IsDir():
		return "dir"
	case info.Mode()&fs.ModeSymlink != 0:
		text, err := os.Readlink(path)
		f.must(err)
		return "-> " + text
	}
	text, err := os.ReadFile(path)
	f.must(err)
	return fmt.Sprintf("%o %s", info.Mode().Perm(), text)
}

// TestOnlyDeleteAndMoveActOnSymlinkItself checks that methods modify the link target that GET
// reads, and that only DELETE and MOVE act on the link itself.
func TestOnlyDeleteAndMoveActOnSymlinkItself(t *testing.T) {
	for name, c := range map[string]struct {
		request string // method, path, and destination
		status  int
		want    map[string]string // expected result of describeFileOnDisk, by path
	}{
		"PUT":                                {"PUT /link", 204, map[string]string{"link": "-> private", "private": "600 new"}},
		"PUT, chain":                         {"PUT /d/chain", 204, map[string]string{"d/chain": "-> ../link", "link": "-> private", "private": "600 new"}},
		"PUT through a directory":            {"PUT /dir/file", 204, map[string]string{"dir": "-> d", "d/file": "600 new"}},
		"PUT onto a directory":               {"PUT /dir", 405, map[string]string{"dir": "-> d"}},
		"PUT onto the root":                  {"PUT /top", 405, map[string]string{"top": "-> ."}},
		"PUT, dangling":                      {"PUT /dangling", 201, map[string]string{"dangling": "-> d/none", "d/none": "644 new"}},
		"PUT, target's parent is missing":    {"PUT /lost", 409, map[string]string{"lost": "-> none/none"}},
		"PUT, link escapes":                  {"PUT /out", 403, map[string]string{"out": "-> ../outside"}},
		"PUT, link escapes and returns":      {"PUT /around", 403, map[string]string{"around": "-> ../data/private", "private": "600 old"}},
		"PUT, absolute":                      {"PUT /absolute", 403, map[string]string{"absolute": "-> /private", "private": "600 old"}},
		"PUT, circle":                        {"PUT /circle", 403, map[string]string{"circle": "-> round", "round": "-> circle"}},
		"PUT, hard link":                     {"PUT /twin", 204, map[string]string{"twin": "600 new", "private": "600 old"}},
		"MKCOL":                              {"MKCOL /link", 405, map[string]string{"link": "-> private"}},
		"MKCOL, dangling":                    {"MKCOL /dangling", 201, map[string]string{"dangling": "-> d/none", "d/none": "dir"}},
		"LOCK, dangling":                     {"LOCK /dangling", 201, map[string]string{"dangling": "-> d/none", "d/none": "644 "}},
		"LOCK, link escapes":                 {"LOCK /out", 403, nil},
		"PROPPATCH":                          {"PROPPATCH /link", 207, map[string]string{"link": "-> private", "private": "600 old"}},
		"PROPPATCH, dangling":                {"PROPPATCH /dangling", 404, nil},
		"PROPPATCH, link escapes":            {"PROPPATCH /out", 403, nil},
		"COPY onto":                          {"COPY /file /link", 204, map[string]string{"link": "-> private", "private": "600 file"}},
		"COPY onto, dangling":                {"COPY /file /dangling", 201, map[string]string{"dangling": "-> d/none", "d/none": "644 file"}},
		"COPY onto, link escapes":            {"COPY /file /out", 403, map[string]string{"out": "-> ../outside"}},
		"COPY onto a directory":              {"COPY /file /dir", 403, map[string]string{"dir": "-> d", "d/file": "600 old"}},
		"COPY onto itself":                   {"COPY /link /private", 403, map[string]string{"private": "600 old"}},
		"COPY a directory onto":              {"COPY /d /link", 403, map[string]string{"link": "-> private", "private": "600 old"}},
		"COPY":                               {"COPY /link /new", 201, map[string]string{"new": "600 old", "link": "-> private"}},
		"COPY, directory":                    {"COPY /dir /new", 201, map[string]string{"new": "dir", "new/file": "600 old", "new/chain": "-> ../link"}},
		"COPY, dangling":                     {"COPY /dangling /new", 404, map[string]string{"new": ""}},
		"COPY, link escapes":                 {"COPY /out /new", 403, map[string]string{"new": ""}},
		"COPY onto a hard link":              {"COPY /private /twin", 204, map[string]string{"private": "600 old", "twin": "600 old"}},
		"MOVE onto":                          {"MOVE /file /link", 204, map[string]string{"file": "", "link": "-> private", "private": "600 file"}},
		"MOVE onto, chain":                   {"MOVE /file /d/chain", 204, map[string]string{"file": "", "d/chain": "-> ../link", "private": "600 file"}},
		"MOVE onto, link escapes":            {"MOVE /file /out", 403, map[string]string{"file": "644 file", "out": "-> ../outside"}},
		"MOVE onto a directory":              {"MOVE /file /dir", 403, map[string]string{"file": "644 file", "dir": "-> d", "d/file": "600 old"}},
		"MOVE onto the root":                 {"MOVE /file /top", 403, map[string]string{"file": "644 file", "top": "-> ."}},
		"MOVE link onto its target":          {"MOVE /link /private", 403, map[string]string{"link": "-> private", "private": "600 old"}},
		"MOVE link onto its target's parent": {"MOVE /into /d", 403, map[string]string{"into": "-> d/file", "d/file": "600 old"}},
		"MOVE onto its link":                 {"MOVE /private /link", 403, map[string]string{"link": "-> private", "private": "600 old"}},
		"MOVE onto its hard link":            {"MOVE /private /twin", 204, map[string]string{"private": "", "twin": "600 old"}},
		"MOVE":                               {"MOVE /link /new", 201, map[string]string{"link": "", "new": "-> private", "private": "600 old"}},
		"MOVE to another directory":          {"MOVE /link /d/new", 201, map[string]string{"link": "", "d/new": "-> ../private", "private": "600 old"}},
		"MOVE from another directory":        {"MOVE /d/chain /file", 204, map[string]string{"d/chain": "", "file": "-> private", "private": "600 old"}},
		"MOVE, link escapes":                 {"MOVE /out /d/new", 201, map[string]string{"out": "", "d/new": "-> ../outside"}},
		"DELETE":                             {"DELETE /link", 204, map[string]string{"link": "", "private": "600 old"}},
		"DELETE, directory":                  {"DELETE /dir", 204, map[string]string{"dir": "", "d/file": "600 old"}},
		"DELETE, dangling":                   {"DELETE /dangling", 204, map[string]string{"dangling": ""}},
		"DELETE, link escapes":               {"DELETE /out", 204, map[string]string{"out": ""}},
		"DELETE, circle":                     {"DELETE /circle", 204, map[string]string{"circle": "", "round": "-> circle"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newSymlinkFixture(t)
			words := strings.Fields(c.request + " -")
			method, path, to := words[0], words[1], words[2]
			body := map[string]string{"PUT": "new", "LOCK": lockBody, "PROPPATCH": proppatchBody}[method]
			f.expectStatus(c.status, method, path, body, "Destination: "+to)
			for name, want := range c.want {
				if got := f.describeFileOnDisk(name); got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
			}
			if method == "PUT" && c.status < 300 && f.expectStatus(200, "GET", path, "").body != "new" {
				t.Error("GET does not show what was PUT")
			}
			f.expectEmptyStaging()
			f.checkTrackedUsage()
			if outside := f.describeFileOnDisk("../outside"); outside != "600 outside" {
				t.Errorf("outside of the share: %q", outside)
			}
		})
	}
}

const proppatchBody = `<propertyupdate xmlns="DAV:"><set><prop><displayname>x</displayname></prop></set></propertyupdate>`

func newSymlinkFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.spec.EnforceSize = true
	f.writeFile("private", "old")
	f.writeFile("file", "file")
	f.writeFile("d/file", "old")
	f.writeFile("../outside", "outside")
	for _, name := range []string{"private", "d/file", "../outside"} {
		f.must(os.Chmod(filepath.Join(f.spec.Root, name), 0o600))
	}
	f.must(os.Link(filepath.Join(f.spec.Root, "private"), filepath.Join(f.spec.Root, "twin")))
	for name, text := range map[string]string{
		"link": "private", "d/chain": "../link", "dir": "d", "top": ".", "into": "d/file", "dangling": "d/none", "lost": "none/none",
		"out": "../outside", "around": "../data/private", "absolute": "/private", "circle": "round", "round": "circle",
	} {
		f.must(os.Symlink(text, filepath.Join(f.spec.Root, name)))
	}
	f.mustExport()
	return f
}

// TestLockAppliesThroughEverySymlink checks that a lock applies to every path that resolves to the
// locked file.
func TestLockAppliesThroughEverySymlink(t *testing.T) {
	paths := []string{"/private", "/link", "/d/chain", "/dir/chain", "/top/link"}
	for _, locked := range paths {
		f := newSymlinkFixture(t)
		token := f.acquireLock(locked)
		for _, path := range paths {
			f.expectStatus(423, "PUT", path, "x")
			f.expectStatus(423, "COPY", "/file", "", "Destination: "+path)
			f.expectStatus(423, "DELETE", path, "")
			f.expectStatus(204, "PUT", path, "mine", "If: ("+token+")")
			f.expectStatus(204, "PUT", path, "mine", "If: <"+f.url(locked)+"> ("+token+")")
			if locks := f.discoverLocks(path); len(locks) != 1 || "<"+locks[0].Token+">" != token {
				t.Errorf("%s is locked, and %s shows %+v", locked, path, locks)
			}
		}
		f.expectStatus(204, "DELETE", "/link", "", "If: ("+token+")")
		f.expectStatus(423, "PUT", "/private", "x") // The target still exists and is still locked.
		f.expectStatus(204, "UNLOCK", locked, "", "Lock-Token: "+token)
		f.expectStatus(204, "PUT", "/private", "free")
	}
}

// TestUploadNeverFollowsNewSymlink checks that an upload neither replaces nor follows a link that
// appears while it runs.
func TestUploadNeverFollowsNewSymlink(t *testing.T) {
	for name, c := range map[string]struct {
		replaced string
		status   int
		file     string // expected path of the file afterwards
		state    string
	}{
		"the file":      {"d/file", 403, "d/file-moved", "600 old"},
		"its directory": {"d", 204, "d-moved/file", "600 new"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newSymlinkFixture(t)
			w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/d/file"), "new")
			f.must(err)
			path := filepath.Join(f.spec.Root, c.replaced)
			f.must(os.Rename(path, path+"-moved"))
			f.must(os.Symlink("..", path))
			f.must(w.Close())
			if res := <-response; res.status != c.status {
				t.Errorf("%d %q %v, want %d", res.status, res.body, res.err, c.status)
			}
			for name, want := range map[string]string{c.replaced: "-> ..", c.file: c.state, "file": "644 file"} {
				if got := f.describeFileOnDisk(name); got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
			}
		})
	}
}
