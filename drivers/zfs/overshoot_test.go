package zfs_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestFullShare(t *testing.T) {
	m, _ := newSimMachine(t)
	testFullShare(newFixture(t, m, nil))
}

// testFullShare clones, copies and reverts a share whose last write has exceeded its refquota.
func testFullShare(f *fixture) {
	const size = 1 << 20
	ctx := f.Context()
	spec := func(id cairn.ReplicaID) drivers.CreateSpec { return drivers.CreateSpec{ID: id, Epoch: 1, Size: size} }
	source, err := f.p.Create(ctx, spec("r1"))
	must(f.T, err)
	file := filepath.Join(source.Root, "file")
	if err := os.WriteFile(file, []byte(incompressibleData(2*size)), 0o644); !errors.Is(err, syscall.EDQUOT) {
		must(f.T, err)
	}
	data, err := os.ReadFile(file)
	must(f.T, err)
	f.mustSnapshot("r1", "s1")
	if used, err := f.p.Usage(ctx, "r1"); err != nil || used <= size {
		f.Fatalf("Usage: %d, %v; the test needs more than the size", used, err)
	}
	expectFullThenEmpty := func(id cairn.ReplicaID) {
		f.Helper()
		object := f.mustStat(id)
		if object.Size != size {
			f.Errorf("%s has the size %d, want %d", id, object.Size, size)
		}
		f.expectContent(object.Root, string(data))
		must(f.T, os.Remove(filepath.Join(object.Root, "file")))
	}
	for range 2 {
		_, err = f.p.Clone(ctx, spec("r2"), "r1", "s1")
		must(f.T, err)
	}
	expectFullThenEmpty("r2")

	standby := drivers.ReceiveSpec{CreateSpec: spec("r3"), Snapshot: "s1"}
	standby.Specs = map[string]string{"zfs:snapshot_reserve_percent": "1"}
	must(f.T, f.p.Receive(ctx, standby, bytes.NewReader(f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"}))))
	f.expectContent(f.mustStat("r3").Root, string(data))

	expectFullThenEmpty("r1")
	must(f.T, f.p.Revert(ctx, "r1", 1, "s1"))
	expectFullThenEmpty("r1")
	f.mustSnapshot("r1", "s2")
	must(f.T, f.p.Revert(ctx, "r1", 1, "s1"))
	expectFullThenEmpty("r1")

	f.runZFS("set", "refquota=8M", f.s.dataset+"/r1")
	if got := f.mustStat("r1").Size; got != 8<<20 {
		f.Errorf("size after a change by hand: %d", got)
	}
	must(f.T, f.p.Resize(ctx, "r1", 1, 4*size))
	if limit, tag := f.getProperty("refquota", "r1"), f.getProperty("cairn:raised", "r1"); limit != "4194304" || tag != "-" {
		f.Errorf("after a resize: refquota=%s, cairn:raised=%s", limit, tag)
	}
}
