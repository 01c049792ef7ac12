package zfs_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

func TestDatasetPropertyTuning(t *testing.T) {
	m, _ := newSimMachine(t)
	runTuningTests(t, m)
}

// runTuningTests tests the properties that a share type and a pool's configuration request.
func runTuningTests(t *testing.T, m machine) {
	for name, run := range map[string]func(*fixture){
		"every creation path": testEveryCreationPathSetsProperties, "existing replica": testTuneExistingReplica, "unsupported value": testUnsupportedValueIsRejected,
		"copies of release 0.3.0": testOldCopiesGetAttributeProperties,
	} {
		t.Run(name, func(t *testing.T) {
			run(newFixture(t, m, func(cfg *zfs.Config) { cfg.CreateOptions = map[string]string{"checksum": "sha256", "atime": "on"} }))
		})
	}
}

var tuningSpecs = map[string]string{
	"zfs:acltype": "posix", "zfs:atime": "off", "zfs:compression": "lz4", "zfs:dedup": "off", "zfs:recordsize": "64K", "zfs:xattr": "sa",
}

// expectTuningProperties checks that a replica has the properties in tuningSpecs and, if
// withPoolDefaults is set, those of the pool.
func (f *fixture) expectTuningProperties(id cairn.ReplicaID, withPoolDefaults bool) {
	f.Helper()
	want := map[string]string{"acltype": "posix", "atime": "off", "compression": "lz4", "dedup": "off", "recordsize": "65536", "xattr": "sa"}
	if withPoolDefaults {
		want["checksum"] = "sha256"
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if got := f.runZFS("get", "-Hp", "-o", "value,source", name, f.s.dataset+"/"+string(id)); got != want[name]+"\tlocal" {
			f.Errorf("%s of %s: %q; want %s", name, id, got, want[name])
		}
	}
	if got, want := f.mustStat(id).Tuning, f.p.Tuning(tuningSpecs); got != want || want == "" {
		f.Errorf("%s reports tuning %q; want %q", id, got, want)
	}
}

func testEveryCreationPathSetsProperties(f *fixture) {
	ctx := f.Context()
	spec := func(id cairn.ReplicaID) drivers.CreateSpec {
		return drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8, Specs: tuningSpecs}
	}
	f.mustCreate("r1", tuningSpecs)
	f.expectTuningProperties("r1", true)
	f.writeFile("r1", "one")
	f.mustSnapshot("r1", "s1")
	_, err := f.p.Clone(ctx, spec("clone"), "r1", "s1")
	must(f.T, err)
	f.expectTuningProperties("clone", true)
	stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"})
	must(f.T, f.p.Receive(ctx, drivers.ReceiveSpec{CreateSpec: spec("standby"), Snapshot: "s1"}, strings.NewReader(string(stream))))
	f.expectTuningProperties("standby", true)
	f.runZFS("create", f.s.dataset+"/theirs")
	_, err = f.p.Adopt(ctx, spec("adopted"), "theirs")
	must(f.T, err)
	f.expectTuningProperties("adopted", false)

	// A revert past a newer snapshot creates a new dataset, which must keep properties that were
	// set by hand.
	f.writeFile("r1", "two")
	f.mustSnapshot("r1", "s2")
	f.runZFS("set", "aclinherit=passthrough", "copies=2", "snapshot_limit=100", f.s.dataset+"/r1")
	must(f.T, f.p.Revert(ctx, "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
	f.expectTuningProperties("r1", true)
	if got := f.getProperty("aclinherit", "r1") + " " + f.getProperty("copies", "r1") + " " + f.getProperty("snapshot_limit", "r1"); got != "passthrough 2 100" {
		f.Errorf("aclinherit, copies and snapshot_limit after a revert: %s", got)
	}
}

func testTuneExistingReplica(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	if got := f.mustStat("r1").Tuning; got != f.p.Tuning(nil) {
		f.Errorf("tuning without extra specs: %q", got)
	}
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib / 8, Specs: tuningSpecs}
	for range 2 {
		must(f.T, f.p.Tune(f.Context(), spec))
		f.expectTuningProperties("r1", false)
	}
	f.expectContent(f.mustStat("r1").Root, "one")
	must(f.T, f.p.Seal(f.Context(), "r1", 2))
	f.expectError("Tune with a stale epoch", f.p.Tune(f.Context(), spec), cairn.ErrStale)
}

func testUnsupportedValueIsRejected(f *fixture) {
	newer := map[string]string{"zfs:recordsize": "16M"}
	_, err := f.p.Create(f.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib / 8, Specs: newer})
	f.expectError("Create", err, cairn.ErrInvalid, "recordsize", "power of 2")
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	err = f.p.Receive(f.Context(), drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8, Specs: newer}, Snapshot: "s1"}, forbiddenReader{f})
	f.expectError("Receive", err, cairn.ErrInvalid, "recordsize")
	f.expectNoSiblingDatasets("r2")
}

// forbiddenReader fails the test if it is read.
type forbiddenReader struct{ *fixture }

func (u forbiddenReader) Read([]byte) (int, error) {
	u.Error("the driver read a stream that it cannot store")
	return 0, cairn.ErrInvalid
}
