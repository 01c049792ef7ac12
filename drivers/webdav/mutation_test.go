package webdav

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

const lockBody = `<?xml version="1.0"?><lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype><owner>me</owner></lockinfo>`

// TestMethodStatusCodes checks the status of each method for valid and invalid requests, following
// the litmus suite.
func TestMethodStatusCodes(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	f.expectStatus(201, "MKCOL", "/d", "")
	f.expectStatus(405, "MKCOL", "/d", "")
	f.expectStatus(409, "MKCOL", "/no/d", "")
	f.expectStatus(415, "MKCOL", "/e", "a body")
	f.expectStatus(201, "PUT", "/d/f", "one")
	f.expectStatus(405, "MKCOL", "/d/f", "")
	f.expectStatus(409, "MKCOL", "/d/f/g", "")
	f.expectStatus(204, "PUT", "/d/f", "two")
	f.expectStatus(409, "PUT", "/no/f", "x")
	f.expectStatus(409, "PUT", "/d/f/g", "x")
	f.expectStatus(405, "PUT", "/d", "x")
	f.expectStatus(405, "PUT", "/d/", "x")
	f.expectStatus(405, "PUT", "/", "x")
	f.expectStatus(400, "PUT", "/d/f", "x", "Content-Range: bytes 0-1/3")
	if got := f.expectStatus(200, "GET", "/d/f", ""); got.body != "two" {
		t.Errorf("GET: %q", got.body)
	}
	f.expectStatus(405, "GET", "/d", "")
	f.expectStatus(404, "GET", "/d/no", "")
	f.expectStatus(404, "GET", "/d/f/no", "")
	f.expectStatus(404, "PROPFIND", "/d/no", "")
	f.expectStatus(200, "OPTIONS", "/d", "")

	f.expectStatus(201, "COPY", "/d/f", "", "Destination: /d/g")
	f.expectStatus(412, "COPY", "/d/f", "", "Destination: /d/g", "Overwrite: F")
	f.expectStatus(204, "COPY", "/d/f", "", "Destination: /d/g")
	f.expectStatus(409, "COPY", "/d/f", "", "Destination: /no/g")
	f.expectStatus(404, "COPY", "/d/no", "", "Destination: /d/h")
	f.expectStatus(403, "COPY", "/d/f", "", "Destination: /d/f")
	f.expectStatus(400, "COPY", "/d/f", "")
	f.expectStatus(502, "COPY", "/d/f", "", "Destination: https://elsewhere.example/d/g")
	f.expectStatus(502, "COPY", "/d/f", "", "Destination: "+f.server.URL+"/shares/share-2/f")
	f.expectStatus(502, "COPY", "/d/f", "", "Destination: "+f.server.URL+"/shares/share-12/f")
	f.expectStatus(400, "COPY", "/d", "", "Destination: /c", "Depth: 1")
	f.expectStatus(201, "COPY", "/d", "", "Destination: /shallow", "Depth: 0")
	f.expectAbsent("shallow/f")
	f.expectStatus(201, "COPY", "/d", "", "Destination: /c")
	f.expectFileContent("c/g", "two")

	f.expectStatus(201, "MOVE", "/c/g", "", "Destination: /c/h")
	f.expectAbsent("c/g")
	f.expectStatus(412, "MOVE", "/c/f", "", "Destination: /c/h", "Overwrite: F")
	f.expectStatus(204, "MOVE", "/c/f", "", "Destination: /c/h")
	f.expectStatus(404, "MOVE", "/c/no", "", "Destination: /c/i")
	f.expectStatus(409, "MOVE", "/c/h", "", "Destination: /no/h")
	f.expectStatus(403, "MOVE", "/", "", "Destination: /c/root")
	f.expectStatus(403, "MOVE", "/c", "", "Destination: /")
	f.expectStatus(201, "MOVE", "/c", "", "Destination: /moved")
	f.expectFileContent("moved/h", "two")

	f.expectStatus(404, "DELETE", "/no", "")
	f.expectStatus(404, "DELETE", "/no/no", "")
	f.expectStatus(403, "DELETE", "/", "")
	f.expectStatus(204, "DELETE", "/moved", "")
	f.expectAbsent("moved")
	f.expectStatus(204, "DELETE", "/d/f", "")
	f.expectEmptyStaging()
	if log := f.log.String(); log != "" {
		t.Errorf("client errors were logged as server errors:\n%s", log)
	}
}

