//go:build lab

package zfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// TestLabShareFarAboveItsSize copies a file within a share, which clones its blocks since OpenZFS 2.3.
func TestLabShareFarAboveItsSize(t *testing.T) {
	const size, excess = 16 << 20, 80 << 20
	f := newFixture(t, newLabMachine(t), nil)
	ctx := f.Context()
	// ZFS then rejects a stream that is 64 MiB too large, instead of 1.5 GiB.
	must(t, os.WriteFile("/sys/module/zfs/parameters/spa_asize_inflation", []byte("1"), 0))
	must(t, os.WriteFile("/sys/module/zfs/parameters/zfs_txg_timeout", []byte("600"), 0))
	spec := func(id cairn.ReplicaID) drivers.CreateSpec { return drivers.CreateSpec{ID: id, Epoch: 1, Size: size} }
	replicate := func(to cairn.ReplicaID, snap, base cairn.SnapshotID) error {
		token, _, err := f.p.Partial(ctx, to)
		must(t, err)
		stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: snap, Base: base, Resume: token})
		return f.p.Receive(ctx, drivers.ReceiveSpec{CreateSpec: spec(to), Snapshot: snap, Base: base}, bytes.NewReader(stream))
	}
	source, err := f.p.Create(ctx, spec("r1"))
	must(t, err)
	file, copies := filepath.Join(source.Root, "file"), filepath.Join(source.Root, "copies")
	must(t, os.WriteFile(file, []byte(incompressibleData(size/2)), 0o644))
	f.mustSnapshot("r1", "s0")
	must(t, replicate("standby", "s0", ""))

	if _, err := os.Stat("/sys/module/zfs/parameters/zfs_bclone_enabled"); errors.Is(err, os.ErrNotExist) {
		f.runZFS("set", "refquota=none", f.s.dataset+"/r1") // Only the copies then have too small a size.
	}
	must(t, os.Mkdir(copies, 0o755))
	for i := range (size + excess) / (size / 2) {
		disktest.Run(t, "cp", "--reflink=auto", file, filepath.Join(copies, fmt.Sprint(i)))
	}
	f.mustSnapshot("r1", "s1")
	expectFull := func(id cairn.ReplicaID) {
		t.Helper()
		used, err := f.p.Usage(ctx, id)
		if got := f.mustStat(id).Size; err != nil || used < size+excess || got != size {
			t.Errorf("%s uses %d of %d bytes, %v; want over %d of %d", id, used, got, err, size+excess, size)
		}
	}
	_, err = f.p.Clone(ctx, spec("clone"), "r1", "s1")
	must(t, err)
	expectFull("clone")
	must(t, replicate("new", "s1", ""))
	expectFull("new")
	f.expectError("Receive", replicate("standby", "s1", "s0"), cairn.ErrNoSpace)
	must(t, replicate("standby", "s1", "s0"))
	expectFull("standby")

	must(t, os.RemoveAll(copies))
	_, err = f.p.Usage(ctx, "r1") // The sync frees the space.
	must(t, err)
	must(t, f.p.Resize(ctx, "r1", 1, size))
	must(t, f.p.Revert(ctx, "r1", 1, "s1"))
	expectFull("r1")
	must(t, os.RemoveAll(copies))
	f.mustSnapshot("r1", "s2")
	must(t, replicate("standby", "s2", "s1"))
	if limit := f.getProperty("refquota", "standby"); limit != fmt.Sprint(size) {
		t.Errorf("the standby has refquota=%s after the data has shrunk, want %d", limit, size)
	}
}
