package zfs_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// runReplicaLifecycle makes every driver call that needs no file data. TestLabRecordLifecycle
// records the resulting commands and their output on real ZFS, as a text file that can be reviewed.
// TestLifecycleMatchesTranscript replays that recording.
func runReplicaLifecycle(f *fixture, comment func(string)) {
	ctx := f.Context()
	checkResult := func(what string, err, want error) {
		f.Helper()
		if want == nil {
			must(f.T, err)
		} else {
			f.expectError(what, err, want)
		}
	}
	try := func(what string, want error, call func() error) {
		f.Helper()
		comment(what)
		checkResult(what, call(), want)
	}
	spec := func(id cairn.ReplicaID) drivers.CreateSpec {
		return drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8, Label: "web/docs:s"}
	}
	create := func(s drivers.CreateSpec) func() error {
		return func() error { _, err := f.p.Create(ctx, s); return err }
	}
	snapshot := func(id cairn.ReplicaID, snap cairn.SnapshotID) func() error {
		return func() error { _, err := f.p.CreateSnapshot(ctx, id, 2, snap); return err }
	}
	thick := spec("r2")
	thick.Specs = map[string]string{"zfs:thick": "true", "zfs:snapshot_reserve_percent": "20", "zfs:compression": "lz4"}
	group := []drivers.SnapshotRequest{{Replica: "r1", Epoch: 2, Snapshot: "g1"}, {Replica: "r2", Epoch: 2, Snapshot: "g2"}}
	var stream []byte

	try("stat of what is absent", cairn.ErrNotFound, func() error { _, err := f.p.Stat(ctx, "r1"); return err })
	try("create", nil, create(spec("r1")))
	try("create what is there", nil, create(spec("r1")))
	try("create, thick and with a reserve", nil, create(thick))
	try("snapshot, with a higher epoch", nil, snapshot("r1", "s1"))
	try("snapshot that is there", nil, snapshot("r1", "s1"))
	try("group snapshot", nil, func() error { return f.p.CreateGroupSnapshot(ctx, group) })
	try("record the active role", nil, func() error { return f.p.RecordActive(ctx, "r1", 2) })
	try("record the last use", nil, func() error { return f.p.WriteLastUse(ctx, "2026-01-02T03:04:05.000000006Z") })
	try("revert past a newer snapshot", nil, func() error { return f.p.Revert(ctx, "r1", 2, "s1") })
	try("revert to what lies aside", nil, func() error { return f.p.Revert(ctx, "r1", 2, "g1") })
	try("revert", nil, func() error { return f.p.Revert(ctx, "r1", 2, "g1") })
	try("clone", nil, func() error {
		clone := spec("r3")
		clone.Required = []string{"acltype=posix", "xattr=sa"}
		_, err := f.p.Clone(ctx, clone, "r1", "g1")
		return err
	})
	try("grow", nil, func() error { return f.p.Resize(ctx, "r2", 2, gib/7) })
	try("shrink", nil, func() error { return f.p.Resize(ctx, "r2", 2, gib/9) })
	try("usage", nil, func() error { _, err := f.p.Usage(ctx, "r1"); return err })
	try("seal", nil, func() error { return f.p.Seal(ctx, "r1", 3) })
	try("unseal", nil, func() error { return f.p.Unseal(ctx, "r1", 3) })
	try("read the required properties", nil, func() error { _, err := f.p.RequiredProperties(ctx, "r1"); return err })
	try("stale", cairn.ErrStale, func() error { return f.p.Seal(ctx, "r1", 2) })
	try("send from a base that is gone", cairn.ErrNotFound, func() error {
		return f.p.Send(ctx, "r1", drivers.SendSpec{Snapshot: "g1", Base: "s0"}, nil)
	})
	try("send", nil, func() error { stream = f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"}); return nil })
	try("receive", nil, func() error { return f.receiveBytes("r4", "s1", "", stream) })
	try("send what came since", nil, func() error { stream = f.sendToBytes("r1", drivers.SendSpec{Snapshot: "g1", Base: "s1"}); return nil })
	try("receive what came since", nil, func() error { return f.receiveBytes("r4", "g1", "s1", stream) })
	try("partial", nil, func() error { _, _, err := f.p.Partial(ctx, "r4"); return err })
	try("list", nil, func() error { _, err := f.p.List(ctx); return err })
	try("info", nil, func() error { _, err := f.p.Info(ctx); return err })
	try("revert a thick one past a newer snapshot", nil, func() error {
		must(f.T, snapshot("r2", "s2")())
		return f.p.Revert(ctx, "r2", 2, "g2")
	})
	try("delete the snapshot that it was reverted to", nil, func() error { return f.p.DeleteSnapshot(ctx, "r2", 2, "g2") })
	try("list with what is aside", nil, func() error { _, err := f.p.List(ctx); return err })
	try("delete the newer one", nil, func() error { return f.p.DeleteSnapshot(ctx, "r2", 2, "s2") })
	f.runZFS("snapshot", f.s.dataset+"/r1@daily_00:00")
	try("adopt a snapshot", nil, func() error { return f.p.AdoptSnapshot(ctx, "r1", 3, "s9", "daily_00:00") })
	try("adopt a snapshot that is absent", cairn.ErrNotFound, func() error { return f.p.AdoptSnapshot(ctx, "r1", 3, "s8", "daily_00:00") })
	try("release a snapshot", nil, func() error { return f.p.ReleaseSnapshot(ctx, "r1", 3, "s9", "other") })
	f.runZFS("destroy", f.s.dataset+"/r1@daily_00:00")
	try("delete with snapshots", cairn.ErrInUse, func() error { return f.p.Delete(ctx, "r1", 3) })
	try("delete a snapshot that was sent and cloned", nil, func() error { return f.p.DeleteSnapshot(ctx, "r1", 3, "g1") })
	try("delete a clone", nil, func() error { return f.p.Delete(ctx, "r3", 2) })
	try("delete another", nil, func() error { return f.p.DeleteSnapshot(ctx, "r1", 3, "s1") })
	try("release", nil, func() error { return f.p.Release(ctx, "r1", 3, "theirs") })
	try("adopt", nil, func() error { _, err := f.p.Adopt(ctx, spec("r5"), "theirs"); return err })
	try("delete", nil, func() error { return f.p.Delete(ctx, "r5", 1) })
	try("delete again", nil, func() error { return f.p.Delete(ctx, "r5", 1) })
}

func TestLifecycleMatchesTranscript(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("testdata", "life.txt"))
	must(t, err)
	recorded, err := transcript.Parse(string(text))
	must(t, err)
	player := transcript.NewPlayer(t, recorded, newTranscriptNames(t.TempDir()))
	f := &fixture{T: t, s: storage{machine: machine{Runner: player, zpool: "tank"}, dataset: "tank/cairn"}}
	f.openPool(nil)
	runReplicaLifecycle(f, func(string) {})
	must(t, f.p.Close())
}

// TestReplicaLifecycleOnSimulator checks that the recorded scenario also passes on the simulator.
func TestReplicaLifecycleOnSimulator(t *testing.T) {
	m, _ := newSimMachine(t)
	f := &fixture{T: t, s: storage{machine: m, dataset: "tank/cairn"}}
	f.openPool(nil)
	runReplicaLifecycle(f, func(string) {})
	must(t, f.p.Close())
}

func newTranscriptNames(dir string) *transcript.Names {
	return &transcript.Names{Fixed: map[string]string{"/dir": dir}, Cells: sim.Cells, Order: sim.SortUnorderedOutput}
}
