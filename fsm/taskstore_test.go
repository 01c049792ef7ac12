package fsm

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

// applyRequest applies a command as a user's request, and returns its task ID.
func applyRequest(t *testing.T, m *Machine, c Command) cairn.TaskID {
	t.Helper()
	result := tryApply(t, m, Meta{At: 1, Task: cairn.TaskID(fmt.Sprintf("request-%020d", m.View().Index()))}, c)
	if result.Err != nil {
		t.Fatalf("%T: %v", c, result.Err)
	}
	return result.Task
}

func TestRequestTasksEndInExpectedState(t *testing.T) {
	snapshot := &CreateSnapshot{cairn.Snapshot{ID: "p", Share: "s1", Name: "p"}}
	allow := &AllowAccess{Rule: cairn.AccessRule{ID: "a", Share: "s1", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}}
	promote := &PromoteGroup{"g1", []MemberPromotion{{"s1", "r-s1-2", "t1"}, {"v1", "r-v1-2", "t2"}}}
	failover := &FailoverShares{[]Failover{{Share: "s1", Replica: "r-s1-2", Epoch: 1, Snapshot: "sync", Keep: "kept", Forced: true}}}
	for _, c := range []struct {
		name    string
		request Command
		then    Command // optional command to apply after the request, before the nodes report
		want    string
	}{
		{"create", newCreateShareCommand("x", 1<<30), nil, "create succeeded "},
		{"create, then delete", newCreateShareCommand("x", 1<<30), &DeleteShare{ID: "x"}, "create failed the share was deleted meanwhile"},
		{"snapshot", snapshot, nil, "snapshot succeeded "},
		{"snapshot, then delete", snapshot, &DeleteSnapshot{ID: "p"}, "snapshot failed was deleted before it was complete"},
		{"snapshot, then failover", snapshot, failover, "snapshot failed was not finished before node n2 took over; it is deleted"},
		{"allow", allow, nil, "allow succeeded "},
		{"allow, then deny", allow, &DenyAccess{Rule: "a"}, "allow failed the rule or attachment was removed meanwhile"},
		{"extend", &SetSize{ID: "s1", Kind: cairn.TaskExtend, Size: 2 << 30, Task: "t"}, nil, "extend succeeded "},
		{"failover", failover, nil, "failover succeeded "},
		{"add a replica", &AddReplica{Share: "v1", Replica: Placement{"r-new", "n3/fast"}}, nil, "add-replica succeeded "},
		{"remove a replica", &RemoveReplica{Replica: "r-s1-3"}, nil, "remove-replica succeeded "},
		{"promote a group", promote, nil, "promote succeeded "},
		{"cancel a member's promotion", promote, &StopTask{Share: "v1", Task: "t2"}, "promote cancelled "},
		{"delete a group", &DeleteGroup{ID: "g1", Members: true}, nil, "delete succeeded "},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newThreeNodeMachine(t)
			id := applyRequest(t, m, c.request)
			if task := m.View().DescribeTask(m.View().TaskByID(id)); !task.Running() || task.Step == "" {
				t.Fatalf("before the nodes respond: %+v", task)
			}
			if c.then != nil {
				mustApply(t, m, c.then)
			}
			convergeAllReplicas(t, m)
			convergeAllReplicas(t, m)
			task := cloneViaSnapshot(t, m).View().TaskByID(id)
			if got := fmt.Sprint(task.Kind, " ", task.State, " ", task.Fault.Message); got != c.want {
				t.Errorf("%q, want %q", got, c.want)
			}
			if left := slices.Collect(m.View().RunningTasks("")); len(left) > 0 {
				t.Errorf("still running: %+v", left[0])
			}
		})
	}
}

func TestVolumeIsAttachedWhileResizeFails(t *testing.T) {
	for _, c := range []struct {
		name      string
		locations []cairn.ExportLocation
		want      cairn.TaskState
	}{
		{"exported", []cairn.ExportLocation{{URL: "nbd://a/v1"}}, cairn.TaskSucceeded},
		{"not exported", nil, cairn.TaskRunning},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newThreeNodeMachine(t)
			mustApply(t, m, &SetSize{ID: "v1", Kind: cairn.TaskExtend, Size: 2 * m.View().Share("v1").Size, Task: "t"})
			id := applyRequest(t, m, &AllowAccess{Rule: cairn.AccessRule{
				ID: "a", Share: "v1", Kind: cairn.AccessHost, Who: "web9", Level: cairn.AccessRW, Secret: cairn.Secret{Salt: []byte{1}, Hash: hashOf("s")},
			}})
			r := m.View().Replica(m.View().Share("v1").Active)
			mustApply(t, m, &ReportReplica{
				Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, HasOnlyResizeFailed: true,
				Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Have.Size, Locations: c.locations, Fault: cairn.Fault{Code: cairn.FaultNoSpace, Message: "full"}},
			})
			if task := m.View().TaskByID(id); task.State != c.want {
				t.Errorf("the attachment's task is %s, want %s", task.State, c.want)
			}
		})
	}
}