// TestFailedReplaceKeepsDestination covers the cases in which x/net/webdav would remove the
// destination before it knows that the request can succeed.
func TestFailedReplaceKeepsDestination(t *testing.T) {
	f := newFixture(t)
	f.writeFile("keep", "precious")
	f.writeFile("tree/deep/file", "precious")
	f.writeFile("other/file", "other")
	f.mustExport()
	f.expectStatus(404, "MOVE", "/no", "", "Destination: /keep")
	f.expectStatus(404, "COPY", "/no", "", "Destination: /keep")
	f.expectFileContent("keep", "precious")
	f.expectStatus(403, "MOVE", "/tree/deep", "", "Destination: /tree")
	f.expectStatus(403, "MOVE", "/tree", "", "Destination: /tree/deep/in")
	f.expectFileContent("tree/deep/file", "precious")

	// A copy into its own source must not recurse forever.
	f.expectStatus(201, "COPY", "/tree", "", "Destination: /tree/deep/copy")
	f.expectFileContent("tree/deep/copy/deep/file", "precious")
	f.expectAbsent("tree/deep/copy/deep/copy")
	f.expectStatus(204, "COPY", "/tree/deep/copy", "", "Destination: /tree") // A copy may replace its own ancestor.
	f.expectFileContent("tree/deep/file", "precious")
	f.expectAbsent("tree/deep/copy")

	f.expectStatus(204, "MOVE", "/other", "", "Destination: /tree") // A directory replaces a directory.
	f.expectFileContent("tree/file", "other")
	f.expectAbsent("tree/deep")
	f.expectAbsent("other")
	f.expectStatus(204, "MOVE", "/tree", "", "Destination: /keep") // A directory replaces a file.
	f.expectFileContent("keep/file", "other")
	f.expectStatus(201, "PUT", "/file", "f")
	f.expectStatus(204, "MOVE", "/file", "", "Destination: /keep") // A file replaces a directory.
	f.expectFileContent("keep", "f")
	f.expectEmptyStaging()
}

func TestInterruptedUploadKeepsOldContent(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	for _, name := range []string{"file", "new"} {
		w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/"+name), "half of the new")
		f.must(err)
		f.expectFileContent("file", "old")
		_ = w.CloseWithError(errors.New("the client died"))
		<-response
	}
	f.waitFor("the uploads are discarded", func() bool {
		left, err := os.ReadDir(f.spec.Staging)
		return err == nil && len(left) == 0
	})
	f.expectFileContent("file", "old")
	f.expectAbsent("new")
}

// TestFsyncPrecedesRenameAndResponse checks that contents are synced before they become visible,
// and the directory before the response is sent.
func TestFsyncPrecedesRenameAndResponse(t *testing.T) {
	for name, c := range map[string]struct {
		method, path, to string
		changed          func(root string) bool
		want             []string // each synced object, and whether the change was visible at that time
	}{
		"PUT":       {"PUT", "/dir/file", "", fileHasContent("dir/file", "new"), []string{"staged false", "dir true"}},
		"PUT new":   {"PUT", "/dir/new", "", fileHasContent("dir/new", "new"), []string{"staged false", "dir true"}},
		"DELETE":    {"DELETE", "/dir/file", "", pathIsMissing("dir/file"), []string{"dir true"}},
		"MKCOL":     {"MKCOL", "/dir/sub", "", pathExists("dir/sub"), []string{"dir true"}},
		"LOCK":      {"LOCK", "/dir/locked", "", pathExists("dir/locked"), []string{"locked true", "dir true", "root true"}},
		"MOVE":      {"MOVE", "/dir/file", "/other/file", pathExists("other/file"), []string{"other true", "dir true"}},
		"MOVE tree": {"MOVE", "/dir", "/other", fileHasContent("other/file", "old"), []string{"root true", "root true"}},
		"COPY":      {"COPY", "/dir/file", "/other/file", pathExists("other/file"), []string{"staged false", "other true"}},
		"COPY tree": {"COPY", "/dir", "/copy", pathExists("copy"), []string{"all false", "root true"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeFile("dir/file", "old")
			f.must(os.Mkdir(filepath.Join(f.spec.Root, "other"), 0o755))
			var mu sync.Mutex
			var synced []string
			recordSync := func(what string) {
				mu.Lock()
				defer mu.Unlock()
				synced = append(synced, fmt.Sprint(what, " ", c.changed(f.spec.Root)))
			}
			f.e.disk.sync = func(file *os.File) error {
				what := filepath.Base(file.Name())
				if strings.HasPrefix(what, stagingPrefix(f.spec.ID.Replica)) {
					what = "staged"
				}
				recordSync(strings.Replace(what, ".", "root", 1)) // The root is opened as ".".
				return file.Sync()
			}
			f.e.disk.syncAll = func(file *os.File) error { recordSync("all"); return syncfs(file) }
			f.mustExport()
			body := map[string]string{"PUT": "new", "LOCK": lockBody}[c.method]
			if res := f.sendRequest(c.method, c.path, body, "Destination: "+c.to); res.status >= 300 {
				t.Fatalf("%d %s", res.status, res.body)
			}
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(synced, c.want) {
				t.Errorf("synced %q, want %q", synced, c.want)
			}
		})
	}
}

