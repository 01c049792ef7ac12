package zfs_test

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func (f *fixture) expectAttributes(id cairn.ReplicaID, want ...string) {
	f.Helper()
	if got, err := f.p.RequiredProperties(f.Context(), id); err != nil || !slices.Equal(got, want) {
		f.Errorf("%s has %q, %v; want %q", id, got, err, want)
	}
}

// Without Label and Required, a spec gives the same dataset as in release 0.3.0.
func testOldCopiesGetAttributeProperties(f *fixture) {
	f.runZFS("set", "xattr=off", f.s.dataset)
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	clone := func(id, source cairn.ReplicaID, label string) {
		_, err := f.p.Clone(f.Context(), drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8, Label: label}, source, "s1")
		must(f.T, err)
		f.mustSnapshot(id, "s1")
	}
	clone("old", "r1", "")
	clone("descendant", "old", "")
	clone("deliberate", "r1", "")
	clone("new", "r1", "web/new:s")
	f.replicateSnapshot("r1", "standby", "s1", "")
	f.commands = nil
	f.openPool(nil)
	if n := strings.Count(strings.Join(f.commands, "\n"), "acltype,xattr"); n != 1 {
		f.Errorf("%d commands compare clones that equal their origins, want 1", n)
	}

	f.runZFS("set", "acltype=posix", "xattr=sa", f.s.dataset+"/r1")
	f.runZFS("set", "acltype=off", f.s.dataset+"/deliberate")
	f.openPool(nil)
	f.expectAttributes("old", "acltype=posix", "xattr=sa")
	f.expectAttributes("descendant", "acltype=posix", "xattr=sa")
	f.expectAttributes("deliberate", "xattr=sa")
	f.expectAttributes("new")

	must(f.T, f.p.Tune(f.Context(), drivers.CreateSpec{ID: "standby", Epoch: 1, Required: []string{"acltype=posix", "sync=disabled"}}))
	f.expectAttributes("standby", "acltype=posix")
	f.expectNote("")
}
