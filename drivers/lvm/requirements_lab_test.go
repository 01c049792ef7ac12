//go:build lab

package lvm_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// TestLabRequirements checks that a machine with all required tools and modules gets no warning,
// and that changes to a thin pool are not archived.
func TestLabRequirements(t *testing.T) {
	m := newLabMachine(t)
	archives := func() int {
		files, err := filepath.Glob("/etc/lvm/archive/" + m.group + "_*")
		must(t, err)
		return len(files)
	}
	before := archives()
	p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	if info, err := p.Info(t.Context()); err != nil || len(info.Lacks) > 0 || hasWarning(info, "") {
		t.Errorf("Info: %+v, %v", info, err)
	}
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: cairn.FormatBlock})
	must(t, err)
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	must(t, p.Resize(t.Context(), "r1", 1, 8<<20))
	must(t, p.Revert(t.Context(), "r1", 1, "s1"))
	must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	if after := archives(); before == 0 || after != before {
		t.Errorf("%d archives from the setup, and %d after the driver's changes", before, after)
	}
}

func TestLabOtherUsersOfLVM(t *testing.T) {
	m := newLabMachineWithSize(t, 64<<20, "16m")
	const local = "/etc/lvm/lvmlocal.conf"
	must(t, os.WriteFile(local, []byte(`
log { prefix = "## " }
report { prefixes = 1 list_item_separator = ";" binary_values_as_numeric = 1 compact_output = 1 }
`), 0o600))
	t.Cleanup(func() { must(t, os.Remove(local)) })
	pool, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	object, err := pool.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 3, Size: 3 << 20, Format: cairn.FormatBlock})
	if err != nil || object.Epoch != 3 {
		t.Fatalf("Create() with other report settings = %+v, %v, want epoch 3", object, err)
	}

	checkClaimed := func(want bool) {
		t.Helper()
		if size, got, err := pool.InspectDevice(object); size != 4<<20 || got != want || err != nil {
			t.Errorf("InspectDevice() = %d, %t, %v, want one extent and %t", size, got, err, want)
		}
	}
	disktest.Run(t, "dmsetup", "create", "guest", "--table", "0 2048 linear "+object.Root+" 0")
	checkClaimed(true)
	disktest.Run(t, "dmsetup", "remove", "--retry", "guest")
	checkClaimed(false)
}
