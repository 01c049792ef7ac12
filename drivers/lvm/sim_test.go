package lvm_test

import (
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
)

// newSimMachine creates a machine whose tools are simulated by package lvmsim. Its files are in
// memory if possible, because a simulator cannot test durability anyway. size is the size of the
// thin pool, or 0 for no thin pool.
func newSimMachine(t *testing.T, size int64) (m machine, dir string, remove func()) {
	base := ""
	if shared := "/dev/shm"; unix.Access(shared, unix.W_OK) == nil {
		base = shared
	}
	dir, err := os.MkdirTemp(base, "cairn-lvm-")
	if err != nil {
		t.Fatal(err)
	}
	m = machine{group: "data", disk: "/dev/sdb"}
	group := lvmsim.Group{Name: m.group, Disks: []string{m.disk}, Size: 64 * gib, Pool: "pool", PoolSize: size}
	if size == 0 {
		group.Pool = ""
	}
	sim, err := lvmsim.New(dir, group)
	if err != nil {
		t.Fatal(err)
	}
	m.Runner = sim
	return m, dir, func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
}

// newSimHarness returns a harness that gives every test its own simulated machine.
func newSimHarness() drivertest.Harness {
	var machines sync.Map // keyed by the machine's directory
	return drivertest.Harness{
		New: func(t *testing.T) (drivertest.Storage, func()) {
			m, dir, remove := newSimMachine(t, 60*gib)
			machines.Store(dir, m)
			return storage{m}, func() { machines.Delete(dir); remove() }
		},
		Every: 12,
		Data: volumeData{machineFor: func(root string) (m machine) {
			machines.Range(func(dir, on any) bool {
				if strings.HasPrefix(root, dir.(string)+"/") {
					m = on.(machine)
				}
				return m.Runner == nil
			})
			return m
		}},
	}
}

func TestConformance(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newSimHarness())
}

func TestCrashSweep(t *testing.T) { drivertest.CrashSweep(t, newSimHarness()) }
