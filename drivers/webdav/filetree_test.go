package webdav

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// TestPathsLongerThanPathMax checks that paths longer than the kernel's limit are served normally.
func TestPathsLongerThanPathMax(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize = true
	f.mustExport()
	name := "/" + strings.Repeat("x", 200)
	path := ""
	for range 25 {
		path += name
		f.expectStatus(201, "MKCOL", path, "")
	}
	f.expectStatus(201, "PUT", path+"/file", "text")
	if got := f.expectStatus(200, "GET", path+"/file", "").body; got != "text" {
		t.Errorf("GET: %q", got)
	}
	f.expectStatus(207, "PROPFIND", path, "", "Depth: 1")
	f.expectStatus(201, "COPY", name, "", "Destination: /copy")
	f.expectStatus(201, "MOVE", "/copy", "", "Destination: "+path+"/moved")
	f.expectStatus(200, "GET", path+"/moved"+strings.TrimPrefix(path, name)+"/file", "")
	f.checkTrackedUsage()
	f.expectStatus(204, "DELETE", name, "")
	f.expectEmptyStaging()
	if got := f.usedBytes(); got != 0 {
		t.Errorf("used bytes = %d after deleting everything, want 0", got)
	}
}

// TestListingDepthIsLimited checks that a listing of a very deep tree fails instead of using
// unbounded memory.
func TestListingDepthIsLimited(t *testing.T) {
	f := newFixture(t)
	top, err := tree.Open(unix.AT_FDCWD, f.spec.Root)
	f.must(err)
	defer top.Release()
	at := tree.NewCursor(top)
	defer at.Close()
	for range maxListDepth + 2 {
		f.must(unix.Mkdirat(at.Dir().FD(), "d", 0o755))
		f.must(at.Down("d"))
	}
	f.mustExport()
	f.expectStatus(207, "PROPFIND", "/", "", "Depth: 1")
	if listed := f.sendRequest("PROPFIND", "/", "", "Depth: infinity"); listed.status == 207 && strings.Contains(listed.body, "</D:multistatus>") {
		t.Error("a truncated listing looks complete")
	}
}

// TestHardLinkedFileCountsOnce checks that a file with several hard links counts once, until the
// last link is removed.
func TestHardLinkedFileCountsOnce(t *testing.T) {
	f := newFixture(t)
	f.writeFile("a", "0123456789")
	for _, name := range []string{"b", "c"} {
		f.must(os.Link(filepath.Join(f.spec.Root, "a"), filepath.Join(f.spec.Root, name)))
	}
	f.spec.EnforceSize = true
	f.mustExport()
	for _, step := range []struct {
		method, path, body string
		used               int64
	}{
		{"", "", "", 10}, {"DELETE", "/a", "", 10}, {"PUT", "/b", "new", 13}, {"PUT", "/c", "newer", 8}, {"DELETE", "/c", "", 3},
	} {
		if step.method != "" {
			f.expectStatus(204, step.method, step.path, step.body)
		}
		if got := f.usedBytes(); got != step.used {
			t.Errorf("after %s %s %d bytes are used, want %d", step.method, step.path, got, step.used)
		}
	}
}

// TestCopyPreservesHoles checks that a copy of a sparse file stays sparse on disk, but counts with
// its full size.
func TestCopyPreservesHoles(t *testing.T) {
	f := newFixture(t)
	f.writeFile("sparse", "begin")
	f.must(os.Truncate(filepath.Join(f.spec.Root, "sparse"), 64<<20))
	f.spec.EnforceSize, f.spec.Size = true, 100<<20
	f.mustExport()
	f.expectStatus(507, "COPY", "/sparse", "", "Destination: /copy")
	f.spec.Size = 200 << 20
	f.mustExport()
	f.expectStatus(201, "COPY", "/sparse", "", "Destination: /copy")
	info, err := os.Stat(filepath.Join(f.spec.Root, "copy"))
	f.must(err)
	if blocks := info.Sys().(*syscall.Stat_t).Blocks; info.Size() != 64<<20 || blocks*512 > 1<<20 {
		t.Errorf("the copy has %d bytes and takes %d", info.Size(), blocks*512)
	}
	f.checkTrackedUsage()
}
