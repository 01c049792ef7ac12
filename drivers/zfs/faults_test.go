package zfs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

func TestDriverHandlesZFSFaults(t *testing.T) {
	m, z := newSimMachine(t)
	runFaultTests(t, m)
	t.Run("suspended", func(t *testing.T) {
		f := newFixture(t, m, nil)
		f.mustCreate("r1", nil)
		resume := z.Suspend("tank")
		f.expectAllCallsFail("SUSPENDED", cairn.ErrUnavailable)
		f.expectError("CheckDisk", f.p.CheckDisk(t.Context()), cairn.ErrUnavailable)
		resume()
		must(t, f.p.CheckDisk(t.Context()))
		f.mustStat("r1")
	})
	t.Run("hanging", func(t *testing.T) {
		f := newFixture(t, m, nil)
		f.mustCreate("r1", nil)
		release := z.Hang()
		f.expectCallsTimeOut()
		release()
		f.mustStat("r1")
	})
	t.Run("not permitted", func(t *testing.T) {
		f := newFixture(t, m, nil)
		f.mustCreate("r1", nil)
		allow := z.Deny()
		_, err := f.p.Create(t.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib})
		f.expectError("Create without permission", err, cairn.ErrDenied)
		allow()
		f.mustCreate("r2", nil)
	})
	t.Run("unknown error message", func(t *testing.T) {
		f := newFixture(t, m, nil)
		f.mustCreate("r1", nil)
		z.FailNext("cannot open 'tank': the moon is full")
		_, err := f.p.Stat(t.Context(), "r2")
		for _, sentinel := range cairn.Sentinels() {
			if err == nil || errors.Is(err, sentinel) {
				t.Errorf("Stat: %v; want an unclassified error", err)
			}
		}
	})
}

// runFaultTests tests the driver's response to faults, such as a busy dataset. These faults need
// only the zfs and zpool tools, so the tests run on both real and simulated machines.
func runFaultTests(t *testing.T, m machine) {
	for name, run := range map[string]func(*fixture){
		"exported": testExportedZpoolIsUnavailable, "missing at start": testOpenFailsOnMissingPool, "another pool's": testOpenRejectsOtherPoolID, "unmounted": testUnmountedReplicaIsRemounted,
		"busy": testBusyDatasetReturnsErrInUse, "others' snapshots": testUnmanagedSnapshotIsPreserved, "full while receiving": testReceiveResumesAfterFullPool,
		"specs": testExtraSpecsAreValidatedAndApplied, "encrypted": testEncryptedReplicaNeedsKeyFile, "not encrypted": testEncryptedSpecRejectsPlainSource, "holds left": testStaleHoldsAreReleased,
		"one transaction group": testGroupSnapshotIsAtomic,
	} {
		t.Run(name, func(t *testing.T) { run(newFixture(t, m, nil)) })
	}
}

// expectAllCallsFail checks that each pool call fails within a minute with want and a message that
// contains text.
func (f *fixture) expectAllCallsFail(text string, want error) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
	defer cancel()
	_, err := f.p.Info(ctx)
	f.expectError("Info", err, want, text)
	_, err = f.p.Stat(ctx, "r1")
	f.expectError("Stat", err, want, text)
	_, err = f.p.Stat(ctx, "r2")
	f.expectError("Stat of an absent replica", err, want, text)
	_, err = f.p.List(ctx)
	f.expectError("List", err, want, text)
	_, err = f.p.Create(ctx, drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib})
	f.expectError("Create", err, want, text)
	f.expectError("Delete", f.p.Delete(ctx, "r2", 1), want, text)
	f.expectError("Seal", f.p.Seal(ctx, "r2", 1), want, text)
	f.expectError("Abandon", f.p.Abandon(ctx, "r2", 1), want, text)
}

// expectCallsTimeOut checks that calls time out while the tools hang.
func (f *fixture) expectCallsTimeOut() {
	f.Helper()
	for what, call := range map[string]func(context.Context) error{
		"Stat":   func(ctx context.Context) error { _, err := f.p.Stat(ctx, "r1"); return err },
		"Delete": func(ctx context.Context) error { return f.p.Delete(ctx, "r1", 1) },
	} {
		ctx, cancel := context.WithTimeout(f.Context(), 200*time.Millisecond)
		f.expectError(what, call(ctx), cairn.ErrTimeout, "outcome unknown")
		cancel()
	}
}

