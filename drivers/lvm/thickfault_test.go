package lvm_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
)

// newThickFixture returns a simulated pool with the thick volume r1 and its snapshot s1.
func newThickFixture(t *testing.T, step drivertest.Step) (fixture, *lvm.Thick) {
	t.Helper()
	m, _, remove := newSimMachine(t, 0)
	t.Cleanup(remove)
	p, err := lvm.OpenThick(t.Context(), storage{m}.poolConfig(step))
	must(t, err)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock})
	must(t, err)
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	return fixture{T: t, m: m, sim: m.Runner.(*lvmsim.LVM)}, p
}

func TestInvalidThickSnapshotIsRejected(t *testing.T) {
	l, p := newThickFixture(t, nil)
	must(t, p.OpenSnapshot(t.Context(), "r1", "s1"))
	must(t, l.sim.InvalidateSnapshot("r1+s1"))
	l.checkError("OpenSnapshot", p.OpenSnapshot(t.Context(), "r1", "s1"), cairn.ErrCorrupt, "no longer valid")
	l.checkError("Revert", p.Revert(t.Context(), "r1", 1, "s1"), cairn.ErrCorrupt, "no longer valid")
	_, err := p.Clone(t.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib, Format: cairn.FormatBlock}, "r1", "s1")
	l.checkError("Clone", err, cairn.ErrCorrupt, "no longer valid")
	if all, err := p.List(t.Context()); err != nil || len(all) != 2 || all[0].Reverted != "" || all[1].Ready {
		t.Errorf("List: %+v, %v; want r1 unchanged, and r2 incomplete", all, err)
	}
	must(t, errors.Join(p.DeleteSnapshot(t.Context(), "r1", 1, "s1"), p.Delete(t.Context(), "r1", 1), p.Delete(t.Context(), "r2", 1)))
}

// A revert keeps a replica's old thick volume for its snapshots. If the current volume is then
// removed by hand, the driver must not use the old volume instead.
func TestPreRevertVolumeNeverBecomesCurrentAgain(t *testing.T) {
	l, p := newThickFixture(t, nil)
	must(t, p.Revert(t.Context(), "r1", 1, "s1"))
	_, err := l.m.runLVM("lvremove", "-f", "data/r1")
	must(t, err)
	_, err = p.Stat(t.Context(), "r1")
	l.checkError("Stat", err, cairn.ErrPrecondition, "data/r1+s1 is a snapshot of the replica")
	if all, err := p.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("List: %+v, %v; want nothing", all, err)
	}
}

// LVM extends a volume with snapshots only while it is inactive.
func TestBusyThickVolumeWithSnapshotsCannotGrow(t *testing.T) {
	l, p := newThickFixture(t, nil)
	leave, err := l.sim.Occupy("r1", lvmsim.Mounted)
	must(t, err)
	l.checkError("Resize of a volume that has a snapshot and is in use", p.Resize(t.Context(), "r1", 1, 2*gib), cairn.ErrInUse, "detach it and its snapshots")
	must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	must(t, p.Resize(t.Context(), "r1", 1, 2*gib))
	leave()
}

// Another process may allocate the zeroed extents before lvextend does. The resize must then fail
// instead of using other extents.
func TestResizeFailsIfZeroedExtentsAreTaken(t *testing.T) {
	var l fixture
	taken := false
	l, p := newThickFixture(t, func(name string, do func() error) error {
		if strings.HasPrefix(name, "lvextend") && !taken {
			taken = true
			_, err := l.m.runLVM("lvcreate", "-y", "-W", "y", "-L", "4194304b", "-n", "theirs", "data")
			must(t, err)
		}
		return do()
	})
	l.checkError("Resize", p.Resize(t.Context(), "r1", 1, 2*gib), cairn.ErrNoSpace, "only 255 available")
	object, err := p.Stat(t.Context(), "r1")
	if must(t, err); object.Size != gib || !taken {
		t.Errorf("volume size = %d, want it unchanged", object.Size)
	}
	must(t, p.Resize(t.Context(), "r1", 1, 2*gib))
}

