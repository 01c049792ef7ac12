package webdav

import (
	"encoding/xml"
	"fmt"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// TestSymlinksCannotEscapeShare uses links that a client could not create, but that an adopted
// directory may contain.
func TestSymlinksCannotEscapeShare(t *testing.T) {
	f := newFixture(t)
	outside := t.TempDir()
	f.must(os.WriteFile(filepath.Join(outside, "secret"), []byte("secret"), 0o644))
	f.writeFile("inside", "inside")
	for name, target := range map[string]string{
		"file": filepath.Join(outside, "secret"), "dir": outside, "up": "../../../../../../../../" + outside,
		"good": "inside", "circle": "circle", "dangling": "nothing",
	} {
		f.must(os.Symlink(target, filepath.Join(f.spec.Root, name)))
	}
	f.mustExport()
	f.expectStatus(403, "GET", "/file", "")
	f.expectStatus(403, "GET", "/dir/secret", "")
	f.expectStatus(403, "GET", "/up/secret", "")
	f.expectStatus(403, "GET", "/circle", "")
	f.expectStatus(404, "GET", "/dangling", "")
	f.expectStatus(403, "PROPFIND", "/dir", "")
	f.expectStatus(403, "PUT", "/dir/new", "x")
	f.expectStatus(403, "MKCOL", "/dir/new", "")
	f.expectStatus(403, "DELETE", "/dir/secret", "")
	f.expectStatus(403, "MOVE", "/inside", "", "Destination: /dir/new")
	f.expectStatus(403, "MOVE", "/dir/secret", "", "Destination: /stolen")
	f.expectStatus(403, "COPY", "/dir/secret", "", "Destination: /stolen")
	f.expectStatus(403, "LOCK", "/dir/new", lockBody)
	if got := f.expectStatus(200, "GET", "/good", "").body; got != "inside" {
		t.Errorf("a link inside the share: %q", got)
	}
	if listed := f.listPaths("/", "1"); !slices.Equal(listed, []string{"/", "/good", "/inside"}) {
		t.Errorf("PROPFIND lists %q", listed)
	}
	f.expectStatus(403, "COPY", "/dir", "", "Destination: /stolen")
	f.expectStatus(403, "PUT", "/file", "mine")
	// Deleting a symbolic link removes only the link, not its target.
	f.expectStatus(204, "DELETE", "/dir", "")
	if got, err := os.ReadFile(filepath.Join(outside, "secret")); err != nil || string(got) != "secret" {
		t.Errorf("outside of the share: %q, %v", got, err)
	}
	if left, err := os.ReadDir(outside); err != nil || len(left) != 1 {
		t.Errorf("outside of the share: %v, %v", left, err)
	}
}

// listPaths returns the sorted paths that a PROPFIND lists, relative to the share.
func (f *fixture) listPaths(path, depth string) []string {
	f.Helper()
	var response struct {
		Responses []struct {
			Href string `xml:"href"`
		} `xml:"response"`
	}
	f.must(xml.Unmarshal([]byte(f.expectStatus(207, "PROPFIND", path, "", "Depth: "+depth).body), &response))
	var list []string
	for _, r := range response.Responses {
		name, err := url.PathUnescape(strings.TrimPrefix(r.Href, "/shares/share-1"))
		f.must(err)
		list = append(list, name)
	}
	slices.Sort(list)
	return list
}

func TestURLPathValidation(t *testing.T) {
	f := newFixture(t)
	f.writeFile("dir/file", "content")
	f.must(os.WriteFile(filepath.Join(f.spec.Root, "..", "beside"), []byte("secret"), 0o644))
	f.mustExport()
	for path, want := range map[string]int{
		"/shares/share-1/dir/file":                         200,
		"/shares/share-1//dir///file":                      200,
		"/shares/share-1/d%69r/file":                       200,
		"/shares/share-1/../share-1/dir/file":              400,
		"/shares/share-1/dir/../dir/file":                  400,
		"/shares/share-1/dir/./file":                       400,
		"/shares/share-1/../beside":                        400,
		"/shares/share-1/%2e%2e/beside":                    400,
		"/shares/share-1/%2e%2e%2fbeside":                  400,
		"/shares/share-1/..%2Fbeside":                      400,
		"/shares/share-1/dir%2ffile":                       400,
		"/shares/share-1/dir/file%00":                      400,
		"/shares/share-1/..%5cbeside":                      404, // A backslash is an ordinary character.
		"/shares/share-1/%252e%252e/beside":                404, // Double encoding yields an ordinary name.
		"/shares/share-1/.../beside":                       404,
		"/shares/share-1/" + repeatString("n", 300):        414,
		"/shares/share-1/dir/file/" + repeatString("n", 9): 404,
		"/shares/share-1":                                  405,
		"/shares/share-10/dir/file":                        503,
		"/shares/share/dir/file":                           503,
		"/snapshots/share-1/dir/file":                      503,
		"/shares/":                                         404,
		"/shares":                                          404,
		"/":                                                404,
		"/other/share-1/dir/file":                          404,
	} {
		r := httptest.NewRequest("GET", "https://host"+path, nil)
		r.RemoteAddr = "127.0.0.1:1"
		w := httptest.NewRecorder()
		f.e.ServeHTTP(w, r)
		if w.Code != want || strings.Contains(w.Body.String(), "secret") {
			t.Errorf("GET %s: %d %q, want %d", path, w.Code, w.Body, want)
		}
	}
	f.expectStatus(201, "PUT", "/d%C3%BCr%20%26%20%3Cd%C3%BCnn%3E%0A", "umlauts, markup and a line break")
	if listed := f.listPaths("/", "1"); !slices.Contains(listed, "/dür & <dünn>\n") {
		t.Errorf("PROPFIND lists %q", listed)
	}
	f.expectStatus(400, "MOVE", "/dir/file", "", "Destination: /../beside")
	f.expectStatus(400, "COPY", "/dir/file", "", "Destination: /%2e%2e/beside")
	f.expectFileContent("dir/file", "content")
}

func repeatString(s string, n int) string { return strings.Repeat(s, n) }

// TestFIFODoesNotBlockRequests checks that a FIFO without a writer blocks no request.
func TestFIFODoesNotBlockRequests(t *testing.T) {
	f := newFixture(t)
	f.must(syscall.Mkfifo(filepath.Join(f.spec.Root, "fifo"), 0o644))
	f.mustExport()
	f.expectStatus(403, "GET", "/fifo", "")
	if list := f.expectStatus(207, "PROPFIND", "/", "", "Depth: 1"); !strings.Contains(list.body, "/fifo<") {
		t.Errorf("a FIFO is missing in %s", list.body)
	}
	f.expectStatus(403, "COPY", "/fifo", "", "Destination: /copy")
	f.expectStatus(403, "PUT", "/fifo", "x")
	f.expectStatus(204, "DELETE", "/fifo", "")
}

func TestGetRangesAndHeaders(t *testing.T) {
	f := newFixture(t)
	f.writeFile("page.html", "<script>0123456789</script>")
	f.mustExport()
	part := f.expectStatus(206, "GET", "/page.html", "", "Range: bytes=8-17")
	if part.body != "0123456789" || part.header.Get("Content-Range") != "bytes 8-17/27" {
		t.Errorf("range: %q %q", part.body, part.header.Get("Content-Range"))
	}
	f.expectStatus(416, "GET", "/page.html", "", "Range: bytes=100-")
	head := f.expectStatus(200, "HEAD", "/page.html", "")
	for name, want := range map[string]string{
		"Content-Length": "27", "Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": "sandbox", "X-Content-Type-Options": "nosniff",
	} {
		if got := head.header.Get(name); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}

// TestListLargeTree lists more files than one getdents call returns, and more than a process may
// have open.
func TestListLargeTree(t *testing.T) {
	const dirs, files = 4, 1100
	f := newFixture(t)
	for d := range dirs {
		for n := range files {
			f.writeFile(fmt.Sprintf("d%d/f%d", d, n), "")
		}
	}
	f.mustExport()
	for _, c := range []struct {
		path, depth string
		want        int
	}{
		{"/", "infinity", 1 + dirs*(1+files)}, {"/d2", "1", 1 + files}, {"/", "1", 1 + dirs}, {"/", "0", 1},
	} {
		if n := strings.Count(f.expectStatus(207, "PROPFIND", c.path, "", "Depth: "+c.depth).body, "</D:response>"); n != c.want {
			t.Errorf("PROPFIND %s of depth %s lists %d entries, want %d", c.path, c.depth, n, c.want)
		}
	}
}
