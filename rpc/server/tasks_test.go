package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestWaitForReturnsOnlyAfterOperationCompletes calls Client.WaitFor at each step of a share's
// lifecycle. Each wait must see its operation running, and return only after the nodes have
// completed it. The test also covers a partly upgraded cluster, which keeps no task records.
func TestWaitForReturnsOnlyAfterOperationCompletes(t *testing.T) {
	for name, version := range map[string]uint32{"tasks": fsm.CurrentVersion, "during an upgrade": fsm.TasksVersion - 1} {
		t.Run(name, func(t *testing.T) {
			c := newTestClusterAtVersion(t, 1, version)
			api := c.adminClient()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			wait := func(request proto.Message) func(proto.Message, error) {
				return func(response proto.Message, err error) {
					t.Helper()
					if err != nil {
						t.Fatalf("%T: %v", request, err)
					}
					ran := false
					task, err := api.WaitFor(ctx, request, response, func(task *pb.Task) {
						if task.GetState() == "running" {
							ran = true
							c.reconcileReplicas()
						}
					})
					if err != nil || !ran || task.GetState() != "succeeded" || version == fsm.CurrentVersion && task.GetId() == "" {
						t.Fatalf("%T: observed running = %v; result %v, %v", request, ran, task, err)
					}
				}
			}
			docs := &pb.AccessTarget{Share: "docs"}
			create := &pb.CreateShareRequest{Name: "docs", Size: gib}
			wait(create)(api.Shares().CreateShare(ctx, create))
			batch := &pb.CreateSharesRequest{Shares: []*pb.CreateShareRequest{{Name: "a", Size: gib}, {Name: "b", Size: gib}}}
			wait(batch)(api.Shares().CreateShares(ctx, batch))
			extend := &pb.ResizeShareRequest{Share: "docs", Size: 2 * gib}
			wait(extend)(api.Shares().ResizeShare(ctx, extend))
			allow := &pb.AllowAccessRequest{Target: docs, Kind: "ip", Who: "10.0.0.1", Level: "rw"}
			wait(allow)(api.Access().AllowAccess(ctx, allow))
			deny := &pb.DenyAccessRequest{Target: docs, Kind: "ip", Who: "10.0.0.1"}
			wait(deny)(api.Access().DenyAccess(ctx, deny))
			set := &pb.SetAccessRequest{Target: docs, Rules: []*pb.AccessRule{{Kind: "ip", Who: "10.0.0.2", Level: "ro"}}}
			wait(set)(api.Access().SetAccess(ctx, set))
			snapshot := &pb.CreateSnapshotRequest{Share: "docs", Name: "s"}
			wait(snapshot)(api.Snapshots().CreateSnapshot(ctx, snapshot))
			revert := &pb.RevertShareRequest{Share: "docs", Snapshot: "s"}
			wait(revert)(api.Shares().RevertShare(ctx, revert))
			drop := &pb.DeleteSnapshotRequest{Share: "docs", Snapshot: "s"}
			wait(drop)(api.Snapshots().DeleteSnapshot(ctx, drop))
			recycle := &pb.DeleteShareRequest{Share: "docs"}
			wait(recycle)(api.Shares().DeleteShare(ctx, recycle))
			undelete := &pb.RestoreShareRequest{Share: "docs"}
			wait(undelete)(api.Shares().RestoreShare(ctx, undelete))
			unmanage := &pb.UnmanageShareRequest{Share: "docs"}
			wait(unmanage)(api.Shares().UnmanageShare(ctx, unmanage))
			if _, err := api.Groups().CreateGroup(ctx, &pb.CreateGroupRequest{Name: "g", Members: []string{"a", "b"}}); err != nil {
				t.Fatal(err)
			}
			group := &pb.DeleteGroupRequest{Group: "g", Members: true}
			wait(group)(api.Groups().DeleteGroup(ctx, group))
		})
	}
}

func TestWaitTaskReportsFaultThenSuccess(t *testing.T) {
	c, ctx := newTestCluster(t, 2), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a", "n2"), c.newUserClient("eve", cairn.UserMember, "b")
	create := &pb.CreateShareRequest{Mutation: newMutation("create"), Name: "docs", Size: gib}
	created, err := mia.Shares().CreateShare(ctx, create)
	if err != nil {
		t.Fatal(err)
	}
	task := created.GetTask()
	if got, err := mia.Tasks().WaitTask(ctx, &pb.WaitTaskRequest{Id: task.GetId(), TimeoutMs: 1}); err != nil || got.GetTask().GetStep() != "creating" {
		t.Errorf("after the timeout: %v, %v", got, err)
	}
	for name, bad := range map[string]struct {
		api  *client.Client
		in   *pb.WaitTaskRequest
		want error
	}{
		"another project": {eve, &pb.WaitTaskRequest{Id: task.GetId()}, cairn.ErrNotFound},
		"unknown":         {mia, &pb.WaitTaskRequest{Id: testID(9)}, cairn.ErrNotFound},
		"not an ID":       {mia, &pb.WaitTaskRequest{Id: "docs"}, cairn.ErrInvalid},
		"too long":        {mia, &pb.WaitTaskRequest{Id: task.GetId(), TimeoutMs: 60001}, cairn.ErrInvalid},
	} {
		if _, err := bad.api.Tasks().WaitTask(ctx, bad.in); !errors.Is(err, bad.want) {
			t.Errorf("%s: %v, want %v", name, err, bad.want)
		}
	}
	if _, err := mia.Tasks().CancelTask(ctx, &pb.CancelTaskRequest{Id: task.GetId(), Mutation: &pb.Mutation{DryRun: true}}); err != nil {
		t.Errorf("dry run of a cancellation: %v", err)
	}
	if _, err := mia.Tasks().CancelTask(ctx, &pb.CancelTaskRequest{Share: "docs"}); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), task.GetId()) {
		t.Errorf("cancellation by the share's name: %v, want the task's ID", err)
	}

	r := c.machine.View().Replica(cairn.ReplicaID(created.GetShare().GetReplicas()[0].GetId()))
	c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch,
		Have: cairn.ReplicaHave{Presence: cairn.Absent, Fault: cairn.Fault{Code: cairn.FaultForeign, Message: "in the way"}}})
	var failed *client.TaskError
	if got, err := mia.WaitTask(ctx, &pb.Task{Id: task.GetId()}, nil); !errors.As(err, &failed) || !errors.Is(err, cairn.ErrExists) || !got.GetBlocked() {
		t.Fatalf("with a permanent fault: %v, %v", got, err)
	}

	done := make(chan string)
	go func() {
		got, err := mia.Tasks().WaitTask(ctx, &pb.WaitTaskRequest{Id: task.GetId(), Etag: failed.Task.GetEtag()})
		if err != nil {
			t.Error(err)
		}
		done <- got.GetTask().GetState()
	}()
	c.reconcileReplicas()
	if state := <-done; state != "succeeded" {
		t.Errorf("after the fault has cleared: %s", state)
	}
	if again, err := mia.Shares().CreateShare(ctx, create); err != nil || again.GetTask().GetId() != task.GetId() {
		t.Errorf("a retry: %v, %v", again.GetTask(), err)
	}
}

