package fsm

import (
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// recovery names the lock of a share whose cluster was restored. It has no task.
const recovery cairn.TaskKind = "recovery"

// readDocumentedLocks parses the lock table in docs/development/task-rules.md. The result maps each
// running kind of task to the kinds that may start.
func readDocumentedLocks(t *testing.T) map[cairn.TaskKind]map[cairn.TaskKind]bool {
	page, err := os.ReadFile("../docs/development/task-rules.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "\n| running |")
	text, _, _ = strings.Cut(text, "\n\n")
	lines := strings.Split(strings.ReplaceAll(text, "|", " "), "\n")
	columns, table := strings.Fields(lines[0]), map[cairn.TaskKind]map[cairn.TaskKind]bool{}
	for _, line := range lines[2:] {
		cells, row := strings.Fields(line), map[cairn.TaskKind]bool{}
		for i, column := range columns {
			row[cairn.TaskKind(column)] = cells[i+1] == "yes"
		}
		table[cairn.TaskKind(cells[0])] = row
	}
	return table
}

// convergeAllReplicas applies several rounds of reports in which every replica has reached its
// desired state.
func convergeAllReplicas(t *testing.T, m *Machine) {
	t.Helper()
	for range 4 {
		for old := range m.View().Replicas() {
			if r := m.View().Replica(old.ID); r != nil {
				applyReport(t, m, newReportOfDesiredState(m.View(), r))
			}
		}
	}
}

// newDraftWithLock returns a state in which a task of that kind runs on the returned share.
func newDraftWithLock(t *testing.T, kind cairn.TaskKind) (*Draft, cairn.ShareID) {
	m, share := newThreeNodeMachine(t), cairn.ShareID("s1")
	switch kind {
	case cairn.TaskCreate, cairn.TaskManage, cairn.TaskUnmanage, cairn.TaskDelete:
		create := newCreateShareCommand("x", 1<<30)
		if share = "x"; kind == cairn.TaskManage {
			create.Adopt, create.Task = "old", "t"
		}
		mustApply(t, m, create)
	case cairn.TaskMove:
		pools := []cairn.Pool{newPoolWithVolumes("n3", "fast"), newPoolWithVolumes("n3", "other"), newPoolWithVolumes("n3", "slow")}
		mustApply(t, m, &RegisterPools{Node: "n3", Pools: pools})
	case cairn.TaskRevert:
		mustApply(t, m, &CreateSnapshot{cairn.Snapshot{ID: "p", Share: share, Name: "p"}})
	}
	if kind != cairn.TaskCreate && kind != cairn.TaskManage {
		convergeAllReplicas(t, m)
	}
	start := map[cairn.TaskKind]Command{
		cairn.TaskExtend:        &SetSize{ID: share, Kind: kind, Size: 2 << 30, Task: "t"},
		cairn.TaskShrink:        &SetSize{ID: share, Kind: kind, Size: 1 << 20, Task: "t"},
		cairn.TaskRevert:        &RevertShare{ID: share, Snapshot: "p", Task: "t"},
		cairn.TaskPromote:       &PromoteShare{Share: share, Replica: "r-s1-2", Task: "t"},
		cairn.TaskUnmanage:      &UnmanageShare{ID: share, Task: "t", Release: "x"},
		cairn.TaskDelete:        &DeleteShare{ID: share},
		cairn.TaskMove:          &MoveShare{Share: share, Task: "t", From: "r-s1-3", To: Placement{"r-new", "n3/other"}},
		cairn.TaskFailover:      &FailoverShares{[]Failover{{Share: share, Replica: "r-s1-2", Epoch: 1, Snapshot: "sync", Keep: "kept", Forced: true}}},
		recovery:                &RestoreState{Node: "n1"},
		cairn.TaskGroupSnapshot: &CreateGroupSnapshot{cairn.GroupSnapshot{ID: "gs", Group: "g1", Name: "gs"}, []MemberSnapshot{{"s1", "gs1"}, {"v1", "gs2"}}},
	}
	if c := start[kind]; c != nil {
		mustApply(t, m, c)
	}
	draft := m.Draft()
	if task := (&cairn.Task{ID: "t", Kind: kind}); isEndedByRunner(task) || kind == cairn.TaskConvert {
		newTx(draft.View, Meta{}, &draft.scratch).startTask(draft.Share(share), task)
	}
	return draft, share
}

// TestTaskLocksMatchDocumentation checks which task kinds may start while each other kind is
// running, and compares the result with the documentation. If a lock rejects a kind, the command
// of that kind must fail with the lock's error.
func TestTaskLocksMatchDocumentation(t *testing.T) {
	documented := readDocumentedLocks(t)
	holders := []cairn.TaskKind{recovery}
	for _, op := range operations {
		if op.lock.allows != noLock().allows {
			holders = append(holders, op.Kind)
		}
	}
	for _, holder := range holders {
		t.Run(string(holder), func(t *testing.T) {
			if len(documented[holder]) == 0 {
				t.Fatal("has no row in docs/development/task-rules.md")
			}
			draft, id := newDraftWithLock(t, holder)
			commands := map[cairn.TaskKind]Command{
				cairn.TaskAllow:      &SetAccess{Share: id},
				cairn.TaskDelete:     &DeleteShare{ID: id},
				cairn.TaskExtend:     &SetSize{ID: id, Kind: cairn.TaskExtend, Size: 3 << 30, Task: "u"},
				cairn.TaskShrink:     &SetSize{ID: id, Kind: cairn.TaskShrink, Size: 2 << 20, Task: "u"},
				cairn.TaskRevert:     &RevertShare{ID: id, Snapshot: "p", Task: "u"},
				cairn.TaskPromote:    &PromoteShare{Share: id, Replica: "r-s1-3", Task: "u"},
				cairn.TaskSnapshot:   &CreateSnapshot{cairn.Snapshot{ID: "q", Share: id, Name: "q"}},
				cairn.TaskAddReplica: &AddReplica{Share: id, Replica: Placement{"r-more", "n2/slow"}},
				cairn.TaskMove:       &MoveShare{Share: id, Task: "u", From: "r-s1-2", To: Placement{"r-more", "n2/slow"}},
				cairn.TaskRetype:     &RetypeShare{Share: id, Type: "disks"},
				cairn.TaskUnmanage:   &UnmanageShare{ID: id, Task: "u", Release: "x"},
			}
			for kind, allowed := range documented[holder] {
				locked := draft.CheckLocks(id, kind)
				if (locked == nil) != allowed {
					t.Errorf("%s: %v, but documented as allowed=%v", kind, locked, allowed)
				}
				if locked == nil || commands[kind] == nil {
					continue
				}
				err := draft.Try(Meta{}, commands[kind]).Err
				// For a deleted share accept any error, because access rule commands have their own
				// message for it.
				if err == nil || err.Error() != locked.Error() && !draft.Share(id).Deleted() {
					t.Errorf("%s: %v, want %v", kind, err, locked)
				}
			}
		})
	}
}
