package replica

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// planInput is the input of planSteps. It starts as a converged replica that is present, reported
// and exported, and each test case changes one aspect.
type planInput struct {
	*Want
	*observation
}

func newPlanInput() planInput {
	row := &cairn.Replica{
		ID: "r", Share: "s", Node: node1, Pool: poolOne, Role: cairn.RoleActive, Epoch: 2, Generation: 5,
		Want: cairn.ReplicaWant{Presence: cairn.Present, Size: 100},
		Have: cairn.ReplicaHave{Generation: 5, Presence: cairn.Present, Size: 100, Locations: []cairn.ExportLocation{{URL: "https://n1/shares/s/"}}},
	}
	rules := []cairn.AccessRule{{ID: "a1", Kind: cairn.AccessIP, Who: "10.0.0.0/8", Level: cairn.AccessRW}}
	s := planInput{
		&Want{Replica: row, Share: &cairn.Share{ID: "s", Protocol: cairn.ProtocolWebDAV}, Rules: rules},
		&observation{
			Object: &drivers.Object{ID: "r", Epoch: 2, Size: 100, Ready: true, Root: "/pool/r/data", Staging: "/pool/r/staging"},
			Info:   drivers.Info{Enforcement: drivers.EnforcedByExporter},
		},
	}
	s.setWantedExports()
	return s
}

func (s *planInput) setWantedExports() {
	s.Exports = nil
	for _, e := range wantedExports(s.Want, s.observation) {
		s.Exports = append(s.Exports, e.spec)
	}
}

// resetToUncreatedReplica makes the replica one that was never reported and has no object.
func (s *planInput) resetToUncreatedReplica() {
	s.Replica.Have, s.Object, s.Exports = cairn.ReplicaHave{}, nil, nil
}

// addSnapshot adds a snapshot row and, if found is not nil, its object on the pool.
func (s *planInput) addSnapshot(want, have cairn.Presence, found *drivers.SnapshotObject, rules ...cairn.AccessRule) {
	s.Snapshots = append(s.Snapshots, WantSnapshot{
		SnapshotInstance: &cairn.SnapshotInstance{Snapshot: "snap", Replica: "r", Want: want, Have: have, Locations: s.Replica.Have.Locations}, Rules: rules,
	})
	if found != nil {
		found.ID = "snap"
		s.Object.Snapshots = append(s.Object.Snapshots, *found)
	}
}

// addAdoptedSnapshot is addSnapshot for a snapshot that was created outside of Cairn.
func (s *planInput) addAdoptedSnapshot(want, have cairn.Presence, found *drivers.SnapshotObject) {
	s.addSnapshot(want, have, found)
	s.Snapshots[len(s.Snapshots)-1].Object = "theirs"
}

func completeSnapshot() *drivers.SnapshotObject {
	return &drivers.SnapshotObject{Ready: true, Root: "/pool/r/snap"}
}

func incompleteSnapshot() *drivers.SnapshotObject { return &drivers.SnapshotObject{} }

var readOnlyRule = cairn.AccessRule{ID: "a2", Kind: cairn.AccessIP, Who: "10.0.0.7/32", Level: cairn.AccessRO}

