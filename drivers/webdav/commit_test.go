package webdav

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// mutations has one request for each method that modifies files, and a function that detects its
// effect on disk.
var mutations = map[string]struct {
	method, path, to, body string
	done                   func(root string) bool
}{
	"PUT":    {"PUT", "/file", "", "new", fileHasContent("file", "new")},
	"DELETE": {"DELETE", "/file", "", "", pathIsMissing("file")},
	"MKCOL":  {"MKCOL", "/made", "", "", pathExists("made")},
	"MOVE":   {"MOVE", "/file", "/moved", "", pathExists("moved")},
	"COPY":   {"COPY", "/dir", "/copied", "", pathExists("copied")},
	"LOCK":   {"LOCK", "/locked", "", lockBody, pathExists("locked")},
}

func newMutationFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.writeFile("dir/file", "old")
	f.mustExport()
	return f
}

// TestCommitFailsAfterPermissionIsRevoked revokes a request's write permission in several ways
// after the request has started. Quiescing the export pauses the request between its initial
// permission check and the check at commit.
func TestCommitFailsAfterPermissionIsRevoked(t *testing.T) {
	reexport := func(change func(*drivers.ExportSpec)) func(*fixture) {
		return func(f *fixture) { change(&f.spec); f.mustExport() }
	}
	for how, c := range map[string]struct {
		revoke func(*fixture)
		status int
	}{
		"lease lost": {func(f *fixture) {
			f.guard.setCheck(func(cairn.ReplicaID, uint64) error { return cairn.ErrUnavailable })
		}, 503},
		"epoch over": {func(f *fixture) {
			f.guard.setCheck(func(cairn.ReplicaID, uint64) error { return cairn.ErrStale })
		}, 503},
		"fenced": {func(f *fixture) {
			// Set the fence directly, because Fence would wait for the writes that the test has
			// blocked.
			f.e.mu.Lock()
			defer f.e.mu.Unlock()
			f.e.fences[f.spec.ID.Replica] = 6
		}, 503},
		"demoted":          {reexport(func(s *drivers.ExportSpec) { s.ReadOnly = true }), 403},
		"demoted and back": {reexport(func(s *drivers.ExportSpec) { s.Epoch = 7 }), 503},
		"rule withdrawn":   {reexport(func(s *drivers.ExportSpec) { s.Rules = nil }), 403},
	} {
		for name, m := range mutations {
			t.Run(how+"/"+name, func(t *testing.T) {
				f := newMutationFixture(t)
				resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
				f.must(err)
				response := make(chan result, 1)
				go func() { response <- f.sendRequest(m.method, m.path, m.body, "Destination: "+m.to) }()
				f.waitForBlockedCommits(1)
				c.revoke(f)
				resume()
				if res := <-response; res.err != nil || res.status != c.status {
					t.Errorf("%d %q %v, want %d", res.status, res.body, res.err, c.status)
				}
				if m.done(f.spec.Root) {
					t.Errorf("a change was committed after its permission was revoked")
				}
				f.expectEmptyStaging()
			})
		}
	}
}

// waitForBlockedCommits waits until n requests are blocked before their commit. Their changes are
// then staged but not published.
func (f *fixture) waitForBlockedCommits(n int) {
	f.Helper()
	x, _ := f.e.lookupExport(f.spec.ID)
	f.waitFor("requests blocked before their commit", func() bool {
		x.writes.mu.Lock()
		defer x.writes.mu.Unlock()
		return x.writes.waiting == n
	})
}

// waitForSignal waits for the channel, and fails the test on timeout.
func (f *fixture) waitForSignal(signal <-chan struct{}) {
	f.Helper()
	select {
	case <-signal:
	case <-f.ctx.Done():
		f.Fatal("timed out waiting for a signal")
	}
}

