//go:build lab

package lvm_test

import (
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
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