func TestPlanSteps(t *testing.T) {
	for _, tc := range []struct {
		name  string
		spoil func(*planInput)
		// Expected steps. If an error is expected, "!" and the text of its sentinel error follow.
		want string
	}{
		{"nothing to do", func(*planInput) {}, ""},

		{"new", func(s *planInput) { s.resetToUncreatedReplica() }, "create"},
		{"new from a snapshot", func(s *planInput) {
			s.resetToUncreatedReplica()
			s.Replica.Want.Source, s.Replica.Want.SourceReplica = "snap", "other"
		}, "clone"},
		{"new from an existing object", func(s *planInput) { s.resetToUncreatedReplica(); s.Replica.Want.Adopt = "theirs" }, "adopt"},
		{"partly created before a crash", func(s *planInput) { s.resetToUncreatedReplica(); s.Object = &drivers.Object{ID: "r", Epoch: 2} }, "create"},
		{"partly cloned before a crash", func(s *planInput) {
			s.resetToUncreatedReplica()
			s.Object, s.Replica.Want.Source = &drivers.Object{ID: "r", Epoch: 2}, "snap"
		}, "clone"},
		{"created, not yet exported", func(s *planInput) { s.Replica.Have, s.Exports = cairn.ReplicaHave{}, nil }, "export"},
		{"created and exported, not yet reported", func(s *planInput) { s.Replica.Have = cairn.ReplicaHave{} }, "export"},
		{"reported absent before", func(s *planInput) { s.resetToUncreatedReplica(); s.Replica.Have.Presence = cairn.Absent }, "create"},

		{"missing", func(s *planInput) { s.Object, s.Exports = nil, nil }, "! not found"},
		{"missing and still exported", func(s *planInput) { s.Object = nil }, "unexport ! not found"},
		{"missing clone", func(s *planInput) { s.Object, s.Exports, s.Replica.Want.Source = nil, nil, "snap" }, "! not found"},
		{"damaged", func(s *planInput) { s.Object.Ready = false }, "unexport ! corrupt"},
		{"object with a newer epoch", func(s *planInput) { s.Object.Epoch = 3 }, "! stale"},
		{"object with an older epoch", func(s *planInput) { s.Object.Epoch = 1 }, ""},

		{"lost export", func(s *planInput) { s.Exports = nil }, "export"},
		{"rule added", func(s *planInput) { s.Rules = append(s.Rules, readOnlyRule) }, "export"},
		{"rule removed", func(s *planInput) { s.Rules = nil }, "export"},
		{"other secret", func(s *planInput) {
			changed := s.Rules[0]
			changed.Secret.Hash = []byte{1}
			s.Rules = []cairn.AccessRule{changed}
		}, "export"},
		{"a rule that became active changes nothing", func(s *planInput) { s.Exports[0].Rules = append([]cairn.AccessRule{}, s.Rules...) }, ""},
		{"exported under an old epoch", func(s *planInput) { s.Exports[0].Epoch = 1 }, "export"},
		{"member of a group snapshot", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Absent, nil)
			s.Snapshots[0].Together = true
		}, ""},
		{"member of a failed group snapshot", func(s *planInput) {
			s.addSnapshot(cairn.Absent, cairn.Absent, incompleteSnapshot())
			s.Snapshots[0].Together = true
		}, "delete snapshot snap"},
		{"standby is not served", func(s *planInput) { s.Replica.Role = cairn.RoleStandby }, "unexport"},
		{"unused sync points", func(s *planInput) { s.HasUnusedSyncPoints, s.SyncDue = true, true }, "prune sync points"},
		{"unused sync points during a revert", func(s *planInput) {
			s.HasUnusedSyncPoints, s.SyncDue, s.Exports, s.Replica.Want.Revert = true, true, nil, "sync"
		}, "revert to snapshot sync"},
		{"no protocol", func(s *planInput) { s.Share.Protocol, s.Exports = "", nil }, ""},

		{"needs tuning", func(s *planInput) { s.NeedsTuning = true }, "tune"},
		{"standby needs tuning", func(s *planInput) {
			s.NeedsTuning, s.Replica.Role, s.Exports = true, cairn.RoleStandby, nil
		}, "tune, pull"},

		{"grow", func(s *planInput) { s.Replica.Want.Size = 200 }, "resize"},
		{"grow a thick volume with a snapshot, detached", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot())
			s.Info.Thick, s.Replica.Want.Size, s.Rules = true, 200, nil
		}, "unexport, resize"},
		{"a thick volume that has failed to grow is exported again", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot())
			s.Info.Thick, s.Replica.Want.Size, s.Rules, s.Exports, s.HasResizeFailed = true, 200, nil, nil, true
		}, "export, resize"},
		{"grow a thick volume with a snapshot, attached", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot())
			s.Info.Thick, s.Replica.Want.Size = true, 200
		}, "resize"},
		{"grown, exporter has the old limit", func(s *planInput) { s.Replica.Want.Size, s.Object.Size = 200, 200 }, "export"},
		{"shrink lowers the exporter's limit first", func(s *planInput) { s.Replica.Want.Size = 50 }, "export"},
		{"shrink with the limit lowered", func(s *planInput) { s.Replica.Want.Size, s.Exports[0].Size = 50, 50 }, "resize"},
		{"shrink where the file system enforces", func(s *planInput) {
			s.Info.Enforcement = drivers.EnforcedByFileSystem
			s.setWantedExports()
			s.Replica.Want.Size = 50
		}, "export, resize"},
		{"shrink rejected, size limit restored", func(s *planInput) { s.Exports[0].Size = 50 }, "export"},

		{"revert: unexported first", func(s *planInput) { s.Replica.Want.Revert = "snap" }, "unexport"},
		{"revert: then reverted, not exported", func(s *planInput) { s.Replica.Want.Revert, s.Exports = "snap", nil }, "revert to snapshot snap"},
		{"revert: repeated until Want.Revert is cleared", func(s *planInput) {
			s.Replica.Want.Revert, s.Object.Reverted, s.Exports = "snap", "snap", nil
		}, "revert to snapshot snap"},
		{"revert: a mounted snapshot stays served", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule)
			s.Replica.Want.Revert = "snap"
			s.setWantedExports()
		}, "revert to snapshot snap"},

		{"snapshot", func(s *planInput) { s.addSnapshot(cairn.Present, "", nil) }, "snapshot snap"},
		{"snapshot partly created", func(s *planInput) { s.addSnapshot(cairn.Present, cairn.Absent, incompleteSnapshot()) }, "snapshot snap"},
		{"snapshot taken, not yet reported", func(s *planInput) { s.addSnapshot(cairn.Present, "", completeSnapshot()) }, ""},
		{"missing snapshot is never recreated", func(s *planInput) { s.addSnapshot(cairn.Present, cairn.Present, nil) }, ""},
		{"snapshot with rules is exported", func(s *planInput) { s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule) }, "export snapshot snap"},
		{"incomplete snapshot is not exported", func(s *planInput) { s.addSnapshot(cairn.Present, cairn.Absent, incompleteSnapshot(), readOnlyRule) }, "snapshot snap"},
		{"snapshot without its last rule", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule)
			s.setWantedExports()
			s.Snapshots[0].Rules = nil
		}, "unexport snapshot snap"},
		{"snapshot deleted", func(s *planInput) { s.addSnapshot(cairn.Absent, cairn.Present, completeSnapshot()) }, "delete snapshot snap"},
		{"snapshot partly deleted", func(s *planInput) { s.addSnapshot(cairn.Absent, cairn.Present, incompleteSnapshot()) }, "delete snapshot snap"},
		{"external snapshot", func(s *planInput) { s.addAdoptedSnapshot(cairn.Present, "", nil) }, "adopt snapshot snap"},
		{"external snapshot, partly adopted", func(s *planInput) { s.addAdoptedSnapshot(cairn.Present, "", incompleteSnapshot()) }, "adopt snapshot snap"},
		{"external snapshot, adopted", func(s *planInput) { s.addAdoptedSnapshot(cairn.Present, cairn.Present, completeSnapshot()) }, ""},
		{"external snapshot, being released", func(s *planInput) { s.addAdoptedSnapshot(cairn.Released, cairn.Present, completeSnapshot()) }, "release snapshot snap"},
		{"external snapshot, partly released", func(s *planInput) { s.addAdoptedSnapshot(cairn.Released, cairn.Present, incompleteSnapshot()) }, "release snapshot snap"},
		{"external snapshot, released", func(s *planInput) { s.addAdoptedSnapshot(cairn.Released, cairn.Present, nil) }, ""},
		{"external snapshot, adoption cancelled", func(s *planInput) { s.addAdoptedSnapshot(cairn.Absent, "", incompleteSnapshot()) }, "delete snapshot snap"},
		{"snapshot deletion complete", func(s *planInput) { s.addSnapshot(cairn.Absent, cairn.Present, nil) }, ""},
		{"snapshot deleted while exported", func(s *planInput) {
			s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule)
			s.setWantedExports()
			s.Snapshots[0].Want = cairn.Absent
		}, "unexport snapshot snap"},
		{"unknown snapshot is kept", func(s *planInput) { s.Object.Snapshots = []drivers.SnapshotObject{{ID: "x", Ready: true}} }, ""},
		{"unknown incomplete snapshot is deleted", func(s *planInput) { s.Object.Snapshots = []drivers.SnapshotObject{{ID: "x"}} }, "delete snapshot x"},
		{"access comes before slow work", func(s *planInput) { s.addSnapshot(cairn.Present, "", nil); s.Rules = nil }, "export, snapshot snap"},

		{"delete: unexported first", func(s *planInput) { s.Replica.Want.Presence = cairn.Absent }, "unexport"},
		{"delete: then its snapshots", func(s *planInput) {
			s.addSnapshot(cairn.Absent, cairn.Present, completeSnapshot())
			s.Replica.Want.Presence, s.Exports = cairn.Absent, nil
		}, "delete snapshot snap"},
		{"delete: also unknown snapshots", func(s *planInput) {
			s.Object.Snapshots = []drivers.SnapshotObject{{ID: "x", Ready: true}}
			s.Replica.Want.Presence, s.Exports = cairn.Absent, nil
		}, "delete snapshot x"},
		{"delete: then the object", func(s *planInput) { s.Replica.Want.Presence, s.Exports = cairn.Absent, nil }, "delete"},
		{"delete: partly deleted", func(s *planInput) {
			s.Object = &drivers.Object{ID: "r", Snapshots: []drivers.SnapshotObject{{ID: "x"}}}
			s.Replica.Want.Presence, s.Exports = cairn.Absent, nil
		}, "delete"},
		{"delete: gone", func(s *planInput) { s.Replica.Want.Presence, s.Object, s.Exports = cairn.Absent, nil, nil }, ""},
		{"delete: was missing", func(s *planInput) { s.Replica.Want.Presence, s.Object = cairn.Absent, nil }, "unexport"},

		{"release: unexported first", func(s *planInput) { s.Replica.Want.Presence = cairn.Released }, "unexport"},
		{"release: then the object", func(s *planInput) { s.Replica.Want.Presence, s.Exports = cairn.Released, nil }, "release"},
		{"release: never removes snapshots", func(s *planInput) {
			s.Object.Snapshots = []drivers.SnapshotObject{{ID: "x", Ready: true}}
			s.Replica.Want.Presence, s.Exports = cairn.Released, nil
		}, "release"},
		{"release: deletes internal snapshots", func(s *planInput) {
			s.Object.Snapshots = []drivers.SnapshotObject{{ID: SyncPoint{Epoch: 1, Seq: 1, At: time.UnixMilli(1)}.ID(), Ready: true}}
			s.Replica.Want.Presence, s.Exports = cairn.Released, nil
		}, "delete snapshot sync-00000001-00000001-000000000001"},
		{"release: done", func(s *planInput) { s.Replica.Want.Presence, s.Object, s.Exports = cairn.Released, nil, nil }, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newPlanInput()
			tc.spoil(&s)
			steps, err := planSteps(s.Want, s.observation)
			if got := formatPlan(steps, err); got != tc.want {
				t.Errorf("plan: %q, want %q", got, tc.want)
			}
		})
	}
}

