package zfs_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestDriverAvoidsKnownManilaBugs(t *testing.T) {
	m, _ := newSimMachine(t)
	runManilaDefectTests(t, m)
}

// runManilaDefectTests checks that this driver avoids known bugs of OpenStack Manila's ZFSonLinux
// driver. Each subtest is named after one such bug.
func runManilaDefectTests(t *testing.T, m machine) {
	for _, tt := range []struct {
		name string
		run  func(*fixture)
	}{
		{"1 the old active stays writable", testSealBlocksWritesToOpenFiles},
		{"2 a command goes to another executor than the lookup before it", testAllCommandsUseOneRunner},
		{"3 a lost base is a permanent error", testSendAfterBaseIsDeleted},
		{"4 a failback finds no common base", testFailbackUsesCommonBase},
		{"5 the quota of a replica is not raised with the share", testResizeRaisesStandbyQuota},
		{"6 deletes are not idempotent, and match substrings", testDeleteIsExactAndIdempotent},
		{"7 options that do nothing or too much", testCommandsUseNoDangerousFlags},
		{"8 no revert, no snapshots to mount, no thick shares", testThickReplicaCanSnapshotAndRevert},
		{"9 a missing dataset is available after a start", testMissingDatasetIsReported},
	} {
		t.Run(tt.name, func(t *testing.T) { tt.run(newFixture(t, m, nil)) })
	}
}

// testSealBlocksWritesToOpenFiles checks that Seal, which makes a replica read-only, stops writes
// through a file that a client already has open.
func testSealBlocksWritesToOpenFiles(f *fixture) {
	root := f.mustCreate("r1", nil).Root
	file, err := os.Create(filepath.Join(root, "open"))
	must(f.T, err)
	defer file.Close()
	must(f.T, f.p.Seal(f.Context(), "r1", 2))
	if f.getProperty("readonly", "r1") != "on" || !f.mustStat("r1").Sealed {
		f.Error("a sealed replica is writable")
	}
	if f.s.simulated {
		return
	}
	if _, err := file.WriteString("late"); err == nil {
		f.Error("a client wrote to a sealed replica through a file that was open")
	}
}

func testAllCommandsUseOneRunner(f *fixture) {
	f.mustCreate("r1", nil)
	f.mustSnapshot("r1", "s1")
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, verb := range []string{"zfs list", "zfs create", "zfs snapshot", "cat /proc/spl"} {
		if !slices.ContainsFunc(f.commands, func(c string) bool { return strings.HasPrefix(c, verb) }) {
			f.Errorf("%q did not go through the configured Runner", verb)
		}
	}
}

func testSendAfterBaseIsDeleted(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	f.mustSnapshot("r1", "s1")
	f.replicateSnapshot("r1", "r2", "s1", "")
	f.writeFile("r1", "two")
	f.mustSnapshot("r1", "s2")
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s1"))
	f.replicateSnapshot("r1", "r2", "s2", "s1") // The deleted snapshot's bookmark serves as the base.
	f.expectContent(f.mustStat("r2").Root, "two")

	f.runZFS("destroy", f.s.dataset+"/r1#s2")
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s2"))
	f.writeFile("r1", "three")
	f.mustSnapshot("r1", "s3")
	err := f.p.Send(f.Context(), "r1", drivers.SendSpec{Snapshot: "s3", Base: "s2"}, nil)
	f.expectError("Send from a base without snapshot or bookmark", err, cairn.ErrNotFound)
	f.replicateSnapshot("r1", "r3", "s3", "") // A full stream still works.
	f.expectContent(f.mustStat("r3").Root, "three")
}

func testFailbackUsesCommonBase(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	f.mustSnapshot("r1", "s1")
	f.replicateSnapshot("r1", "r2", "s1", "")
	f.replicateSnapshot("r1", "r3", "s1", "")
	f.writeFile("r1", "two")
	f.mustSnapshot("r1", "s2")
	f.replicateSnapshot("r1", "r2", "s2", "s1") // r3 has not received s2 when r1 fails.
	must(f.T, f.p.Seal(f.Context(), "r1", 2))
	must(f.T, f.p.Unseal(f.Context(), "r2", 2))
	f.writeFile("r2", "three")
	_, err := f.p.CreateSnapshot(f.Context(), "r2", 2, "s3")
	must(f.T, err)
	f.replicateSnapshot("r2", "r3", "s3", "s1")
	stream := f.sendToBytes("r2", drivers.SendSpec{Snapshot: "s3", Base: "s2"})
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r1", Epoch: 2, Size: gib / 8}, Snapshot: "s3", Base: "s2"}
	must(f.T, f.p.Receive(f.Context(), spec, strings.NewReader(string(stream))))
	f.expectContent(f.mustStat("r1").Root, "three")
	f.expectContent(f.mustStat("r3").Root, "three")
}