func fileHasContent(name, want string) func(string) bool {
	return func(root string) bool {
		got, err := os.ReadFile(filepath.Join(root, name))
		return err == nil && string(got) == want
	}
}

func pathExists(name string) func(string) bool {
	return func(root string) bool {
		_, err := os.Lstat(filepath.Join(root, name))
		return err == nil
	}
}

func pathIsMissing(name string) func(string) bool {
	return func(root string) bool { return !pathExists(name)(root) }
}

// TestSyncFailureIsNotAcknowledged checks that a write fails if fsync fails, with 507 for a full
// disk.
func TestSyncFailureIsNotAcknowledged(t *testing.T) {
	for name, c := range map[string]struct {
		cause  error
		status int
		logged bool
	}{
		"full disk":   {syscall.ENOSPC, 507, false},
		"disk quota":  {syscall.EDQUOT, 507, false},
		"broken disk": {syscall.EIO, 500, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.writeFile("file", "old")
			f.e.disk.sync = func(file *os.File) error { return &os.PathError{Op: "sync", Path: file.Name(), Err: c.cause} }
			f.mustExport()
			f.expectStatus(c.status, "PUT", "/file", "new")
			f.expectFileContent("file", "old")
			f.expectEmptyStaging()
			if logged := strings.Contains(f.log.String(), c.cause.Error()); logged != c.logged {
				t.Errorf("logged: %v, want %v:\n%s", logged, c.logged, f.log)
			}
		})
	}
}

func TestConditionalRequests(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	first := f.expectStatus(201, "PUT", "/file", "one", "If-None-Match: *").header.Get("ETag")
	f.expectStatus(412, "PUT", "/file", "two", "If-None-Match: *")
	second := f.expectStatus(204, "PUT", "/file", "two", "If-Match: "+first).header.Get("ETag")
	if second == first || second == "" {
		t.Fatalf("ETag %q after %q", second, first)
	}
	f.expectStatus(412, "PUT", "/file", "three", "If-Match: "+first)
	f.expectStatus(412, "DELETE", "/file", "", "If-Match: "+first)
	f.expectStatus(412, "PUT", "/no", "x", "If-Match: *")
	f.expectStatus(304, "GET", "/file", "", "If-None-Match: "+second)
	f.expectStatus(304, "GET", "/file", "", "If-Modified-Since: "+f.expectStatus(200, "GET", "/file", "").header.Get("Last-Modified"))
	f.expectStatus(200, "GET", "/file", "", "If-Modified-Since: Fri, 01 Jan 2100 00:00:00 GMT") // as after a revert
	if listed := f.expectStatus(207, "PROPFIND", "/file", "").body; !strings.Contains(listed, strings.Trim(second, `"`)) {
		t.Errorf("PROPFIND does not show the ETag %s: %s", second, listed)
	}
	f.expectFileContent("file", "two")
	f.expectStatus(204, "DELETE", "/file", "", `If-Match: "no", `+second)
}

