//go:build lab

package zfs_test

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// TestLabReadOnlyVolumeGrowsAndReceives checks behavior that the simulator cannot show. A sealed
// (read-only) volume rejects writes, but can still be extended and then receive a stream.
func TestLabReadOnlyVolumeGrowsAndReceives(t *testing.T) {
	const small, large = 32 << 20, 48 << 20
	f, disk := newFixture(t, newLabMachine(t), nil), drivertest.Disk{}
	spec := func(id cairn.ReplicaID, size int64) drivers.CreateSpec {
		return drivers.CreateSpec{ID: id, Epoch: 1, Size: size, Format: cairn.FormatBlock}
	}
	fingerprint := func(root string) string {
		t.Helper()
		content, err := disk.Fingerprint(root)
		must(t, err)
		return content
	}
	expectSame := func(what string, got, want drivers.SnapshotObject) {
		t.Helper()
		if fingerprint(got.Root) != fingerprint(want.Root) {
			t.Errorf("%s: differs from snapshot %s", what, want.ID)
		}
	}
	receive := func(snap, base cairn.SnapshotID) {
		t.Helper()
		stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: snap, Base: base})
		must(t, f.p.Receive(t.Context(), drivers.ReceiveSpec{CreateSpec: spec("r2", small), Snapshot: snap, Base: base}, strings.NewReader(string(stream))))
	}
	object, err := f.p.Create(t.Context(), spec("r1", small))
	must(t, err)
	must(t, disk.Fill(object.Root, "one"))
	first := f.mustSnapshot("r1", "s1")
	receive("s1", "")
	must(t, f.p.Seal(t.Context(), "r2", 1))
	must(t, f.p.Resize(t.Context(), "r2", 1, large))
	if r2 := f.mustStat("r2"); r2.Size != large || !r2.Sealed || disk.Fill(r2.Root, "somebody") == nil {
		t.Errorf("sealed volume after a resize = %+v, want it sealed and not writable", r2)
	}
	must(t, f.p.Resize(t.Context(), "r1", 1, large))
	must(t, disk.Fill(object.Root, "two"))
	second := f.mustSnapshot("r1", "s2")
	receive("s2", "s1")
	r2 := f.mustStat("r2")
	expectSame("the received snapshot", r2.Snapshots[1], second)

	must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
	r1 := f.mustStat("r1")
	expectSame("after a revert", drivers.SnapshotObject{Root: r1.Root}, first)
	_, err = f.p.Clone(t.Context(), spec("r3", large), "r1", "s1")
	must(t, err)
	if r3 := f.mustStat("r3"); r1.Size != large || r3.Size != large {
		t.Errorf("sizes %d after a revert and %d of a clone, want %d", r1.Size, r3.Size, large)
	}
	must(t, disk.Fill(r1.Root, "three"))
}