func testResizeRaisesStandbyQuota(f *fixture) {
	f.mustCreate("r1", nil)
	f.writeFile("r1", "one")
	f.mustSnapshot("r1", "s1")
	f.replicateSnapshot("r1", "r2", "s1", "")
	must(f.T, f.p.Resize(f.Context(), "r2", 1, gib/4))
	if got := f.getProperty("refquota", "r2"); got != "268435456" || f.mustStat("r2").Size != gib/4 {
		f.Errorf("refquota of a replica that has grown: %s", got)
	}
	if got := f.getProperty("quota", "r2"); got != "0" {
		f.Errorf("quota = %s; snapshots would count against the share's size", got)
	}
}

func testDeleteIsExactAndIdempotent(f *fixture) {
	for _, id := range []cairn.ReplicaID{"r1", "r10", "ar1"} {
		f.mustCreate(id, nil)
		f.mustSnapshot(id, "s1")
		f.mustSnapshot(id, "s10")
	}
	for range 2 {
		must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s1"))
	}
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s10"))
	for range 2 {
		must(f.T, f.p.Delete(f.Context(), "r1", 1))
	}
	for _, id := range []cairn.ReplicaID{"r10", "ar1"} {
		if n := len(f.mustStat(id).Snapshots); n != 2 {
			f.Errorf("%s has %d snapshots left; want 2", id, n)
		}
	}
	for _, line := range f.commands {
		if verb := strings.Fields(line)[1]; (verb == "list" || verb == "get") && !strings.Contains(line, " -Hp ") {
			f.Errorf("%q does not request parsable output", line)
		}
	}
}

func testCommandsUseNoDangerousFlags(f *fixture) {
	testSendAfterBaseIsDeleted(f)
	for _, bad := range []string{"-D", "-R", "-F", "-f", "-vD", "-r", "-I"} {
		if slices.Contains(f.distinctCommandWords(), bad) {
			f.Errorf("a command has %s", bad)
		}
	}
}

func testThickReplicaCanSnapshotAndRevert(f *fixture) {
	f.mustCreate("r1", map[string]string{"zfs:thick": "true"})
	if got := f.getProperty("refreservation", "r1"); got != "134217728" {
		f.Errorf("refreservation of a thick replica: %s", got)
	}
	f.writeFile("r1", "one")
	snap := f.mustSnapshot("r1", "s1")
	f.writeFile("r1", "two")
	f.expectContent(snap.Root, "one")
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
}

func testMissingDatasetIsReported(f *fixture) {
	f.mustCreate("r1", nil)
	f.mustCreate("r2", nil)
	f.runZFS("destroy", f.s.dataset+"/r1")
	f.runZFS("rename", f.s.dataset+"/r2", f.s.dataset+"/other")
	f.openPool(nil)
	_, err := f.p.Stat(f.Context(), "r1")
	f.expectError("Stat of a dataset that was destroyed", err, cairn.ErrNotFound)
	_, err = f.p.Stat(f.Context(), "r2")
	f.expectError("Stat of a dataset that was renamed", err, cairn.ErrPrecondition, "renamed", "/other")
	f.expectError("Delete of a dataset that was renamed", f.p.Delete(f.Context(), "r2", 1), cairn.ErrPrecondition)
	if _, err := f.p.Create(f.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}); !errors.Is(err, cairn.ErrPrecondition) {
		f.Errorf("Create with the ID of a renamed dataset: %v", err)
	}
	f.runZFS("rename", f.s.dataset+"/other", f.s.dataset+"/r2")
	f.mustStat("r2")
	list, err := f.p.List(f.Context())
	if err != nil || len(list) != 1 || list[0].ID != "r2" {
		f.Errorf("List: %+v, %v", list, err)
	}
}
