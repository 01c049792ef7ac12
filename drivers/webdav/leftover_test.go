package webdav

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestFailedStagingCleanupIsRetried checks that staging entries that a failing disk cannot remove
// still count as used, and are removed once the disk recovers.
func TestFailedStagingCleanupIsRetried(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "precious")
	f.writeFile("tree/a", "aaaa")
	f.spec.EnforceSize = true
	f.mustExport()
	x, _ := f.e.lookupExport(f.spec.ID)
	healthy, setStaging := x.staging, func(staging *os.Root) {
		release, err := x.requests.closeAndDrain(t.Context())
		f.must(err)
		defer release()
		x.staging = staging
	}
	failing, err := os.OpenRoot(f.spec.Staging)
	f.must(err)
	f.must(failing.Close())

	setStaging(failing)
	f.expectStatus(204, "DELETE", "/file", "")
	f.expectStatus(204, "DELETE", "/tree", "")
	f.must(os.WriteFile(filepath.Join(f.spec.Staging, "webdav-upload"), []byte("half"), 0o600))
	x.discardStaged(entry{dir: x.stagingDir, name: "webdav-upload"})
	x.retryGarbageRemoval()
	if left, err := os.ReadDir(f.spec.Staging); err != nil || len(left) != 3 {
		t.Fatalf("left while the disk fails: %v (%v)", left, err)
	}
	if got := f.usedBytes(); got != 12 {
		t.Errorf("used bytes = %d while deleted files remain in staging, want 12", got)
	}

	setStaging(healthy)
	x.retryGarbageRemoval()
	f.expectEmptyStaging()
	f.checkTrackedUsage()
}

// TestGarbageRemovalRetriesUntilDone checks that one retry covers all undeleted staging entries,
// and that retries continue until none remain.
func TestGarbageRemovalRetriesUntilDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var left garbageQueue
		var attempts []time.Duration
		start := time.Now()
		var retry func()
		retry = func() {
			attempts = append(attempts, time.Since(start))
			failing := len(attempts) < 3
			for _, e := range left.takeAll() {
				if failing {
					left.add(e, retry)
				}
			}
		}
		left.add(garbageEntry{name: "a"}, retry)
		left.add(garbageEntry{name: "b"}, retry)
		time.Sleep(time.Hour)
		synctest.Wait()
		if want := []time.Duration{cleanupInterval, 2 * cleanupInterval, 3 * cleanupInterval}; !slices.Equal(attempts, want) {
			t.Errorf("tried after %v, want %v", attempts, want)
		}
	})
}
