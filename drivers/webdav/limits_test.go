package webdav

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

func proppatchOfSize(bytes int) string {
	return fmt.Sprintf(proppatch, "<D:set><D:prop><X:a>"+strings.Repeat("v", bytes)+"</X:a></D:prop></D:set>")
}

func repeatNumbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

// measureAllocations calls the do function and returns the bytes that it allocated, including
// garbage.
func measureAllocations(do func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func liveHeapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestXMLMemoryUseIsBounded(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "x")
	f.mustExport()
	long := ` xmlns:n="urn:` + strings.Repeat("0", 20_000) + `"`
	update := func(attributes, properties string) string {
		return `<D:propertyupdate xmlns:D="DAV:"><D:set><D:prop` + attributes + `>` + properties + `</D:prop></D:set></D:propertyupdate>`
	}
	find := `<D:propfind xmlns:D="DAV:"` + long + `><D:prop>` + repeatNumbered("<n:p%d/>", 100) + `</D:prop></D:propfind>`
	for name, test := range map[string]struct {
		method, body string
		want         int
	}{
		"long namespace":          {"PROPPATCH", update(long, repeatNumbered("<n:p%d/>", 5000)), 413},
		"namespace in a value":    {"PROPPATCH", update(long, "<a>"+strings.Repeat("<n:p/>", 4000)+"</a>"), 413},
		"namespace of attributes": {"PROPPATCH", update(long, "<a>"+strings.Repeat(`<p n:a=""/>`, 4000)+"</a>"), 413},
		"long language":           {"PROPPATCH", update(` xml:lang="`+strings.Repeat("e", 100_000)+`"`, repeatNumbered("<p%d/>", 4000)), 413},
		"many elements":           {"PROPPATCH", update("", strings.Repeat("<a/>", 200_000)), 413},
		"many attributes":         {"PROPPATCH", update("", "<a"+strings.Repeat(` a=""`, 200_000)+"/>"), 413},
		"deep":                    {"LOCK", strings.Repeat("<a>", 300_000), 413},
		"list":                    {"PROPFIND", find, 413},
		"too large":               {"PROPPATCH", proppatchOfSize(maxXML), 400},
		"many ordinary names":     {"PROPPATCH", update(` xmlns:n="urn:schemas-microsoft-com:"`, repeatNumbered("<n:p%d/>", 4000)), 207},
		"text that is escaped":    {"PROPPATCH", update("", "<a>"+strings.Repeat(`"`, maxXMLText-10)+"</a>"), 207},
		"too much text":           {"PROPPATCH", proppatchOfSize(maxXMLText), 413},
	} {
		var got result
		if bytes := measureAllocations(func() { got = f.sendRequest(test.method, "/file", test.body) }); got.status != test.want || bytes > 64<<20 {
			t.Errorf("%s: status %d (%v) and %d MiB, want %d", name, got.status, got.err, bytes>>20, test.want)
		}
	}
	for body, want := range map[string]bool{"": true, find: false, strings.Repeat("<a>", 100): false} {
		if got := CheckPropfind(httptest.NewRecorder(), httptest.NewRequest("PROPFIND", "/", strings.NewReader(body))); got != want {
			t.Errorf("CheckPropfind(%.20q) = %v", body, got)
		}
	}
}

func TestLargeRequestsShareAMemoryBudget(t *testing.T) {
	f := newFixture(t)
	for i := range 500 {
		f.writeFile(fmt.Sprintf("large/%0250d", i), "")
	}
	f.writeFile("small/file", "")
	f.mustExport()
	x, _ := f.e.lookupExport(f.spec.ID)
	other := memoryClaim{export: x}
	f.must(other.grow(unbudgetedMemory + 2*nodeMemory)) // A single large request may exceed the budget.
	f.expectStatus(207, "PROPFIND", "/small", "", "Depth: 1")
	f.expectStatus(207, "PROPPATCH", "/small", proppatchOfSize(1000))
	f.expectStatus(503, "PROPPATCH", "/small", proppatchOfSize(20_000))
	if got := f.expectStatus(503, "PROPFIND", "/large", "", "Depth: 1"); got.header.Get("Retry-After") == "" {
		t.Error("no Retry-After")
	}
	if got := f.sendRequest("PROPFIND", "/", "", "Depth: infinity"); got.err == nil {
		t.Error("an incomplete list looks complete")
	}
	if err := other.grow(soleRequestMemory); err == nil {
		t.Error("a single request's memory is not limited")
	}
	other.release(other.bytes)
	if got := f.expectStatus(207, "PROPFIND", "/", "", "Depth: infinity"); strings.Count(got.body, "<D:response>") != 504 {
		t.Errorf("%d entries are listed", strings.Count(got.body, "<D:response>"))
	}
	f.waitFor("the budget is free", func() bool {
		f.e.memory.mu.Lock()
		defer f.e.memory.mu.Unlock()
		return f.e.memory.used == 0 && x.memoryUsed == 0
	})
}

func TestRangeCountAndPathDepthAreLimited(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", strings.Repeat("x", 10_000))
	f.mustExport()
	f.expectStatus(206, "GET", "/file", "", "Range: bytes=0-0"+strings.Repeat(",0-0", maxRanges-1))
	f.expectStatus(200, "GET", "/file", "", "Range: bytes=0-0"+strings.Repeat(",0-0", maxRanges))
	deep := strings.Repeat("/a", maxPathNames+1)
	f.expectStatus(414, "PUT", deep, "")
	f.expectStatus(414, "COPY", "/file", "", "Destination: "+deep)
}