func testExportedZpoolIsUnavailable(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	restore, err := f.s.export()
	must(f.T, err)
	f.expectAllCallsFail("no such pool", cairn.ErrUnavailable)
	must(f.T, restore())
	f.expectContent(f.mustStat("r1").Root, "one")
}

func testOpenFailsOnMissingPool(f *fixture) {
	open := func(dataset string) error {
		cfg := f.s.poolConfig(func(_ string, do func() error) error { return do() })
		cfg.Dataset, cfg.MustExist = dataset, true
		_, err := zfs.Open(f.Context(), cfg)
		return err
	}
	f.runZFS("create", f.s.dataset+"/fresh")
	f.expectError("Open of an untagged dataset", open(f.s.dataset+"/fresh"), cairn.ErrUnavailable, "no Cairn pool tag")
	if err := open(f.s.dataset + "/absent"); err == nil || errors.Is(err, cairn.ErrNotFound) {
		f.Errorf("Open of an absent dataset: %v", err)
	}
	restore, err := f.s.export()
	must(f.T, err)
	f.expectError("Open of a zpool that is not imported", open(f.s.dataset), cairn.ErrUnavailable, "no such pool")
	must(f.T, restore())
	must(f.T, open(f.s.dataset))
}

func testOpenRejectsOtherPoolID(f *fixture) {
	cfg := f.s.poolConfig(func(_ string, do func() error) error { return do() })
	cfg.PoolID = "node-2/tank"
	_, err := zfs.Open(f.Context(), cfg)
	f.expectError("Open of another node's pool", err, cairn.ErrPrecondition, string(poolID))
	// A nested pool must open with its own ID, although it inherits the outer pool's properties.
	cfg.Dataset += "/within"
	p, err := zfs.Open(f.Context(), cfg)
	must(f.T, err)
	must(f.T, p.Close())
	f.expectEmptyPool(p)
}

func (f *fixture) expectEmptyPool(p *zfs.Pool) {
	f.Helper()
	if list, err := p.List(f.Context()); err != nil || len(list) != 0 {
		f.Errorf("List of a nested pool: %+v, %v", list, err)
	}
}

func testUnmountedReplicaIsRemounted(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	f.runZFS("unmount", f.s.dataset+"/r1")
	f.expectContent(f.mustStat("r1").Root, "one")
	f.runZFS("unmount", f.s.dataset+"/r1")
	list, err := f.p.List(f.Context())
	must(f.T, err)
	if len(list) != 1 || list[0].Ready || list[0].Root != "" {
		f.Errorf("List with an unmounted replica: %+v", list)
	}
	f.expectContent(f.mustCreate("r1", nil).Root, "one")
}

func testBusyDatasetReturnsErrInUse(f *fixture) {
	f.runZFS("create", f.s.dataset+"/theirs")
	if f.s.simulated {
		return // Open files do not make a simulated dataset busy.
	}
	root := f.getProperty("mountpoint", "theirs")
	open, err := os.Create(filepath.Join(root, "open"))
	must(f.T, err)
	_, err = f.p.Adopt(f.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib}, "theirs")
	f.expectError("Adopt of a busy dataset", err, cairn.ErrInUse)
	if tag := f.getProperty("cairn:id", "theirs"); tag != "-" {
		f.Errorf("a rejected Adopt left the tag %s", tag)
	}
	must(f.T, open.Close())
	object := f.mustCreate("r2", nil)
	open, err = os.Create(filepath.Join(object.Root, "open"))
	must(f.T, err)
	f.expectError("Delete of a busy dataset", f.p.Delete(f.Context(), "r2", 1), cairn.ErrInUse)
	must(f.T, open.Close())
	must(f.T, f.p.Delete(f.Context(), "r2", 1))
}