func TestListAndCancelTasks(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "b")
	c.createShare(mia, "docs", gib)
	extend, err := mia.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Share: "docs", Size: 2 * gib})
	if err != nil {
		t.Fatal(err)
	}
	cancel := &pb.CancelTaskRequest{Mutation: newMutation("cancel"), Id: extend.GetTask().GetId()}
	if _, err := eve.Tasks().CancelTask(ctx, cancel); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("cancel in another project: %v", err)
	}
	for range 2 { // The second call is a retry.
		if got, err := mia.Tasks().CancelTask(ctx, cancel); err != nil || got.GetTask().GetState() != "cancelled" {
			t.Errorf("cancel: %v, %v", got, err)
		}
	}
	if _, err := mia.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "media", Size: gib}); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		api  *client.Client
		in   *pb.ListTasksRequest
		want string
	}{
		{mia, &pb.ListTasksRequest{}, "create running, extend cancelled"},
		{mia, &pb.ListTasksRequest{Running: true}, "create running"},
		{mia, &pb.ListTasksRequest{All: true}, "create running, extend cancelled, create succeeded"},
		{mia, &pb.ListTasksRequest{All: true, Share: "docs"}, "extend cancelled, create succeeded"},
		{eve, &pb.ListTasksRequest{All: true}, ""},
	} {
		list, err := test.api.Tasks().ListTasks(ctx, test.in)
		var got []string
		for _, task := range list.GetTasks() {
			got = append(got, task.GetKind()+" "+task.GetState())
		}
		if err != nil || strings.Join(got, ", ") != test.want {
			t.Errorf("%v: %q, %v, want %s", test.in, got, err, test.want)
		}
	}
}

// TestRebalanceTaskIsHiddenFromMembers checks that a rebalance task, which belongs to no project,
// is listed for operators but not for members.
func TestRebalanceTaskIsHiddenFromMembers(t *testing.T) {
	c := newTestCluster(t, 1)
	admin, mia, id := c.adminClient("n1"), c.newUserClient("mia", cairn.UserMember, "a"), cairn.TaskID(testID(1))
	list := func(api *client.Client, all bool) []*pb.Task {
		response, err := api.Tasks().ListTasks(t.Context(), &pb.ListTasksRequest{All: all})
		if err != nil {
			t.Fatal(err)
		}
		return response.GetTasks()
	}
	c.mustApply(&fsm.StartRebalance{Task: id, Total: 3})
	if got, hidden := list(admin, false), list(mia, true); len(got) != 1 || len(hidden) != 0 {
		t.Errorf("during the rebalance, the operator sees %v and the member sees %v", got, hidden)
	}
	c.mustApply(&fsm.FinishRebalance{Task: id})
	if got := list(admin, true); len(got) != 1 || !strings.Contains(strings.Join(got[0].GetWarnings(), ""), "skipped 3 of 3") {
		t.Errorf("after the rebalance ended without its planned moves: %v", got)
	}
}

// TestRebalanceDoesNotJoinAutomaticOne checks that an operator gets the plan for all shares, which is
// empty here, instead of the leader's task for a few volumes.
func TestRebalanceDoesNotJoinAutomaticOne(t *testing.T) {
	c := newTestCluster(t, 1)
	c.mustApply(&fsm.StartRebalance{Task: cairn.TaskID(testID(1)), Roles: true, Total: 1, IsAutomatic: true})
	started, err := c.adminClient("n1").Cluster().StartRebalance(t.Context(), &pb.StartRebalanceRequest{Roles: true})
	if err != nil || started.GetTask() != nil {
		t.Errorf("StartRebalance() = %v, %v; want no task", started, err)
	}
}

// TestTaskOutlivesItsShare checks that a task still reports its share's name after the share is
// deleted.
func TestTaskOutlivesItsShare(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	c.createShare(api, "docs", gib)
	deleted, err := api.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "docs", Now: true})
	if err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	if task, err := api.WaitTask(t.Context(), &pb.Task{Id: deleted.GetTask().GetId()}, nil); err != nil || task.GetShareName() != "docs" || len(c.shareNames()) > 0 {
		t.Errorf("%v, %v, shares %q", task, err, c.shareNames())
	}
}
