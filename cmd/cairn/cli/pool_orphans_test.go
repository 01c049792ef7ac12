package cli

import (
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestNewestOrphanedReplicaIsPreferredForImport(t *testing.T) {
	orphan := func(pool, newest string, standby bool, ids ...string) *pb.PoolObject {
		return &pb.PoolObject{Pool: pool, Orphan: &pb.Orphan{NewestSnapshotAt: newest, Standby: standby, SnapshotIds: ids}}
	}
	mirror := func(pool string, changed uint64) *pb.PoolObject {
		return &pb.PoolObject{Pool: pool, Orphan: &pb.Orphan{History: &pb.ReplicaHistory{ShareId: "v", Term: 1, Changed: changed}}}
	}
	const early, late = "2026-12-22T16:05:01Z", "2026-12-22T16:05:01.5Z"
	for _, test := range []struct {
		name      string
		one, two  *pb.PoolObject
		wantOther bool // whether the second orphan should be imported instead of the first
	}{
		{"nothing in common", orphan("n1/a", early, false, "s1"), orphan("n2/a", late, false, "s2"), false},
		{"no snapshots", orphan("n1/a", "", false), orphan("n2/a", "", false), false},
		{"newer", orphan("n1/a", early, false, "s1"), orphan("n2/a", late, false, "s1", "s2"), true},
		{"older", orphan("n1/a", late, false, "s1", "s2"), orphan("n2/a", early, false, "s1"), false},
		{"was active", orphan("n1/a", late, true, "s1"), orphan("n2/a", early, false, "s1"), true},
		{"stale mirror", mirror("n1/a", 1), mirror("n2/a", 2), true},
		{"current mirror", mirror("n2/a", 2), mirror("n1/a", 1), false},
		{"equally new", orphan("n1/a", late, false, "s1"), orphan("n2/a", late, false, "s1"), false},
		{"equally new, pools swapped", orphan("n2/a", late, false, "s1"), orphan("n1/a", late, false, "s1"), true},
	} {
		t.Run(test.name, func(t *testing.T) {
			if better := (orphanSet{test.one, test.two}).findNewerReplicaOfSameShare(test.one); (better == test.two) != test.wantOther {
				t.Errorf("findBetterReplica() = %v, which is the wrong choice", better)
			}
		})
	}
}

func TestOutdatedMirrorOfKnownShareIsNotSuggested(t *testing.T) {
	mirror := func(pool string, changed uint64) *pb.PoolObject {
		return &pb.PoolObject{Pool: pool, Orphan: &pb.Orphan{CopyOf: "default/team", History: &pb.ReplicaHistory{ShareId: "v", Term: 1, Changed: changed}}}
	}
	outdated, current := mirror("n1/a", 1), mirror("n2/a", 2)
	columns := poolObjectView(&runner{flags: &flags{}}, true, orphanSet{outdated, current}).columns
	advice := func(o *pb.PoolObject) string { return columns[len(columns)-1].Cell(formatter{}, o) }
	if got := advice(outdated); strings.Contains(got, " manage ") || !strings.Contains(got, "in n2/a") {
		t.Errorf("the outdated mirror has the advice %q", got)
	}
	if got := advice(current); !strings.Contains(got, " manage ") || !strings.Contains(got, "copy of default/team") {
		t.Errorf("the current mirror has the advice %q", got)
	}
}
