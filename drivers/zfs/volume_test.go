package zfs_test

import (
	"bytes"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestConformanceOfVolumes(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newSimHarness(t).OfVolumes())
}

func TestCrashSweepOfVolumes(t *testing.T) { drivertest.CrashSweep(t, newSimHarness(t).OfVolumes()) }

// TestMissingDiskIsCorrupt checks that a volume whose disk file is missing is reported as corrupt
// and never re-created.
func TestMissingDiskIsCorrupt(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock}
	object, err := f.p.Create(t.Context(), spec)
	must(t, err)
	must(t, os.Remove(object.Root))
	_, err = f.p.Stat(t.Context(), "r1")
	f.expectError("Stat", err, cairn.ErrCorrupt)
	_, err = f.p.Create(t.Context(), spec)
	f.expectError("Create", err, cairn.ErrCorrupt)
	f.expectError("Resize", f.p.Resize(t.Context(), "r1", 1, 2*gib), cairn.ErrCorrupt)
	if all, err := f.p.List(t.Context()); err != nil || len(all) != 1 || all[0].Ready {
		t.Errorf("List: %+v, %v", all, err)
	}
	must(t, f.p.Delete(t.Context(), "r1", 1))
}

// TestInterruptedReceiveKeepsExtendedSize covers an extended standby, whose disk must shrink to its
// old size for an incremental stream. If the stream is interrupted, the standby must still report
// the extended size, and the stream must be resumable.
func TestInterruptedReceiveKeepsExtendedSize(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	spec := func(id cairn.ReplicaID, size int64) drivers.CreateSpec {
		return drivers.CreateSpec{ID: id, Epoch: 1, Size: size, Format: cairn.FormatBlock}
	}
	object, err := f.p.Create(t.Context(), spec("r1", gib))
	must(t, err)
	f.mustSnapshot("r1", "s1")
	disk, err := os.OpenFile(object.Root, os.O_RDWR, 0)
	must(t, err)
	_, err = disk.Write(bytes.Repeat([]byte("written"), 1<<20))
	must(t, err)
	must(t, disk.Close())
	f.mustSnapshot("r1", "s2")
	full, stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"}), f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s2", Base: "s1"})
	for _, test := range []struct {
		id      cairn.ReplicaID
		arrives int // bytes of the stream that arrive before the interruption
		then    func(id cairn.ReplicaID)
	}{
		{"nothing", 100, func(cairn.ReplicaID) {}},
		{"resumed", len(stream) / 2, func(id cairn.ReplicaID) {
			token, snap, err := f.p.Partial(t.Context(), id)
			if must(t, err); token == "" || snap != "s2" {
				t.Fatalf("%s: Partial() has no resume token; snapshot %q", id, snap)
			}
			rest := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s2", Base: "s1", Resume: token})
			must(t, f.p.Receive(t.Context(), drivers.ReceiveSpec{CreateSpec: spec(id, 2*gib), Snapshot: "s2", Base: "s1"}, bytes.NewReader(rest)))
		}},
		{"given-up", len(stream) / 2, func(id cairn.ReplicaID) { must(t, f.p.Abandon(t.Context(), id, 1)) }},
		{"promoted", len(stream) / 2, func(id cairn.ReplicaID) { must(t, f.p.Unseal(t.Context(), id, 2)) }},
		{"killed", 100, func(id cairn.ReplicaID) { // The process died before it grew the disk again.
			f.runZFS("rollback", f.s.dataset+"/"+string(id)+"@s1")
			must(t, f.p.Unseal(t.Context(), id, 2))
		}},
		{"reverted", len(stream) / 2, func(id cairn.ReplicaID) { must(t, f.p.Revert(t.Context(), id, 2, "s1")) }},
	} {
		must(t, f.p.Receive(t.Context(), drivers.ReceiveSpec{CreateSpec: spec(test.id, gib), Snapshot: "s1"}, bytes.NewReader(full)))
		must(t, f.p.Resize(t.Context(), test.id, 1, 2*gib))
		if err := f.p.Receive(t.Context(), drivers.ReceiveSpec{CreateSpec: spec(test.id, 2*gib), Snapshot: "s2", Base: "s1"}, bytes.NewReader(stream[:test.arrives])); err == nil {
			t.Fatalf("%s: a truncated stream was accepted", test.id)
		}
		for range 2 { // The second iteration checks the state after a Resize to the same size.
			if now := f.mustStat(test.id); now.Size != 2*gib || !now.Sealed {
				t.Errorf("%s: after the interrupted stream: %+v", test.id, now)
			}
			must(t, f.p.Resize(t.Context(), test.id, 1, 2*gib))
		}
		test.then(test.id)
		now := f.mustStat(test.id)
		if info, err := os.Stat(now.Root); err != nil || info.Size() != 2*gib || now.Size != 2*gib {
			t.Errorf("%s: final state = %+v with disk size %v, %v", test.id, now, info.Size(), err)
		}
	}
}