func TestQuiesceBlocksEveryWriteMethod(t *testing.T) {
	for name, m := range mutations {
		t.Run(name, func(t *testing.T) {
			f := newMutationFixture(t)
			ctx, cancel := context.WithCancel(f.ctx)
			resume, err := f.e.Quiesce(ctx, f.spec.ID)
			f.must(err)
			response := make(chan result, 1)
			go func() { response <- f.sendRequest(m.method, m.path, m.body, "Destination: "+m.to) }()
			f.waitForBlockedCommits(1)
			if m.done(f.spec.Root) {
				t.Errorf("a change was committed while the export was quiesced")
			}
			f.expectStatus(200, "GET", "/dir/file", "")
			cancel() // Canceling the context resumes writes.
			if res := <-response; res.err != nil || res.status >= 300 || !m.done(f.spec.Root) {
				t.Errorf("after resume: %d %q %v", res.status, res.body, res.err)
			}
			resume()
		})
	}
}

// TestQuiesceFenceAndExportWaitForCommit checks that Quiesce, Fence and Export wait for a running
// commit until their context is done.
func TestQuiesceFenceAndExportWaitForCommit(t *testing.T) {
	f := newMutationFixture(t)
	entered, proceed := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(proceed) })
	defer release()
	f.e.disk.sync = func(file *os.File) error {
		close(entered)
		<-proceed
		return file.Sync()
	}
	response := make(chan result, 1)
	go func() { response <- f.sendRequest("MKCOL", "/made", "") }()
	f.waitForSignal(entered) // a commit is in progress
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	if _, err := f.e.Quiesce(ctx, f.spec.ID); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("Quiesce with a commit in progress: %v; want cairn.ErrTimeout", err)
	}
	if err := f.e.Fence(ctx, f.spec.ID.Replica, 6); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("Fence with a commit in progress: %v; want cairn.ErrTimeout", err)
	}
	demoted := f.spec
	demoted.Epoch, demoted.ReadOnly = 6, true
	if _, err := f.e.Export(ctx, demoted); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("Export read-only with a commit in progress: %v; want cairn.ErrTimeout", err)
	}
	release()
	if res := <-response; res.status != 201 {
		t.Errorf("the commit in progress: %d %s", res.status, res.body)
	}
	f.expectStatus(503, "MKCOL", "/late", "") // The fence applies although Fence timed out.
	f.must(f.e.Fence(f.ctx, f.spec.ID.Replica, 6))
}

func TestLeaseAndEpochErrorsMapToHTTPStatus(t *testing.T) {
	f := newMutationFixture(t)
	f.guard.setCheck(func(id cairn.ReplicaID, epoch uint64) error {
		if id != "replica-1" || epoch != 5 {
			return errors.New("asked about the wrong replica or epoch")
		}
		return nil
	})
	f.expectStatus(200, "GET", "/file", "")
	f.expectStatus(204, "PUT", "/file", "new")
	for cause, c := range map[error]struct {
		status int
		retry  string
	}{
		cairn.ErrUnavailable:           {503, "2"},
		cairn.ErrStale:                 {503, ""},
		errors.New("unexpected error"): {500, ""},
	} {
		f.guard.setCheck(func(cairn.ReplicaID, uint64) error { return cause })
		for _, method := range []string{"GET", "PROPFIND", "PUT", "DELETE"} {
			if res := f.expectStatus(c.status, method, "/file", "newer"); res.header.Get("Retry-After") != c.retry {
				t.Errorf("%v, %s: Retry-After %q, want %q", cause, method, res.header.Get("Retry-After"), c.retry)
			}
		}
	}
	f.expectFileContent("file", "new")
}

func TestFenceOutlivesTheExport(t *testing.T) {
	f := newMutationFixture(t)
	f.must(f.e.Fence(f.ctx, f.spec.ID.Replica, 6))
	f.must(f.e.Fence(f.ctx, f.spec.ID.Replica, 3)) // A lower epoch does not lower the fence.
	f.expectStatus(200, "GET", "/file", "")
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	f.expectExportFailsAsStale()
	f.spec.Epoch = 6
	f.mustExport()
	f.expectStatus(204, "PUT", "/file", "new")
}

func TestExportRejectsOlderEpoch(t *testing.T) {
	f := newMutationFixture(t)
	f.spec.Epoch = 4
	f.expectExportFailsAsStale()
	f.expectStatus(204, "PUT", "/file", "of epoch 5")
}

