package webdav

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const proppatch = `<D:propertyupdate xmlns:D="DAV:" xmlns:Z="urn:schemas-microsoft-com:" xmlns:A="http://apache.org/dav/props/" xmlns:X="urn:x">%s</D:propertyupdate>`

// expectProppatch sends a PROPPATCH and checks the status reported for its properties.
func (f *fixture) expectProppatch(status int, path, what string) {
	f.Helper()
	if got := f.expectStatus(207, "PROPPATCH", path, fmt.Sprintf(proppatch, what)); !strings.Contains(got.body, fmt.Sprintf("HTTP/1.1 %d ", status)) {
		f.Errorf("PROPPATCH %s: %.300s, want %d", path, got.body, status)
	}
}

// expectProperties requests the named properties and checks that the response contains each wanted
// text.
func (f *fixture) expectProperties(path, names string, want ...string) {
	f.Helper()
	body := `<D:propfind xmlns:D="DAV:" xmlns:Z="urn:schemas-microsoft-com:" xmlns:A="http://apache.org/dav/props/" xmlns:X="urn:x"><D:prop>` + names + `</D:prop></D:propfind>`
	got := f.expectStatus(207, "PROPFIND", path, body, "Depth: 0")
	for _, text := range want {
		if !strings.Contains(got.body, text) {
			f.Errorf("PROPFIND %s %s: no %q in %s", path, names, text, got.body)
		}
	}
}

// TestPropertiesStayWithFile checks that client-defined properties survive PUT, COPY, MOVE and a
// restart.
func TestPropertiesStayWithFile(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	f.expectProperties("/file", "<X:colour/>", "404 Not Found")
	f.expectProppatch(200, "/file", `<D:set><D:prop><X:colour xml:lang="en">red <X:b>&amp; blue</X:b></X:colour><X:gone/></D:prop></D:set>`)
	f.expectProppatch(200, "/file", `<D:remove><D:prop><X:gone/></D:prop></D:remove>`)
	f.expectStatus(204, "PUT", "/file", "new")
	f.expectStatus(201, "COPY", "/file", "", "Destination: /copy")
	f.expectStatus(201, "MOVE", "/file", "", "Destination: /moved")
	f.restartExporter()
	for _, path := range []string{"/copy", "/moved"} {
		f.expectProperties(path, "<X:colour/>", "red ", "&amp; blue", "200 OK")
		f.expectProperties(path, "<X:gone/>", "404 Not Found")
		if all := f.expectStatus(207, "PROPFIND", path, "", "Depth: 0"); !strings.Contains(all.body, "red ") || !strings.Contains(all.body, "creationdate") {
			t.Errorf("PROPFIND of everything has %s", all.body)
		}
	}
	f.expectProppatch(507, "/copy", `<D:set><D:prop><X:colour>`+strings.Repeat("x", 70<<10)+`</X:colour></D:prop></D:set>`)
	f.expectProperties("/copy", "<X:colour/>", "red ")
	f.expectProppatch(403, "/copy", `<D:set><D:prop><D:getetag>x</D:getetag></D:prop></D:set>`)
	f.expectStatus(400, "PROPFIND", "/copy", `<D:propfind xmlns:D="DAV:"><D:prop><Q:x xmlns:Q=""/></D:prop></D:propfind>`)
}

