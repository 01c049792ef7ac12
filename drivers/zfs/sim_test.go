package zfs_test

import (
	"maps"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// readRecordedCommandShapes returns the command shapes (commands without their variable arguments)
// of all transcripts of the driver and the simulator.
func readRecordedCommandShapes(t *testing.T) transcript.Shapes {
	all := transcript.ReadShapes(t, "testdata/*.txt")
	maps.Copy(all, transcript.ReadShapes(t, "../sim/testdata/z*.txt"))
	return all
}

// newSimMachine returns a machine that uses package sim, and removes it when the test ends.
func newSimMachine(t *testing.T) (machine, *sim.ZFS) {
	m, z, remove := newSimMachineWithCleanup(t, readRecordedCommandShapes(t))
	t.Cleanup(remove)
	return m, z
}

// newSimMachineWithCleanup returns a simulated machine and a function that removes it. It stores
// files in memory if possible, because the simulator cannot test durability anyway.
func newSimMachineWithCleanup(t *testing.T, recorded transcript.Shapes) (m machine, z *sim.ZFS, remove func()) {
	base := ""
	if shared := "/dev/shm"; unix.Access(shared, unix.W_OK) == nil {
		base = shared
	}
	dir, err := os.MkdirTemp(base, "cairn-zfs-")
	if err == nil {
		z, err = sim.NewZFS(dir, sim.Pool{Name: "tank", Size: 64 * gib})
	}
	if err != nil {
		t.Error(err)
	}
	export := func() (func() error, error) { return z.Export("tank") }
	m = machine{Runner: z, zpool: "tank", export: export, simulated: true, serial: new(atomic.Int64)}
	m.recorded = &transcript.Recorded{Tools: z, Shapes: recorded, T: t}
	return m, z, func() {
		// Call Fill only for its side effect of removing inaccessible subdirectories, on which
		// RemoveAll would fail.
		if err := (drivertest.Tree{}).Fill(dir, "nothing"); err != nil {
			t.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
}

// newSimHarness returns a harness that gives every test its own simulated machine.
func newSimHarness(t *testing.T) drivertest.Harness {
	m, _ := newSimMachine(t)
	h, recorded := m.newHarness(), readRecordedCommandShapes(t)
	h.New = func(t *testing.T) (drivertest.Storage, func()) {
		m, _, remove := newSimMachineWithCleanup(t, recorded)
		return storage{machine: m, dataset: "tank/cairn"}, remove
	}
	return h
}

func TestConformance(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newSimHarness(t))
}

func TestCrashSweep(t *testing.T) { drivertest.CrashSweep(t, newSimHarness(t)) }
