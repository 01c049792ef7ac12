package webdav

import (
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

func newFixtureWithSizeLimit(t *testing.T, size int64) *fixture {
	f := newFixture(t)
	f.spec.Size, f.spec.EnforceSize = size, true
	return f
}

func TestShareSizeLimitIsEnforced(t *testing.T) {
	const kib = 1024
	f := newFixtureWithSizeLimit(t, 100*kib)
	f.writeFile("dir/before", strings.Repeat("b", 30*kib))
	f.must(os.Symlink("before", filepath.Join(f.spec.Root, "dir/link"))) // A symbolic link adds no used bytes.
	f.mustExport()
	f.expectStatus(201, "PUT", "/a", strings.Repeat("a", 50*kib))
	refused := f.expectStatus(507, "PUT", "/b", strings.Repeat("b", 21*kib))
	if want := "share is full: 80KiB used of 100KiB and 0B being written, this needs 21KiB more; delete files or extend the share: no space left\n"; refused.body != want {
		t.Errorf("507 body = %q, want %q", refused.body, want)
	}
	f.expectAbsent("b")
	f.expectStatus(201, "PUT", "/b", strings.Repeat("b", 20*kib)) // This fills the share to the last byte.
	f.expectStatus(507, "PUT", "/c", "c")
	f.expectStatus(201, "PUT", "/empty", "")
	// The space of the replaced file is available to its replacement.
	f.expectStatus(204, "PUT", "/a", strings.Repeat("A", 50*kib))
	f.expectStatus(507, "PUT", "/a", strings.Repeat("A", 50*kib+1))
	f.expectStatus(507, "COPY", "/a", "", "Destination: /copy")
	f.expectStatus(507, "COPY", "/dir", "", "Destination: /copy")
	f.expectStatus(204, "COPY", "/b", "", "Destination: /a") // The copy is smaller than the file that it replaces.
	f.expectStatus(201, "MOVE", "/a", "", "Destination: /dir/a")
	f.expectStatus(204, "MOVE", "/dir/a", "", "Destination: /b")
	f.checkTrackedUsage()
	f.expectStatus(201, "COPY", "/dir", "", "Destination: /copy")
	f.expectStatus(204, "MOVE", "/b", "", "Destination: /copy")
	f.checkTrackedUsage()
	f.expectStatus(204, "DELETE", "/dir", "")
	f.expectStatus(204, "DELETE", "/copy", "")
	if used := f.usedBytes(); used != 0 {
		t.Errorf("%d bytes are counted in an empty share", used)
	}
	f.checkTrackedUsage()
	f.expectEmptyStaging()
}

func TestChunkedUploadIsLimitedBySize(t *testing.T) {
	f := newFixtureWithSizeLimit(t, 1000)
	f.writeFile("file", strings.Repeat("o", 600))
	f.mustExport()
	for path, c := range map[string]struct {
		bytes, status int
	}{
		"/file": {1000, 204}, "/new": {1, 507}, "/none": {0, 201},
	} {
		if path != "/file" && f.usedBytes() != 1000 {
			f.expectStatus(204, "PUT", "/file", strings.Repeat("f", 1000))
		}
		w, response, err := startUpload(f.ctx, f.server, f.client, f.url(path), "")
		f.must(err)
		// Ignore a write error, because the HTTP response reports any failure.
		_, _ = io.WriteString(w, strings.Repeat("n", c.bytes))
		_ = w.Close()
		if res := <-response; res.err != nil || res.status != c.status {
			t.Errorf("%s: %d %q %v, want %d", path, res.status, res.body, res.err, c.status)
		}
	}
	f.checkTrackedUsage()
}

// TestConcurrentUploadsCannotExceedSize runs uploads that each fit in the share, but do not all fit
// together.
func TestConcurrentUploadsCannotExceedSize(t *testing.T) {
	f := newFixtureWithSizeLimit(t, 10_000)
	f.mustExport()
	var stored, refused atomic.Int64
	var workers sync.WaitGroup
	for n := range parallel {
		workers.Go(func() {
			switch res := f.sendRequest("PUT", fmt.Sprintf("/%d", n), strings.Repeat("x", 3000)); res.status {
			case 201:
				stored.Add(1)
			case 507:
				refused.Add(1)
			default:
				t.Errorf("%d %q %v", res.status, res.body, res.err)
			}
		})
	}
	workers.Wait()
	if stored.Load() != 3 || refused.Load() != parallel-3 {
		t.Errorf("%d uploads of 3000 bytes were stored in 10000, %d refused", stored.Load(), refused.Load())
	}
	f.checkTrackedUsage()
	// An upload in progress has already reserved its space, and releases it when interrupted.
	f.expectStatus(204, "DELETE", "/"+f.firstFileName(), "")
	w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/slow"), strings.Repeat("s", 4000))
	f.must(err)
	f.expectStatus(507, "PUT", "/late", "x")
	_ = w.CloseWithError(errors.New("the client died"))
	<-response
	f.waitFor("the space is released", func() bool { return f.sendRequest("PUT", "/late", strings.Repeat("l", 4000)).status == 201 })
	f.checkTrackedUsage()
}

func (f *fixture) firstFileName() string {
	f.Helper()
	entries, err := os.ReadDir(f.spec.Root)
	f.must(err)
	return entries[0].Name()
}

// TestRepeatedExportDoesNotRecountUsage adds a file behind the exporter's back to detect whether
// Export walks the directory again.
func TestRepeatedExportDoesNotRecountUsage(t *testing.T) {
	f := newFixtureWithSizeLimit(t, 1000)
	f.writeFile("file", "12345")
	f.mustExport()
	f.writeFile("from-outside", "1234567890")
	f.spec.Size = 2000
	f.mustExport()
	if used := f.usedBytes(); used != 5 {
		t.Errorf("a repeated Export recounted the usage: %d", used)
	}
	f.expectStatus(201, "PUT", "/more", strings.Repeat("m", 1995)) // The new size applies.
	f.expectStatus(507, "PUT", "/too-much", "x")
	f.spec.Size = 1000 // With a size below the usage, only writes that need no space succeed.
	f.mustExport()
	f.expectStatus(204, "PUT", "/more", strings.Repeat("m", 1995))
	f.expectStatus(507, "PUT", "/more", strings.Repeat("m", 1996))
	f.expectStatus(204, "PUT", "/more", "m")

	// Other writers may have changed a read-only export, so usage is recounted when it becomes
	// writable.
	f.spec.ReadOnly = true
	f.mustExport()
	f.spec.ReadOnly = false
	f.mustExport()
	f.checkTrackedUsage()
}

func TestReservationNeverOverflows(t *testing.T) {
	l := &spaceTracker{size: cairn.MaxSize, used: 10}
	a, b := l.newReservation(0), l.newReservation(0)
	if err := a.grow(cairn.MaxSize - 20); err != nil {
		t.Fatal(err)
	}
	if err := b.grow(math.MaxInt64); !errors.Is(err, cairn.ErrNoSpace) {
		t.Errorf("a reservation of MaxInt64: %v", err)
	}
	if err := b.grow(11); !errors.Is(err, cairn.ErrNoSpace) {
		t.Errorf("one byte too many: %v", err)
	}
	if err := b.grow(10); err != nil {
		t.Errorf("the last bytes: %v", err)
	}
	a.cancel()
	b.commit()
	if l.used != 20 || l.reserved != 0 {
		t.Errorf("used %d, reserved %d", l.used, l.reserved)
	}
}

// TestTrackedUsageMatchesDiskAfterRandomWrites runs random, colliding changes from many clients and
// then compares the space accounting with the directory.
func TestTrackedUsageMatchesDiskAfterRandomWrites(t *testing.T) {
	seed := testseed.Get(t)
	f := newFixtureWithSizeLimit(t, 50_000)
	f.mustExport()
	paths := []string{"/a", "/b", "/d", "/d/a", "/d/b", "/d/e", "/d/e/a", "/f", "/f/a"}
	var workers sync.WaitGroup
	for w := range 8 {
		workers.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(w)))
			pick := func() string { return paths[random.IntN(len(paths))] }
			for range 60 {
				var res result
				switch random.IntN(7) {
				case 0:
					res = f.sendRequest("DELETE", pick(), "")
				case 1:
					res = f.sendRequest("MOVE", pick(), "", "Destination: "+pick())
				case 2:
					res = f.sendRequest("COPY", pick(), "", "Destination: "+pick())
				case 3:
					res = f.sendRequest("MKCOL", pick(), "")
				case 4:
					res = f.sendRequest("PROPPATCH", pick(), proppatchOfSize(random.IntN(3000)))
				default:
					res = f.sendRequest("PUT", pick(), strings.Repeat("x", random.IntN(5000)))
				}
				if res.err != nil || res.status == 500 {
					t.Errorf("seed %d: %d %q %v", seed, res.status, res.body, res.err)
				}
			}
		})
	}
	workers.Wait()
	f.checkTrackedUsage()
	f.expectEmptyStaging()
	if log := f.log.String(); log != "" {
		t.Errorf("seed %d: logged:\n%s", seed, log)
	}
}