// TestPropertiesMapToFileAttributes checks that the date and executable properties map to the
// file's real attributes in both directions.
func TestPropertiesMapToFileAttributes(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize, f.spec.Size = true, 1<<20
	f.mustExport()
	then := time.Date(2020, 2, 3, 4, 5, 6, 0, time.UTC)
	modified := func(name string) time.Time {
		t.Helper()
		info, err := os.Stat(filepath.Join(f.spec.Root, name))
		f.must(err)
		return info.ModTime().UTC().Truncate(time.Second)
	}
	if got := f.expectStatus(201, "PUT", "/synced", "123", fmt.Sprintf("X-OC-Mtime: %d", then.Unix())); got.header.Get("X-OC-Mtime") != "accepted" || !modified("synced").Equal(then) {
		t.Errorf("modification time = %s, X-OC-Mtime response header = %q", modified("synced"), got.header.Get("X-OC-Mtime"))
	}
	first := f.expectStatus(200, "GET", "/synced", "").header.Get("ETag")
	if second := f.expectStatus(204, "PUT", "/synced", "456", fmt.Sprintf("X-OC-Mtime: %d", then.Unix())).header.Get("ETag"); second == first {
		t.Error("two versions with the same date have the same entity tag")
	}
	f.expectStatus(201, "PUT", "/windows", "x")
	f.expectProppatch(200, "/windows", `<D:set><D:prop><Z:Win32CreationTime>Sun, 06 Nov 1994 08:49:37 GMT</Z:Win32CreationTime>`+
		`<Z:Win32LastModifiedTime>Mon, 03 Feb 2020 04:05:06 GMT</Z:Win32LastModifiedTime><Z:Win32FileAttributes>00000020</Z:Win32FileAttributes></D:prop></D:set>`)
	if !modified("windows").Equal(then) {
		t.Errorf("modification time = %s", modified("windows"))
	}
	f.expectProperties("/windows", "<Z:Win32LastModifiedTime/><Z:Win32FileAttributes/><D:creationdate/>", "Mon, 03 Feb 2020 04:05:06 GMT", "00000020", "1994-11-06T08:49:37Z")
	f.expectProperties("/windows", "<A:executable/>", ">F<")
	f.expectProppatch(200, "/windows", `<D:set><D:prop><A:executable>T</A:executable></D:prop></D:set>`)
	f.expectProperties("/windows", "<A:executable/>", ">T<")
	if info, err := os.Stat(filepath.Join(f.spec.Root, "windows")); err != nil || info.Mode().Perm()&0o100 == 0 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	f.expectProperties("/", "<D:quota-available-bytes/><D:quota-used-bytes/>", fmt.Sprint(">", 1<<20-4, "<"), ">4<")
}

// TestEntityTagIsSameOnReplicas checks that the entity tag depends only on the modification time
// and size, not on the inode.
func TestEntityTagIsSameOnReplicas(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	tag := f.expectStatus(201, "PUT", "/file", "x").header.Get("ETag")
	at := filepath.Join(f.spec.Root, "file")
	info, err := os.Stat(at)
	f.must(err)
	other := filepath.Join(t.TempDir(), "file")
	f.must(os.WriteFile(other, []byte("x"), 0o600))
	f.must(os.Chtimes(other, info.ModTime(), info.ModTime()))
	copied, err := os.Stat(other)
	f.must(err)
	if got := entityTag(copied); got != tag {
		t.Errorf("a replica has the entity tag %s, want %s", got, tag)
	}
}

const sharedLock = `<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:shared/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockinfo>`

// TestSharedLocks checks that several clients can hold a shared lock, even across a restart, and
// that it excludes other clients until the last holder releases it.
func TestSharedLocks(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.mustExport()
	var tokens []string
	for range 2 {
		got := f.expectStatus(200, "LOCK", "/file", sharedLock)
		if !strings.Contains(got.body, "<D:shared/>") {
			t.Errorf("the lock is not shared: %s", got.body)
		}
		tokens = append(tokens, got.header.Get("Lock-Token"))
	}
	f.restartExporter()
	f.expectProperties("/file", "<D:lockdiscovery/><D:supportedlock/>", "<D:shared/>", tokens[0][1:len(tokens[0])-1], tokens[1][1:len(tokens[1])-1])
	for _, token := range tokens {
		f.expectStatus(423, "LOCK", "/file", lockBody)
		f.expectStatus(423, "PUT", "/file", "x")
		f.expectStatus(204, "PUT", "/file", "mine", "If: ("+token+")")
		f.expectStatus(204, "UNLOCK", "/file", "", "Lock-Token: "+token)
	}
	f.acquireLock("/file")
	f.expectStatus(423, "LOCK", "/file", sharedLock)
}