// testUnmanagedSnapshotIsPreserved checks that an untagged snapshot is not listed or deleted.
func testUnmanagedSnapshotIsPreserved(f *fixture) {
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	unmanaged := f.s.dataset + "/r1@daily"
	f.writeFile("r1", "since then")
	f.runZFS("snapshot", unmanaged)
	if n := len(f.mustStat("r1").Snapshots); n != 1 {
		f.Errorf("got %d snapshots, want only the managed one", n)
	}
	_, err := f.p.CreateSnapshot(f.Context(), "r1", 1, "daily")
	f.expectError("CreateSnapshot", err, cairn.ErrExists, "foreign")
	f.expectError("DeleteSnapshot", f.p.DeleteSnapshot(f.Context(), "r1", 1, "daily"), cairn.ErrExists, "foreign")
	if f.runZFS("list", "-H", "-o", "name", unmanaged) != unmanaged {
		f.Error("the unmanaged snapshot was deleted")
	}
}

func testReceiveResumesAfterFullPool(f *fixture) {
	if f.s.simulated {
		return // The simulator does not enforce quotas on writes.
	}
	f.mustCreate("r1", nil)
	f.writeFile("r1", incompressibleData(40<<20))
	f.mustSnapshot("r1", "s1")
	stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"})
	f.runZFS("set", "quota=60M", f.s.dataset)
	f.expectError("Receive when the pool is full", f.receiveBytes("r2", "s1", "", stream), cairn.ErrNoSpace)
	token, snap, err := f.p.Partial(f.Context(), "r2")
	if err != nil || token == "" || snap != "s1" {
		f.Errorf("Partial: %q, %s, %v", token, snap, err)
	}
	if _, err := f.p.Stat(f.Context(), "r2"); err != nil {
		f.Errorf("Stat after a partial receive: %v", err)
	}
	f.runZFS("set", "quota=none", f.s.dataset)
	must(f.T, f.receiveBytes("r2", "s1", "", f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1", Resume: token})))
	f.expectContent(f.mustStat("r2").Root, incompressibleData(40<<20))
}

// incompressibleData returns n deterministic pseudo-random bytes.
func incompressibleData(n int) string {
	text, x := make([]byte, n), uint64(88172645463325252)
	for i := range text {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		text[i] = byte(x >> 32)
	}
	return string(text)
}

func testExtraSpecsAreValidatedAndApplied(f *fixture) {
	for key, value := range map[string]string{
		"zfs:compression": "best", "zfs:recordsize": "100K", "zfs:atime": "maybe", "zfs:dedup": "yes", "zfs:thick": "1",
		"zfs:encryption": "rot13", "zfs:key_file": "/absent", "zfs:snapshot_reserve_percent": "-1", "zfs:quota": "1G", "zfs:": "",
	} {
		_, err := f.p.Create(f.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Specs: map[string]string{key: value}})
		f.expectError("Create with "+key+"="+value, err, cairn.ErrInvalid, key)
	}
	if _, err := f.p.Stat(f.Context(), "r1"); !errors.Is(err, cairn.ErrNotFound) {
		f.Errorf("a rejected Create left a replica: %v", err)
	}
	f.mustCreate("r2", map[string]string{
		"zfs:compression": "lz4", "zfs:dedup": "on", "zfs:recordsize": "1M", "zfs:atime": "off", "zfs:snapshot_reserve_percent": "50", "lvm:stripes": "2",
	})
	for name, want := range map[string]string{"compression": "lz4", "dedup": "on", "recordsize": "1048576", "atime": "off", "quota": "201326592", "refquota": "134217728"} {
		if got := f.getProperty(name, "r2"); got != want {
			f.Errorf("%s: %s; want %s", name, got, want)
		}
	}
	for _, size := range []int64{gib / 4, gib / 16} {
		must(f.T, f.p.Resize(f.Context(), "r2", 1, size))
		if got, want := f.mustStat("r2").Size, size; got != want {
			f.Errorf("size: %d; want %d", got, want)
		}
	}
	if got := f.getProperty("quota", "r2"); got != "100663296" {
		f.Errorf("quota after a shrink: %s", got)
	}
}

func testEncryptedReplicaNeedsKeyFile(f *fixture) {
	key := filepath.Join(f.TempDir(), "key")
	must(f.T, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	crypt := map[string]string{"zfs:encryption": "aes-256-gcm", "zfs:key_file": key}
	f.mustCreate("r1", crypt)
	f.writeFile("r1", "secret")
	f.mustSnapshot("r1", "s1")
	f.runZFS("unmount", f.s.dataset+"/r1")
	f.runZFS("unload-key", f.s.dataset+"/r1")
	must(f.T, os.Rename(key, key+".away"))
	_, err := f.p.Stat(f.Context(), "r1")
	f.expectError("Stat without the key", err, cairn.ErrUnavailable, key)
	must(f.T, os.Rename(key+".away", key))
	f.expectContent(f.mustStat("r1").Root, "secret")
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8, Specs: crypt}, Snapshot: "s1"}
	must(f.T, f.p.Receive(f.Context(), spec, strings.NewReader(string(f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"})))))
	f.expectContent(f.mustStat("r2").Root, "secret")
	for _, word := range f.distinctCommandWords() {
		if strings.Contains(word, "kkkk") {
			f.Error("the key was an argument of a command")
		}
	}
}

// testEncryptedSpecRejectsPlainSource checks that an encrypted replica cannot be cloned, adopted or
// received from unencrypted data.
func testEncryptedSpecRejectsPlainSource(f *fixture) {
	key := filepath.Join(f.TempDir(), "key")
	must(f.T, os.WriteFile(key, []byte(strings.Repeat("0f", 32)+"\n"), 0o600))
	spec := drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8, Specs: map[string]string{"zfs:encryption": "on", "zfs:key_file": key}}
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	f.runZFS("create", f.s.dataset+"/theirs")
	_, err := f.p.Clone(f.Context(), spec, "r1", "s1")
	f.expectError("Clone", err, cairn.ErrInvalid, "not encrypted")
	_, err = f.p.Adopt(f.Context(), spec, "theirs")
	f.expectError("Adopt", err, cairn.ErrInvalid, "not encrypted")
	err = f.p.Receive(f.Context(), drivers.ReceiveSpec{CreateSpec: spec, Snapshot: "s1"}, strings.NewReader(string(f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"}))))
	f.expectError("Receive", err, cairn.ErrInvalid, "not encrypted")
	must(f.T, f.p.Abandon(f.Context(), "r2", 1))
	if f.getProperty("cairn:id", "theirs") != "-" {
		f.Error("a rejected Adopt left its tag")
	}
	if _, err := f.p.Create(f.Context(), spec); err != nil {
		f.Error(err)
	}
}

// testStaleHoldsAreReleased checks that the driver releases holds left by a crashed send, but not
// holds with other tags.
func testStaleHoldsAreReleased(f *fixture) {
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	f.mustSnapshot("r1", "s2")
	f.runZFS("hold", "cairn-send", f.s.dataset+"/r1@s1")
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s1"))
	f.runZFS("hold", "cairn-send", f.s.dataset+"/r1@s2")
	f.openPool(nil)
	if got := f.getProperty("userrefs", "r1@s2"); got != "0" {
		f.Errorf("holds after Open: %s", got)
	}
	f.runZFS("hold", "backup", f.s.dataset+"/r1@s2")
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s2"))
	if got := f.getProperty("userrefs", "r1@s2"); got != "1" || len(f.mustStat("r1").Snapshots) != 0 {
		f.Errorf("a deleted snapshot with a user's hold has %s holds, or is still listed", got)
	}
	f.runZFS("release", "backup", f.s.dataset+"/r1@s2")
}

// testGroupSnapshotIsAtomic checks that the snapshots of a group share one transaction group.
func testGroupSnapshotIsAtomic(f *fixture) {
	f.mustCreate("r1", nil)
	f.mustCreate("r2", nil)
	must(f.T, f.p.CreateGroupSnapshot(f.Context(), []drivers.SnapshotRequest{{Replica: "r1", Epoch: 1, Snapshot: "s1"}, {Replica: "r2", Epoch: 1, Snapshot: "s2"}}))
	f.mustSnapshot("r2", "later")
	if a, b := f.getProperty("createtxg", "r1@s1"), f.getProperty("createtxg", "r2@s2"); a != b || b == f.getProperty("createtxg", "r2@later") {
		f.Errorf("transaction groups of one group snapshot: %s and %s", a, b)
	}
}
