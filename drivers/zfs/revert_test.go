package zfs_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestRevertPastNewerSnapshots(t *testing.T) {
	m, _ := newSimMachine(t)
	runRevertTests(t, m)
	t.Run("busy", func(t *testing.T) {
		m, z := newSimMachine(t)
		f := newFixture(t, m, nil)
		f.createReplicaWithSnapshots("r1", nil)
		release, err := z.Occupy(f.s.dataset + "/r1")
		must(t, err)
		f.expectError("Revert of a busy dataset", f.p.Revert(t.Context(), "r1", 1, "s1"), cairn.ErrInUse)
		f.expectNoSiblingDatasets("r1")
		f.expectContent(f.mustStat("r1").Root, "three")
		release()
		must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
		f.expectContent(f.mustStat("r1").Root, "one")
	})
}

// runRevertTests tests reverts past newer snapshots in cases that the conformance suite does not
// cover.
func runRevertTests(t *testing.T, m machine) {
	for name, run := range map[string]func(*fixture){
		"properties": testRevertKeepsProperties, "encrypted": testRevertReloadsEncryptionKey, "others": testRevertLeavesUnmanagedObjects, "bookmarks": testRevertKeepsBookmarks, "stream": testSendRejectsBaseUndoneByRevert,
		"partial receive is tagged": testPartialReceiveIsTagged, "label": testRevertKeepsLabel,
	} {
		t.Run(name, func(t *testing.T) { run(newFixture(t, m, nil)) })
	}
}

// createReplicaWithSnapshots creates a replica that contains "three", with snapshots s1 ("one") and
// s2 ("two").
func (f *fixture) createReplicaWithSnapshots(id cairn.ReplicaID, specs map[string]string) {
	f.Helper()
	f.mustCreate(id, specs)
	for i, text := range []string{"one", "two"} {
		f.writeFile(id, text)
		f.mustSnapshot(id, cairn.SnapshotID([]string{"s1", "s2"}[i]))
	}
	f.writeFile(id, "three")
}

// listSiblingDatasets returns the datasets of a replica other than its main one.
func (f *fixture) listSiblingDatasets(id cairn.ReplicaID) []string {
	f.Helper()
	var names []string
	for line := range strings.Lines(f.runZFS("list", "-Hp", "-o", "name", "-d", "1", "-t", "filesystem", f.s.dataset)) {
		if name, ok := strings.CutPrefix(strings.TrimSpace(line), f.s.dataset+"/"+string(id)+"-"); ok {
			names = append(names, string(id)+"-"+name)
		}
	}
	return names
}

func (f *fixture) expectNoSiblingDatasets(id cairn.ReplicaID) {
	f.Helper()
	if names := f.listSiblingDatasets(id); len(names) > 0 {
		f.Errorf("%s has leftover sibling datasets: %v", id, names)
	}
}

func testRevertKeepsProperties(f *fixture) {
	f.createReplicaWithSnapshots("r1", map[string]string{"zfs:thick": "true", "zfs:snapshot_reserve_percent": "50", "zfs:compression": "lz4", "zfs:recordsize": "16K"})
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
	for name, want := range map[string]string{
		"refquota": "134217728", "quota": "201326592", "refreservation": "134217728", "compression": "lz4", "recordsize": "16384", "readonly": "off",
	} {
		if got := f.getProperty(name, "r1"); got != want {
			f.Errorf("%s after a revert: %s; want %s", name, got, want)
		}
	}
	for _, name := range f.listSiblingDatasets("r1") {
		if got := f.getProperty("refreservation", name); got != "0" {
			f.Errorf("%s reserves %s bytes", name, got)
		}
	}
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s2"))
	f.expectNoSiblingDatasets("r1")
}

