package shareserver

import (
	"errors"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// volumeFixture has one server on n1, which exports the mirrored shares a and b.
type volumeFixture struct {
	*fixture
	protocol cairn.Protocol
}

func runWithVolumes(t *testing.T, protocol cairn.Protocol, test func(volumeFixture)) {
	run(t, func(base *fixture) {
		f := volumeFixture{base, protocol}
		for _, id := range []cairn.ShareID{"a", "b"} {
			networktest.AddMirroredShare(f.View, f.mustApply, id, protocol,
				fsm.Placement{ID: cairn.ReplicaID(id + "n1"), Pool: cairn.MakePoolID("n1", "p")}, fsm.Placement{ID: cairn.ReplicaID(id + "n2"), Pool: cairn.MakePoolID("n2", "p")})
		}
		f.exportBoth()
		test(f)
	})
}

// startExport returns a channel for the result of exporting the share's active replica.
func (f volumeFixture) startExport(id cairn.ShareID) <-chan error {
	share, result := f.View().Share(id), make(chan error, 1)
	active := f.View().Replica(share.Active)
	go func() {
		spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: active.ID}, Share: id, Epoch: active.Epoch, Server: share.Server}
		_, err := f.actors[active.Node].Router(f.protocol, ownExporter{}).Export(f.Context(), spec)
		result <- err
	}()
	advanceTime(time.Second)
	return result
}

func (f volumeFixture) wantResult(result <-chan error, want error) {
	f.Helper()
	select {
	case err := <-result:
		if !errors.Is(err, want) {
			f.Fatalf("export: %v, want %v", err, want)
		}
	default:
		f.Fatal("the export still waits")
	}
}

func (f volumeFixture) wantWaiting(result <-chan error) {
	f.Helper()
	if len(result) > 0 {
		f.Fatalf("the export has not waited for its sibling: %v", <-result)
	}
}

func (f volumeFixture) exportBoth() {
	f.Helper()
	a, b := f.startExport("a"), f.startExport("b")
	f.wantResult(a, nil)
	f.wantResult(b, nil)
	f.running()[0].wantPaused("with both shares", false)
}

// unexportA removes the export of a on n1, and reports whether that has stopped the sandbox.
func (f volumeFixture) unexportA() bool {
	f.Helper()
	old := f.running()[0]
	if err := f.actors["n1"].Router(f.protocol, ownExporter{}).Unexport(f.Context(), drivers.ExportID{Replica: "an1"}); err != nil {
		f.Fatal(err)
	}
	advanceTime(time.Second)
	return f.running()[0] != old
}

func (f volumeFixture) handOverA() {
	f.Helper()
	f.mustApply(networktest.HandOver(f.View(), "an2"))
	if got, want := f.unexportA(), f.protocol == cairn.ProtocolNFS; got != want {
		f.Fatalf("the sandbox has restarted: %t, want %t", got, want)
	}
}

func TestNFSServerWaitsForReunion(t *testing.T) {
	runWithVolumes(t, cairn.ProtocolNFS, func(f volumeFixture) {
		f.handOverA()
		b := f.startExport("b")
		f.wantWaiting(b)
		f.mustApply(&fsm.PromoteShare{Share: "b", Replica: "bn2", Task: "task"})
		advanceTime(time.Second)
		f.wantResult(b, cairn.ErrStale)
		networktest.SettleMirrors(f.View, f.mustApply, "b")
		f.wantServer(f.View().Share("a").Server, cairn.ServerActive, "", "n2")
		a := f.startExport("a")
		f.wantWaiting(a)
		f.wantResult(f.startExport("b"), nil)
		f.wantResult(a, nil)
		f.running()[0].wantPaused("after the reunion", false)
	})
}

func TestNFSServerStopsWaitingForStrandedShare(t *testing.T) {
	runWithVolumes(t, cairn.ProtocolNFS, func(f volumeFixture) {
		f.handOverA()
		b := f.startExport("b")
		advanceTime(volumeWait - 3*time.Second)
		f.wantWaiting(b)
		advanceTime(2 * time.Second)
		f.wantResult(b, nil)
		box := f.running()[0]
		box.wantPaused("after the limit", false)
		if err := box.spec.Verify(f.Context()); err != nil {
			f.Fatal(err)
		}
		box.wantPaused("after the gate has opened", false)
	})
}

func TestSMBClientsWaitForStrandedShare(t *testing.T) {
	runWithVolumes(t, cairn.ProtocolSMB, func(f volumeFixture) {
		f.handOverA()
		f.wantResult(f.startExport("b"), nil)
		advanceTime(volumeWait - 3*time.Second)
		f.running()[0].wantPaused("before the limit", true)
		advanceTime(2 * time.Second)
		f.running()[0].wantPaused("after the limit", false)
	})
}

func TestRemountsRestartNFSServerWithinLimit(t *testing.T) {
	runWithVolumes(t, cairn.ProtocolNFS, func(f volumeFixture) {
		for i := range maxRestarts + 1 {
			if got, want := f.unexportA(), i < maxRestarts; got != want {
				f.Fatalf("remount %d has restarted the sandbox: %t, want %t", i, got, want)
			}
			f.running()[0].wantPaused("during the remount", true)
			f.exportBoth()
		}
	})
}

func TestDeletedShareDelaysNoSibling(t *testing.T) {
	runWithVolumes(t, cairn.ProtocolNFS, func(f volumeFixture) {
		f.mustApply(&fsm.DeleteShare{ID: "a"})
		if f.unexportA() {
			f.Error("the sandbox has restarted")
		}
		f.running()[0].wantPaused("after the deletion", false)
	})
}