func (f *fixture) expectExportFailsAsStale() {
	f.Helper()
	if _, err := f.e.Export(f.ctx, f.spec); !errors.Is(err, cairn.ErrStale) {
		f.Errorf("Export of epoch %d: %v; want cairn.ErrStale", f.spec.Epoch, err)
	}
}

// TestUnexportAbortsDownloads checks that a client that has stopped reading cannot keep the export
// alive.
func TestUnexportAbortsDownloads(t *testing.T) {
	f := newFixture(t)
	f.must(os.WriteFile(filepath.Join(f.spec.Root, "large"), nil, 0o644))
	f.must(os.Truncate(filepath.Join(f.spec.Root, "large"), 1<<30))
	f.mustExport()
	resp, err := f.client.Get(f.url("/large"))
	f.must(err)
	defer resp.Body.Close()
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	if n, err := io.Copy(io.Discard, resp.Body); err == nil {
		t.Errorf("an aborted download succeeded with %d bytes", n)
	}
	f.expectStatus(503, "GET", "/large", "")
}

// TestUnexportDrainsShortRequests checks that a nearly finished upload succeeds during Unexport,
// while new requests get 503.
func TestUnexportDrainsShortRequests(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/file"), "first, ")
	f.must(err)
	withdrawn := make(chan error, 1)
	go func() { withdrawn <- f.e.Unexport(f.ctx, f.spec.ID) }()
	for f.sendRequest("GET", "/file", "").status != 503 { // Wait until the export rejects new requests.
		runtime.Gosched()
	}
	_, err = io.WriteString(w, "second")
	f.must(errors.Join(err, w.Close()))
	if res := <-response; res.status != 201 {
		t.Errorf("an upload that was nearly done: %d %s %v", res.status, res.body, res.err)
	}
	f.must(<-withdrawn)
	f.expectFileContent("file", "first, second")
}

func TestUnexportHonorsContext(t *testing.T) {
	f := newMutationFixture(t)
	entered, proceed := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(proceed) })
	defer release()
	f.guard.setCheck(func(cairn.ReplicaID, uint64) error { close(entered); <-proceed; return nil })
	response := make(chan result, 1)
	go func() { response <- f.sendRequest("GET", "/file", "") }()
	f.waitForSignal(entered)
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	for range 2 { // The second call must also time out, because the export still has a request.
		if err := f.e.Unexport(ctx, f.spec.ID); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("Unexport with a request in progress: %v; want cairn.ErrTimeout", err)
		}
	}
	f.expectStatus(503, "PUT", "/file", "new")
	release()
	<-response
	f.guard.setCheck(nil)
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	f.mustExport()
	f.expectStatus(204, "PUT", "/file", "new")
}

func TestExportRemovesOnlyItsOwnStagingEntries(t *testing.T) {
	f := newFixture(t)
	ours, tree := stagingPrefix("replica-1")+"X", stagingPrefix("replica-1")+"Y"
	f.must(os.WriteFile(filepath.Join(f.spec.Staging, ours), []byte("half"), 0o644))
	f.must(os.MkdirAll(filepath.Join(f.spec.Staging, tree, "deep"), 0o755))
	others := []string{stagingPrefix("replica-2") + "X", "of-the-pool"}
	for _, name := range others {
		f.must(os.WriteFile(filepath.Join(f.spec.Staging, name), []byte("keep"), 0o644))
	}
	f.mustExport()
	left, err := os.ReadDir(f.spec.Staging)
	f.must(err)
	if len(left) != 2 || left[0].Name() != "of-the-pool" || left[1].Name() != others[0] {
		t.Errorf("left in staging: %v; want %v", left, others)
	}
	// A repeated Export must not remove uploads in progress.
	w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/file"), "first, ")
	f.must(err)
	f.mustExport()
	_, err = io.WriteString(w, "second")
	f.must(err)
	f.must(w.Close())
	if res := <-response; res.status != 201 {
		t.Errorf("upload over a repeated Export: %d %s %v", res.status, res.body, res.err)
	}
	f.expectFileContent("file", "first, second")
}