func TestLockBlocksWritesWithoutToken(t *testing.T) {
	f := newFixture(t)
	f.writeFile("dir/file", "old")
	f.mustExport()
	locked := f.expectStatus(200, "LOCK", "/dir/file", lockBody)
	token := locked.header.Get("Lock-Token")
	if !strings.Contains(locked.body, "Second-3600") {
		t.Errorf("a lock without a timeout is not bounded: %s", locked.body)
	}
	f.expectStatus(423, "PUT", "/dir/file", "x")
	f.expectStatus(423, "DELETE", "/dir/file", "")
	f.expectStatus(423, "LOCK", "/dir/file", lockBody)
	f.expectStatus(423, "MOVE", "/dir/file", "", "Destination: /moved")
	f.expectStatus(412, "PUT", "/dir/file", "x", "If: (<bogus>)")
	f.expectStatus(423, "DELETE", "/dir", "") // A file in the directory is locked.
	f.expectStatus(423, "MOVE", "/dir", "", "Destination: /moved")
	f.expectStatus(201, "PUT", "/other", "x")
	f.expectStatus(423, "COPY", "/other", "", "Destination: /dir")
	f.expectStatus(201, "COPY", "/dir/file", "", "Destination: /copy") // Reading a locked file needs no token.
	f.expectFileContent("dir/file", "old")

	tag := f.expectStatus(204, "PUT", "/dir/file", "mine", "If: ("+token+")").header.Get("ETag")
	f.expectStatus(412, "PUT", "/dir/file", "x", "If: ("+token+` ["bogus"])`)
	f.expectStatus(204, "PUT", "/dir/file", "mine too", "If: ("+token+" ["+tag+"])")
	f.expectFileContent("dir/file", "mine too")

	f.expectStatus(204, "DELETE", "/dir/file", "", "If: ("+token+")")
	f.expectStatus(201, "PUT", "/dir/file", "new") // Deleting the file released its lock.
	token = f.expectStatus(201, "LOCK", "/dir/empty", lockBody).header.Get("Lock-Token")
	f.expectFileContent("dir/empty", "")
	f.expectStatus(409, "LOCK", "/no/empty", lockBody)
	f.expectStatus(200, "LOCK", "/dir/empty", "", "If: ("+token+")")
	f.expectStatus(204, "UNLOCK", "/dir/empty", "", "Lock-Token: "+token)
	f.expectStatus(204, "PUT", "/dir/empty", "free")
}

func TestParallelUploadsAllSucceed(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize = true
	f.mustExport()
	f.expectStatus(201, "MKCOL", "/d", "")
	const files = 8
	var workers sync.WaitGroup
	for w := range parallel {
		workers.Go(func() {
			for n := range files {
				content := fmt.Sprintf("worker %d file %d", w, n)
				path := fmt.Sprintf("/d/%d-%d", w, n)
				if res := f.sendRequest("PUT", path, content); res.status != 201 {
					f.Errorf("PUT %s: %d %s", path, res.status, res.body)
				}
				if res := f.sendRequest("GET", path, ""); res.body != content {
					f.Errorf("GET %s: %q", path, res.body)
				}
			}
		})
	}
	workers.Wait()
	f.checkTrackedUsage()
	f.expectEmptyStaging()
	if c := f.e.Counters(); c.Requests != 1+2*parallel*files || c.Refused != 0 || c.BytesIn == 0 || c.BytesIn != c.BytesOut {
		t.Errorf("counters: %+v", c)
	}
}

// TestReadersSeeWholeFiles checks that readers of a repeatedly replaced file always get one
// complete version.
func TestReadersSeeWholeFiles(t *testing.T) {
	f := newFixture(t)
	version := func(c byte) string { return strings.Repeat(string(c), 200_000) }
	f.writeFile("file", version('a'))
	f.mustExport()
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		defer close(done)
		for c := byte('b'); c < 'z'; c++ {
			f.sendRequest("PUT", "/file", version(c))
		}
	})
	for {
		select {
		case <-done:
			writer.Wait()
			return
		default:
		}
		got := f.sendRequest("GET", "/file", "").body
		if len(got) != 200_000 || got != version(got[0]) {
			t.Fatalf("read a mixture of versions, or %d bytes of one", len(got))
		}
	}
}