func TestResizeSurvivesActivationByTheSystem(t *testing.T) {
	var l fixture
	wasActivated := false
	l, p := newThickFixture(t, func(name string, do func() error) error {
		if strings.HasPrefix(name, "lvextend") && !wasActivated {
			wasActivated = true
			_, err := l.m.runLVM("lvchange", "-a", "y", "data/r1")
			must(t, err)
		}
		return do()
	})
	must(t, p.Resize(t.Context(), "r1", 1, 2*gib))
	object, err := p.Stat(t.Context(), "r1")
	if must(t, err); object.Size != 2*gib || !object.Ready || !wasActivated {
		t.Errorf("got %+v, want a ready volume of 2 GiB", object)
	}
}

// An interrupted Create of a large volume resumes instead of starting over.
func TestThickCreateResumes(t *testing.T) {
	m, _, remove := newSimMachine(t, 0)
	t.Cleanup(remove)
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 6 * gib, Format: cairn.FormatBlock}
	written := 0
	create := func(maxWrites int) error {
		written = 0
		p, err := lvm.OpenThick(t.Context(), storage{m}.poolConfig(func(name string, do func() error) error {
			if name == "write blocks" {
				if written++; written > maxWrites {
					return errors.New("simulated process crash")
				}
			}
			return do()
		}))
		must(t, err)
		_, err = p.Create(t.Context(), spec)
		return err
	}
	if err := create(20); err == nil {
		t.Fatal("Create was not interrupted")
	}
	// The resumed Create must zero only the last 2 GiB, which takes 8 writes.
	if must(t, create(100)); written != 8 {
		t.Errorf("%d steps wrote data after the first 5 GiB, want 8", written)
	}
}

// A thin pool and the rest of its volume group are separate pools, and neither touches the other's
// volumes.
func TestThinAndThickPoolsAreIndependent(t *testing.T) {
	l := newFixture(t)
	thick := storage{l.m}.poolConfig(nil)
	thick.PoolID = "node-1/solid"
	p, err := lvm.OpenThick(t.Context(), thick)
	must(t, err)
	spec := drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib, Format: cairn.FormatBlock}
	_, err = p.Create(t.Context(), spec)
	must(t, err)
	spec.ID = "r1"
	_, err = p.Create(t.Context(), spec)
	l.checkError("Create with a name that the thin pool uses", err, cairn.ErrExists, "foreign")
	for name, pool := range map[string]drivers.Pool{"r1": l.p, "r2": p} {
		all, err := pool.List(t.Context())
		if err != nil || len(all) != 1 || string(all[0].ID) != name {
			t.Errorf("List() = %+v, %v; want only %s", all, err, name)
		}
		found, _, err := pool.(drivers.Surveyor).Survey(t.Context(), "", 10)
		for _, f := range found {
			if f.Unfit == "" {
				t.Errorf("the pool of %s reports %s as adoptable", name, f.Name)
			}
		}
		must(t, err)
	}
	thick.PoolID = "node-2/solid"
	_, err = lvm.OpenThick(t.Context(), thick)
	l.checkError("Open of another node's volume group", err, cairn.ErrPrecondition, "belongs to pool node-1/solid")
	_, err = l.m.runLVM("vgchange", "--deltag", "cairn.pool=node-1/solid", "data")
	must(t, err)
	thick.PoolID, thick.MustExist = "node-1/solid", true
	_, err = lvm.OpenThick(t.Context(), thick)
	l.checkError("Open of a volume group without its tag", err, cairn.ErrUnavailable, "no Cairn pool tag")
	_, err = p.Stat(t.Context(), "r2")
	l.checkError("Stat", err, cairn.ErrUnavailable, "no Cairn pool tag")
}
