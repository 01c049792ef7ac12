package replica

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/fsm"
)

const lockBody = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`

// TestWebDAVLocksSurviveFailoverOnDirPool and TestWebDAVLocksSurviveFailoverOnBtrfs check that only
// the holder of a WebDAV lock can save the document after a promotion or a failover. The locks are
// replicated in the streams of the real drivers.
func TestWebDAVLocksSurviveFailoverOnDirPool(t *testing.T) {
	checkLocksSurviveFailover(t, dirPoolOpener(t), drivers.CapabilitiesOf(&dir.Pool{}))
}

func TestWebDAVLocksSurviveFailoverOnBtrfs(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) {
		checkLocksSurviveFailover(t, btrfsPoolOpener(t), drivers.CapabilitiesOf(&btrfs.Pool{}))
	})
}

func checkLocksSurviveFailover(t *testing.T, open func(*fleetNode) drivers.Pool, caps []cairn.Capability) {
	s := &fileFleet{fleet: newFleetWithPools(t, 2, cairn.FailoverAuto, caps, open)}
	s.advanceOneSyncInterval()
	if status, _ := s.sendWebDAV("PUT", "letter", "draft"); status != http.StatusCreated {
		t.Fatalf("PUT: %d", status)
	}
	s.advanceOneSyncInterval()
	status, header := s.sendWebDAV("LOCK", "letter", lockBody)
	token := header.Get("Lock-Token")
	if status != http.StatusOK {
		t.Fatalf("LOCK: %d", status)
	}
	saves := func(when string) {
		t.Helper()
		if status, _ := s.sendWebDAV("PUT", "letter", "of another client"); status != http.StatusLocked {
			t.Errorf("%s: another client gets %d", when, status)
		}
		if status, _ := s.sendWebDAV("PUT", "letter", when, "If", "("+token+")"); status != http.StatusNoContent {
			t.Errorf("%s: the lock holder gets %d", when, status)
		}
	}
	s.promoteReplica("r2") // The lock is the only change since the last sync point.
	saves("after a promotion")
	s.advanceOneSyncInterval()
	s.partitionAndMarkDown("node-2")
	s.failOver("r1", "kept-1")
	saves("after a failover")
	if status, _ := s.sendWebDAV("UNLOCK", "letter", "", "Lock-Token", token); status != http.StatusNoContent {
		t.Errorf("UNLOCK: %d", status)
	}
	s.bringNodeBackUp("node-2")
	s.advanceOneSyncInterval()
	s.promoteReplica("r2")
	if status, _ := s.sendWebDAV("PUT", "letter", "of another client"); status != http.StatusNoContent {
		t.Errorf("PUT by another client after the unlock = %d, want 204", status)
	}
}

type permissiveGuard struct{}

func (permissiveGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// sendWebDAV exports the active replica temporarily and sends it one request.
func (s *fileFleet) sendWebDAV(method, name, body string, headers ...string) (int, http.Header) {
	s.Helper()
	id := s.View().Share(fleetShare).Active
	object := s.statReplica(id)
	exporter := webdav.New(webdav.Config{BaseURL: "https://example.com", Guard: permissiveGuard{}, Logger: slog.New(slog.DiscardHandler)})
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: id}, Share: fleetShare, Root: object.Root, Staging: object.Staging, Epoch: object.Epoch, Size: object.Size,
		Rules: []cairn.AccessRule{{ID: "r", Kind: cairn.AccessIP, Who: "192.0.2.1", Level: cairn.AccessRW, State: cairn.RuleActive}},
	}
	_, err := exporter.Export(s.Context(), spec)
	mustSucceed(s, err)
	request := httptest.NewRequestWithContext(s.Context(), method, "/shares/"+string(fleetShare)+"/"+name, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	answer := httptest.NewRecorder()
	exporter.ServeHTTP(answer, request)
	mustSucceed(s, exporter.Unexport(s.Context(), spec.ID))
	return answer.Code, answer.Header()
}

// TestLocksAreDroppedByRevertCloneAndUnmanage checks that client locks do not survive a revert, a
// clone or the release of a share.
func TestLocksAreDroppedByRevertCloneAndUnmanage(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	f.putFile("a", "letter", "one")
	lock := func() {
		t.Helper()
		if status, text := f.doHTTP("LOCK", f.fileURL("a", "letter"), lockBody); status != http.StatusOK {
			t.Fatalf("LOCK: %d %s", status, text)
		}
	}
	lock()
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	f.reconcileShareUntilStable("a")
	f.putFile("a", "letter", "two")

	f.requestShare("b", func(c *fsm.CreateShare) { c.Share.Source = "snap1" })
	f.mustApply(t, newAllowCommand("b", "", cairn.AccessRW))
	f.reconcileShareUntilStable("b")
	f.putFile("b", "letter", "three")

	f.mustApply(t, &fsm.DeleteSnapshot{ID: "snap1"})
	f.reconcileShareUntilStable("a")
	lock()
	f.mustApply(t, &fsm.UnmanageShare{ID: "s-a", Task: "task-2", Release: "theirs"})
	f.reconcileShareUntilStable("a")
	left, err := os.ReadDir(filepath.Join(f.path, "theirs"))
	if err != nil || len(left) != 1 {
		t.Errorf("files after the release = %v (%v), want only the document", left, err)
	}
}