// newFixtureWithoutFsync returns a fixture that enforces a size and skips fsync.
func newFixtureWithoutFsync(t *testing.T, size int64) *fixture {
	f := newFixtureWithSizeLimit(t, size)
	f.e.disk = disk{sync: func(*os.File) error { return nil }, syncAll: func(*os.File) error { return nil }}
	return f
}

func TestLocksAreBounded(t *testing.T) {
	f := newFixtureWithoutFsync(t, 1<<20)
	f.mustExport()
	body := strings.Replace(sharedLock, "</D:lockinfo>", "<D:owner>"+strings.Repeat("o", 12<<10)+"</D:owner></D:lockinfo>", 1)
	before, token := liveHeapBytes(), ""
	for i := range lockLimit(f.spec.Size) {
		token = f.expectStatus(201, "LOCK", fmt.Sprintf("/%d", i), body).header.Get("Lock-Token")
	}
	if grown := liveHeapBytes() - before; grown > 2<<20 {
		t.Errorf("the locks retain %d KiB", grown>>10)
	}
	f.expectStatus(507, "LOCK", "/more", lockBody)
	f.expectAbsent("more")
	f.expectStatus(204, "UNLOCK", fmt.Sprintf("/%d", lockLimit(f.spec.Size)-1), "", "Lock-Token: "+token)
	f.expectStatus(201, "LOCK", "/more", lockBody)
	f.checkTrackedUsage()

	f.spec.Size = 1 << 30
	f.mustExport()
	for range maxSharedLocks - 1 {
		f.expectStatus(200, "LOCK", "/0", sharedLock)
	}
	f.expectStatus(507, "LOCK", "/0", sharedLock)
}

// TestMetadataCountsAgainstShareSize fills a share with small entries and compares its size with
// the blocks that the file system really uses.
func TestMetadataCountsAgainstShareSize(t *testing.T) {
	const size = 256 << 10
	for name, add := range map[string]func(f *fixture, path string) result{
		"folders":     func(f *fixture, path string) result { return f.sendRequest("MKCOL", path, "") },
		"empty files": func(f *fixture, path string) result { return f.sendRequest("PUT", path, "") },
		"tiny files":  func(f *fixture, path string) result { return f.sendRequest("PUT", path, "x") },
		"copies":      func(f *fixture, path string) result { return f.sendRequest("COPY", "/top", "", "Destination: "+path) },
		"properties": func(f *fixture, path string) result {
			if got := f.sendRequest("MKCOL", path, ""); got.status != 201 {
				return got
			}
			return f.sendRequest("PROPPATCH", path, proppatchOfSize(3500))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureWithoutFsync(t, size)
			f.mustExport()
			f.expectStatus(201, "MKCOL", "/top", "")
			for i := 0; add(f, fmt.Sprintf("/top/%d", i)).status != http.StatusInsufficientStorage; i++ {
				if i > 1100 || name == "copies" && i > 10 {
					t.Fatal("the share is never full")
				}
			}
			var onDisk int64
			f.must(filepath.Walk(f.spec.Root, func(_ string, info fs.FileInfo, err error) error {
				if err == nil {
					onDisk += info.Sys().(*syscall.Stat_t).Blocks * 512
				}
				return err
			}))
			if onDisk > size+overheadAllowance(size) {
				t.Errorf("the share takes %d KiB", onDisk>>10)
			}
			f.checkTrackedUsage()
			f.expectEmptyStaging()
			f.expectStatus(204, "DELETE", "/top", "")
			f.expectStatus(201, "PUT", "/all", strings.Repeat("x", size))
			f.checkTrackedUsage()
		})
	}
}

// TestShareOverItsSizeStaysUsable covers shares that exceed their size because older releases did
// not count metadata overhead.
func TestShareOverItsSizeStaysUsable(t *testing.T) {
	f := newFixtureWithoutFsync(t, 64<<10)
	for i := range 100 {
		f.writeFile(fmt.Sprintf("old/%d/file", i), "text")
	}
	f.mustExport()
	if got := f.expectStatus(507, "MKCOL", "/new", ""); !strings.Contains(got.body, "folders") {
		t.Errorf("the response does not explain the overhead: %s", got.body)
	}
	f.expectStatus(507, "LOCK", "/new", lockBody)
	f.expectProppatch(507, "/old", "<D:set><D:prop><X:a/></D:prop></D:set>")
	f.expectProperties("/", "<D:quota-available-bytes/>", ">0<")
	f.expectStatus(405, "MKCOL", "/old", "")
	f.expectStatus(200, "GET", "/old/1/file", "")
	f.expectStatus(204, "PUT", "/old/1/file", "other text")
	f.expectStatus(200, "LOCK", "/old/2/file", lockBody)
	f.expectStatus(201, "MOVE", "/old/3", "", "Destination: /moved")
	f.expectStatus(204, "MOVE", "/old/4", "", "Destination: /moved")
	f.checkTrackedUsage()
	for i := 10; i < 100; i++ {
		f.expectStatus(204, "DELETE", fmt.Sprintf("/old/%d", i), "")
	}
	f.expectStatus(201, "MKCOL", "/new", "")
	f.checkTrackedUsage()
}