// TestWritableReplicaIsPreferredForShareURL checks that the writable replica serves the path when a
// node exports two replicas of one share.
func TestWritableReplicaIsPreferredForShareURL(t *testing.T) {
	f := newFixture(t)
	f.writeFile("who", "standby")
	f.spec.ReadOnly = true
	f.mustExport()
	active := f.spec
	active.ID.Replica, active.ReadOnly, active.Root, active.Staging = "replica-9", false, t.TempDir(), t.TempDir()
	f.must(os.WriteFile(filepath.Join(active.Root, "who"), []byte("active"), 0o644))
	for range 2 {
		_, err := f.e.Export(f.ctx, active)
		f.must(err)
		f.mustExport() // The order of the exports does not matter.
		if got := f.expectStatus(200, "GET", "/who", "").body; got != "active" {
			t.Errorf("served by the %s replica", got)
		}
	}
	f.must(f.e.Unexport(f.ctx, active.ID))
	if got := f.expectStatus(200, "GET", "/who", "").body; got != "standby" {
		t.Errorf("served by the %s replica", got)
	}
}

// TestRootDirIsReopenedAfterReplacement checks that Export reopens a root directory that was
// replaced under the same name, as by a revert.
func TestRootDirIsReopenedAfterReplacement(t *testing.T) {
	f := newFixture(t)
	f.spec.EnforceSize = true
	f.writeFile("file", "before the revert")
	f.mustExport()
	f.must(os.Rename(f.spec.Root, f.spec.Root+"-old"))
	f.writeFile("file", "after")
	f.mustExport()
	if got := f.expectStatus(200, "GET", "/file", "").body; got != "after" {
		t.Errorf("served %q", got)
	}
	f.checkTrackedUsage()
}

func TestCloseAndDrainBlocksNewOperations(t *testing.T) {
	var g gate
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	ended, end := context.WithCancel(ctx)
	end()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(g.enter(ctx))
	if _, err := g.closeAndDrain(ended); !errors.Is(err, context.Canceled) {
		t.Fatalf("closeAndDrain on an occupied gate: %v", err)
	}
	must(g.enter(ctx)) // The canceled closeAndDrain must not block callers.
	g.leave()
	g.leave()
	first, err := g.closeAndDrain(ctx)
	must(err)
	// A second closeAndDrain succeeds while the first is still in effect.
	second, err := g.closeAndDrain(ctx)
	must(err)
	first()
	first() // A second release has no effect.
	if g.tryEnter() || !errors.Is(g.enter(ended), context.Canceled) {
		t.Fatal("entered a held gate")
	}
	second()
	if !g.tryEnter() {
		t.Fatal("the gate stays held")
	}
}

// TestCommitResponseReportsReplicaAndEpoch checks that responses to committed changes, and no
// others, carry the replica and epoch headers.
func TestCommitResponseReportsReplicaAndEpoch(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	expectEpoch := func(epoch string, res result) {
		t.Helper()
		if got := res.header.Get(Epoch); got != epoch {
			t.Errorf("epoch %q, want %q", got, epoch)
		}
		if got := res.header.Get(Replica); (got == "replica-1") != (epoch != "") {
			t.Errorf("replica %q", got)
		}
	}
	expectEpoch("5", f.expectStatus(201, "PUT", "/a", "one"))
	f.spec.Epoch = 6
	f.mustExport()
	expectEpoch("6", f.expectStatus(204, "PUT", "/a", "two"))
	expectEpoch("6", f.expectStatus(201, "MKCOL", "/d", ""))
	expectEpoch("6", f.expectStatus(201, "MOVE", "/a", "", "Destination: /b"))
	expectEpoch("6", f.expectStatus(204, "DELETE", "/b", ""))
	expectEpoch("", f.expectStatus(409, "PUT", "/no/a", "x"))
	f.must(f.e.Fence(f.ctx, "replica-1", 7))
	expectEpoch("", f.expectStatus(503, "PUT", "/a", "x"))
}