func formatPlan(steps []Step, err error) string {
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = s.String()
	}
	text := strings.Join(names, ", ")
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			return strings.TrimSpace(fmt.Sprintf("%s ! %s", text, sentinel))
		}
	}
	return text
}

// TestPlanExportSpecs checks the full export specifications of a replica and of a mounted snapshot.
func TestPlanExportSpecs(t *testing.T) {
	s := newPlanInput()
	s.Replica.Want.Size = 40
	s.Exports = nil
	steps, err := planSteps(s.Want, s.observation)
	if err != nil || len(steps) == 0 || steps[0].Op != OpExport {
		t.Fatalf("plan %v, %v", steps, err)
	}
	got := steps[0].Export
	want := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r"}, Share: "s", Root: "/pool/r/data", Staging: "/pool/r/staging",
		Epoch: 2, Size: 40, EnforceSize: true, Rules: s.Rules,
	}
	if !isSameExport(got, want) {
		t.Errorf("export %+v\nwant   %+v", got, want)
	}
	s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule)
	steps, _ = planSteps(s.Want, s.observation)
	mounted := steps[1].Export
	if !mounted.ReadOnly || mounted.Staging != "" || mounted.Root != "/pool/r/snap" || len(mounted.Rules) != 1 {
		t.Errorf("export of the snapshot %+v: want it read-only, without staging, with its own rules", mounted)
	}
}

// TestShareWithNetworkIsExportedOnlyByItsServer checks that the node's own server, which other
// networks reach, gets neither such a share nor its snapshots.
func TestShareWithNetworkIsExportedOnlyByItsServer(t *testing.T) {
	s := newPlanInput()
	s.Share.Network = "net"
	s.addSnapshot(cairn.Present, cairn.Present, completeSnapshot(), readOnlyRule)
	if exports := wantedExports(s.Want, s.observation); len(exports) > 0 {
		t.Errorf("without a server on this node: %+v", exports)
	}
	s.server = "server"
	if exports := wantedExports(s.Want, s.observation); len(exports) != 2 || exports[0].spec.Server != "server" || exports[1].spec.Server != "server" {
		t.Errorf("with a server: %+v", exports)
	}
}