func TestRepeatedRequestsAddNoTasks(t *testing.T) {
	m := newThreeNodeMachine(t)
	first := tryApply(t, m, Meta{Token: "k", Task: "first"}, newCreateShareCommand("x", 1<<30))
	if joined := applyRequest(t, m, newCreateShareCommand("x", 1<<30)); first.Task != "first" || joined != "first" || m.View().running.raw.len() != 1 {
		t.Errorf("tasks %q and %q, %d rows", first.Task, joined, m.View().running.raw.len())
	}
	batch := func(other int) Result {
		c := &CreateShares{Shares: make([]CreateFromSnapshot, 2)}
		c.Shares[0].Create.Create, c.Shares[1].Create.Create = *newCreateShareCommand("x", 1<<30), *newCreateShareCommand(fmt.Sprint("y", other), 1<<30)
		return tryApply(t, m, Meta{Task: cairn.TaskID(fmt.Sprint("batch", other))}, c)
	}
	for i := 1; i <= maxEqualTasks; i++ {
		if err := batch(i).Err; errors.Is(err, cairn.ErrBusy) != (i == maxEqualTasks) {
			t.Errorf("batch %d with the same share: %v", i, err)
		}
	}
	convergeAllReplicas(t, m)
	if retry := tryApply(t, m, Meta{Token: "k", Task: "second"}, newCreateShareCommand("x", 1<<30)); retry.Task != "first" {
		t.Errorf("a retry after the end has task %q", retry.Task)
	}
}

func TestTasksAreNotStoredUntilAllNodesUpgrade(t *testing.T) {
	m := newSmallMachine(t)
	if id := applyRequest(t, m, newCreateShareCommand("x", 1<<30)); id != "" {
		t.Errorf("task %q", id)
	}
	applyRequest(t, m, &SetSize{ID: "s1", Kind: cairn.TaskExtend, Size: 2 << 30, Task: "early"})
	convergeAllReplicas(t, m)
	applyRequest(t, m, &SetSize{ID: "s1", Kind: cairn.TaskExtend, Size: 3 << 30, Task: "late"})
	if v := m.View(); v.running.raw.len()+v.ended.raw.len() > 0 || (Meta{Task: "t"}).KnownTo(TasksVersion-1).Task != "" {
		t.Fatal("an older node would get rows or fields that it does not know")
	}
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "a", CommandVersion: CurrentVersion}})
	convergeAllReplicas(t, m)
	applyRequest(t, m, &SetSize{ID: "s1", Kind: cairn.TaskExtend, Size: 4 << 30, Task: "next"})
	if task := m.View().TaskByID("late"); task == nil || task.State != cairn.TaskSucceeded {
		t.Errorf("the task that ran during the upgrade: %+v", task)
	}
}

func TestEndedTasksAreBounded(t *testing.T) {
	draft := newThreeNodeMachine(t).Draft()
	end := func(project cairn.ProjectID, id string, at int64) {
		newTx(draft.View, Meta{At: at}, &draft.scratch).recordEndedTask(&cairn.Task{ID: cairn.TaskID(id), Project: project, State: cairn.TaskSucceeded, EndedAt: at})
	}
	end("quiet", "quiet", 1)
	for i := range int64(tasksKept + 1) {
		end("noisy", fmt.Sprint(i), 2+i)
	}
	if draft.TaskByID("quiet") == nil || draft.TaskByID("0") != nil || draft.TaskByID("1") == nil {
		t.Error("a project must evict its own oldest task, and no other")
	}
	for _, late := range []int64{0, 1} {
		draft.Try(Meta{At: 1 + int64(TaskRetention) + late}, &Checkpoint{})
		if expired := draft.TaskByID("quiet") == nil; expired != (late > 0) || draft.TaskByID("1") == nil {
			t.Errorf("%d ns after its time: expired=%v", late, expired)
		}
	}
}
