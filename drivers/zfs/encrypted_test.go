package zfs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

func TestReplicationBetweenEncryptedPools(t *testing.T) {
	m, _ := newSimMachine(t)
	testReplicationBetweenEncryptedPools(t, m)
}

const poolKey = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n"

// newEncryptedFixture returns a pool whose dataset is encrypted.
func newEncryptedFixture(t *testing.T, m machine, name string) *fixture {
	t.Helper()
	_, err := m.Run(t.Context(), tool.Cmd{
		Name: "zfs", Args: []string{"create", "-o", "encryption=on", "-o", "keyformat=hex", "-o", "keylocation=prompt", m.zpool + "/" + name}, Stdin: []byte(poolKey),
	})
	must(t, err)
	f := &fixture{T: t, s: storage{machine: m, dataset: m.zpool + "/" + name}}
	f.openPool(nil)
	t.Cleanup(func() {
		must(t, f.p.Close())
		f.runZFS("destroy", "-r", f.s.dataset)
	})
	return f
}

// testReplicationBetweenEncryptedPools replicates in a ring between an unencrypted pool and two
// encrypted ones, and then unloads a pool's key.
func testReplicationBetweenEncryptedPools(t *testing.T, m machine) {
	plain, one, two := newFixture(t, m, nil), newEncryptedFixture(t, m, "one"), newEncryptedFixture(t, m, "two")
	key := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	own := map[string]string{"zfs:encryption": "on", "zfs:key_file": key}
	ring := []*fixture{plain, one, two, plain}
	kinds := []map[string]string{nil, own}
	if !m.simulated {
		// On real ZFS, skip the case with a per-replica key. It takes half a minute, and
		// TestLabDriverHandlesZFSFaults/encrypted already sends such a replica.
		kinds = kinds[:1]
	}
	for i, specs := range kinds {
		id := cairn.ReplicaID([]string{"r1", "keyed"}[i])
		spec := func(snap, base cairn.SnapshotID) drivers.ReceiveSpec {
			return drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8, Specs: specs}, Snapshot: snap, Base: base}
		}
		plain.mustCreate(id, specs)
		plain.writeFile(id, "s1")
		plain.mustSnapshot(id, "s1")
		for i, to := range ring[1:3] {
			stream := ring[i].sendToBytes(id, drivers.SendSpec{Snapshot: "s1"})
			must(t, to.p.Receive(t.Context(), spec("s1", ""), strings.NewReader(string(stream))))
		}
		// Each pool becomes active in turn, and sends to the next one from their common snapshot.
		base := cairn.SnapshotID("s1")
		for i, to := range ring[1:] {
			snap := cairn.SnapshotID([]string{"s2", "s3", "s4"}[i])
			must(t, ring[i].p.Unseal(t.Context(), id, 1))
			ring[i].writeFile(id, string(snap))
			ring[i].mustSnapshot(id, snap)
			// The last receiver is the unencrypted pool, whose newest snapshot is s2.
			if i == 2 {
				base = "s2"
			}
			must(t, ring[i].p.Seal(t.Context(), id, 1))
			stream := ring[i].sendToBytes(id, drivers.SendSpec{Snapshot: snap, Base: base})
			must(t, to.p.Receive(t.Context(), spec(snap, base), strings.NewReader(string(stream))))
			to.expectContent(to.mustStat(id).Root, string(snap))
			if i == 0 {
				stream = plain.sendToBytes(id, drivers.SendSpec{Snapshot: "s2", Base: "s1"})
				must(t, two.p.Receive(t.Context(), spec("s2", "s1"), strings.NewReader(string(stream))))
				base = "s2"
			}
		}
		for f, root := range map[*fixture]string{plain: "-", one: one.s.dataset, two: two.s.dataset} {
			if specs != nil {
				root = f.s.dataset + "/" + string(id)
			}
			if got := f.getProperty("encryptionroot", string(id)); got != root {
				t.Errorf("%s/%s has the key of %s; want %s", f.s.dataset, id, got, root)
			}
		}
	}
	testErrorsWhenPoolKeyIsNotLoaded(one)
}

// testErrorsWhenPoolKeyIsNotLoaded checks the errors after a reboot, before the pool's key is
// loaded.
func testErrorsWhenPoolKeyIsNotLoaded(f *fixture) {
	f.runZFS("create", f.s.dataset+"/theirs")
	_, err := f.p.Adopt(f.Context(), drivers.CreateSpec{ID: "adopted", Epoch: 1, Size: gib / 8, Specs: map[string]string{"zfs:encryption": "on", "zfs:key_file": "/absent"}}, "theirs")
	f.expectError("Adopt without the key", err, cairn.ErrUnavailable)
	for _, name := range []string{"/r1", "/theirs", ""} {
		f.runZFS("unmount", f.s.dataset+name)
	}
	f.runZFS("unload-key", f.s.dataset)
	f.openPool(func(cfg *zfs.Config) { cfg.MustExist = true })
	_, err = f.p.Stat(f.Context(), "r1")
	f.expectError("Stat without the pool's key", err, cairn.ErrUnavailable, "zfs load-key '"+f.s.dataset+"'")
	_, err = f.p.Create(f.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8})
	f.expectError("Create without the pool's key", err, cairn.ErrUnavailable)
	info, err := f.p.Info(f.Context())
	if err != nil || !strings.Contains(strings.Join(info.Notes, "\n"), "zfs load-key") {
		f.Errorf("notes: %q, %v", info.Notes, err)
	}
	_, err = f.s.Run(f.Context(), tool.Cmd{Name: "zfs", Args: []string{"load-key", f.s.dataset}, Stdin: []byte(poolKey)})
	must(f.T, err)
	f.expectContent(f.mustStat("r1").Root, "s3")
}
