package webdav

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// newSyncPointSpec creates a directory with one file, and returns a spec that exports it as a
// standby's replicated snapshot (sync point).
func (f *fixture) newSyncPointSpec(name, content string) drivers.ExportSpec {
	f.Helper()
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "replica-1", Snapshot: cairn.SnapshotID(name)}, Share: "share-1", Epoch: 5,
		Root: filepath.Join(f.TempDir(), name), ReadOnly: true, Standby: true, Rules: []cairn.AccessRule{localhost},
	}
	f.must(os.Mkdir(spec.Root, 0o755))
	f.must(os.WriteFile(filepath.Join(spec.Root, "file"), []byte(content), 0o644))
	return spec
}

func (f *fixture) expectInUse(id drivers.ExportID, want bool) {
	f.Helper()
	if got, err := f.e.InUse(f.ctx, id); err != nil || got != want {
		f.Errorf("point %s is in use: %t (%v), want %t", id.Snapshot, got, err, want)
	}
}

// TestStandbySwitchesSnapshotWithoutDowntime checks that new requests read the next replicated
// snapshot, while a running download finishes from the previous one.
func TestStandbySwitchesSnapshotWithoutDowntime(t *testing.T) {
	f := newFixture(t)
	big := make([]byte, 64<<20) // The file is larger than the socket buffers.
	first, second := f.newSyncPointSpec("sync-1", string(big)), f.newSyncPointSpec("sync-2", "two")
	locations, err := f.e.Export(f.ctx, first)
	f.must(err)
	url := locations[0].URL + "file"
	if want := f.server.URL + "/replicas/replica-1/"; len(locations) != 1 || locations[0].URL != want || !locations[0].ReadOnly || locations[0].Preferred {
		t.Errorf("locations %+v, want %s, read-only", locations, want)
	}
	f.expectInUse(first.ID, false)
	req, err := http.NewRequestWithContext(f.ctx, http.MethodGet, url, nil)
	f.must(err)
	download, err := f.client.Do(req)
	f.must(err)
	defer download.Body.Close()
	f.expectInUse(first.ID, true)
	newLocations, err := f.e.Export(f.ctx, second)
	f.must(err)
	if newLocations[0] != locations[0] {
		t.Errorf("the location changed to %v", newLocations)
	}
	// Re-exporting the old snapshot, as a rule change does, must not give it precedence over the
	// new one.
	if _, err := f.e.Export(f.ctx, first); err != nil {
		t.Fatal(err)
	}
	f.expectReadFromSyncPoint(url, "two", "sync-2")
	f.expectInUse(first.ID, true)
	var n int64
	for chunk := make([]byte, 1<<20); ; {
		read, err := download.Body.Read(chunk)
		if n += int64(read); err != nil {
			break
		}
	}
	if n != int64(len(big)) || download.Header.Get(Point) != "sync-1" {
		t.Errorf("the running download ended after %d of %d bytes, from sync point %q", n, len(big), download.Header.Get(Point))
	}
	f.must(f.e.Unexport(f.ctx, first.ID))
	f.expectInUse(first.ID, false)
	f.expectReadFromSyncPoint(url, "two", "sync-2")
	f.must(f.e.Unexport(f.ctx, second.ID))
	f.expectStatusAtURL(http.StatusServiceUnavailable, "GET", url)
}

// requestURL sends a request to an absolute URL.
func (f *fixture) requestURL(method, url string) result {
	f.Helper()
	req, err := http.NewRequestWithContext(f.ctx, method, url, strings.NewReader("x"))
	f.must(err)
	res, err := roundTrip(f.client, req)
	f.must(err)
	return res
}

func (f *fixture) expectStatusAtURL(status int, method, url string) {
	f.Helper()
	if got := f.requestURL(method, url); got.status != status {
		f.Errorf("%s %s: %d %.100q, want %d", method, url, got.status, got.body, status)
	}
}

func (f *fixture) expectReadFromSyncPoint(url, content, point string) {
	f.Helper()
	got := f.requestURL("GET", url)
	if got.status != http.StatusOK || got.body != content || got.header.Get(Point) != point {
		f.Errorf("GET %s: %d %.20q from point %q, want %q from %q", url, got.status, got.body, got.header.Get(Point), content, point)
	}
}

// TestStandbyIsNeverWritable checks that a standby rejects writes regardless of its rules and spec,
// and is not served at the share's path.
func TestStandbyIsNeverWritable(t *testing.T) {
	f := newFixture(t)
	spec := f.newSyncPointSpec("sync-1", "one")
	spec.ReadOnly = false
	locations, err := f.e.Export(f.ctx, spec)
	f.must(err)
	for _, method := range []string{"PUT", "DELETE", "MKCOL", "PROPPATCH", "LOCK"} {
		f.expectStatusAtURL(http.StatusForbidden, method, locations[0].URL+"file")
	}
	f.expectStatusAtURL(http.StatusServiceUnavailable, "GET", f.server.URL+"/shares/share-1/file")
	f.expectStatusAtURL(http.StatusServiceUnavailable, "GET", f.server.URL+"/snapshots/sync-1/file")
	f.guard.setCheck(func(cairn.ReplicaID, uint64) error { return cairn.ErrStale })
	f.expectStatusAtURL(http.StatusServiceUnavailable, "GET", locations[0].URL+"file")
	spec.ID.Snapshot = ""
	if _, err := f.e.Export(f.ctx, spec); err == nil {
		t.Error("a standby was exported without a snapshot")
	}
}