// testRevertReloadsEncryptionKey checks that the key is loaded again after "zfs promote" unloads
// it, even when an interrupted revert leaves another dataset as the encryption root.
func testRevertReloadsEncryptionKey(f *fixture) {
	key := filepath.Join(f.TempDir(), "key")
	must(f.T, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	f.createReplicaWithSnapshots("r1", map[string]string{"zfs:encryption": "aes-256-gcm", "zfs:key_file": key})
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	object := f.mustStat("r1")
	f.expectContent(object.Root, "one")
	f.expectContent(object.Snapshots[1].Root, "two")
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s2"))
	f.expectContent(f.mustStat("r1").Root, "two")

	dataset, revertClone := f.s.dataset+"/r1", f.s.dataset+"/r1-turn"
	f.runZFS("clone", "-o", "cairn:id=r1", "-o", "cairn:epoch=1", "-o", "cairn:state=ready", dataset+"@s1", revertClone)
	f.runZFS("promote", revertClone)
	f.runZFS("unmount", dataset)
	object = f.mustStat("r1")
	f.expectContent(object.Root, "two")
	f.expectContent(object.Snapshots[0].Root, "one")
	f.mustSnapshot("r1", "s3")
	f.expectNoSiblingDatasets("r1")
	f.expectContent(f.mustStat("r1").Root, "two")
}

// testRevertLeavesUnmanagedObjects checks that a revert never moves datasets that Cairn does not own.
func testRevertLeavesUnmanagedObjects(f *fixture) {
	f.createReplicaWithSnapshots("r1", nil)
	f.runZFS("create", f.s.dataset+"/r1/nested")
	f.expectError("Revert with an unmanaged child dataset", f.p.Revert(f.Context(), "r1", 1, "s1"), cairn.ErrInUse, "nested")
	f.runZFS("destroy", f.s.dataset+"/r1/nested")
	f.expectNoSiblingDatasets("r1")
	f.expectContent(f.mustStat("r1").Root, "three")
	f.mustCreate("r1-foo", nil) // The name looks like a sibling of r1, but it is a separate replica.
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	must(f.T, f.p.Delete(f.Context(), "r1-foo", 1))
	f.expectContent(f.mustStat("r1").Root, "one")
}

// testRevertKeepsBookmarks checks that a sent and deleted snapshot can still be a stream's base
// after a revert.
func testRevertKeepsBookmarks(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "zero")
	f.mustSnapshot("r1", "s0")
	f.replicateSnapshot("r1", "r2", "s0", "")
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s0"))
	for i, text := range []string{"one", "two"} {
		f.writeFile("r1", text)
		f.mustSnapshot("r1", cairn.SnapshotID([]string{"s1", "s2"}[i]))
	}
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	f.writeFile("r1", "three")
	f.mustSnapshot("r1", "s3")
	f.replicateSnapshot("r1", "r2", "s3", "s0")
	f.expectContent(f.mustStat("r2").Root, "three")
}

// testSendRejectsBaseUndoneByRevert reverts a replica from s2 to s1 and takes snapshot s3. s3 does
// not descend from s2, so Send must reject s2 as its incremental base.
func testSendRejectsBaseUndoneByRevert(f *fixture) {
	f.createReplicaWithSnapshots("r1", nil)
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	f.writeFile("r1", "four")
	f.mustSnapshot("r1", "s3")
	f.expectError("Send with an aside snapshot as base", f.p.Send(f.Context(), "r1", drivers.SendSpec{Snapshot: "s3", Base: "s2"}, nil), cairn.ErrNotFound)
	if n, err := f.p.Changed(f.Context(), "r1", "s2"); err != nil || n == 0 {
		f.Errorf("Changed since an aside snapshot: %d, %v; want more than 0", n, err)
	}
	f.replicateSnapshot("r1", "r2", "s2", "")
	f.expectContent(f.mustStat("r2").Root, "two")
}

// testPartialReceiveIsTagged checks that a partly received dataset inherits the tag of its staging
// dataset. A power failure during "zfs receive" can leave a dataset without properties of its own.
func testPartialReceiveIsTagged(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", incompressibleData(1<<20))
	f.mustSnapshot("r1", "s1")
	stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"})
	for _, finish := range []func() error{
		func() error { return f.p.Abandon(f.Context(), "r2", 1) },
		func() error { return f.p.Delete(f.Context(), "r2", 1) },
		func() error {
			return f.receiveBytes("r2", "s1", "", f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1", Resume: f.resumeToken("r2")}))
		},
	} {
		if err := f.receiveBytes("r2", "s1", "", stream[:len(stream)/2]); err == nil {
			f.Error("Receive of half a stream succeeded")
		}
		out := f.runZFS("list", "-Hp", "-r", "-o", "name,cairn:id", "-t", "filesystem", f.s.dataset)
		for line := range strings.Lines(out) {
			name, id, _ := strings.Cut(strings.TrimSpace(line), "\t")
			if name != f.s.dataset && id == "-" {
				f.Errorf("%s has no Cairn tag", name)
			}
		}
		if local := f.runZFS("get", "-Hp", "-s", "local", "-o", "value", "cairn:id", f.s.dataset+"/r2-in/data"); local != "" {
			f.Errorf("the received dataset has its own tag, %s, so the test does not check inheritance", local)
		}
		f.resumeToken("r2")
		must(f.T, finish())
		f.expectNoSiblingDatasets("r2")
	}
	f.expectContent(f.mustStat("r2").Root, incompressibleData(1<<20))
}

func (f *fixture) resumeToken(id cairn.ReplicaID) string {
	f.Helper()
	token, snap, err := f.p.Partial(f.Context(), id)
	if err != nil || token == "" || snap != "s1" {
		f.Errorf("Partial: %q, %s, %v", token, snap, err)
	}
	return token
}

func testRevertKeepsLabel(f *fixture) {
	f.createReplicaWithSnapshots("r1", nil)
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8, Label: "web/docs:s"}, Snapshot: "s1"}
	must(f.T, f.p.Receive(f.Context(), spec, bytes.NewReader(f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"}))))
	f.replicateSnapshot("r1", "r2", "s2", "s1")
	must(f.T, f.p.Revert(f.Context(), "r2", 1, "s1"))
	for id, want := range map[cairn.ReplicaID]string{"r1": "", "r2": spec.Label} {
		if got := f.mustStat(id).Label; got != want {
			f.Errorf("%s has the label %q, want %q", id, got, want)
		}
	}
}
