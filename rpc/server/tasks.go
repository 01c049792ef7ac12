package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Default and maximum duration of one WaitTask call.
const (
	defaultTaskWait = 20 * time.Second
	maxTaskWait     = time.Minute
)

type taskService struct {
	pb.UnimplementedTaskServiceServer
	*Server
}

// ListTasks returns a page of tasks, running ones first.
func (s *taskService) ListTasks(ctx context.Context, req *pb.ListTasksRequest) (*pb.ListTasksResponse, error) {
	project, err := callerOf(ctx).resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	var share *cairn.Share
	if req.GetShare() != "" {
		if share, err = callerOf(ctx).findShare(v, req.GetShare(), req.GetProject()); err != nil {
			return nil, err
		}
		project = share.Project
	}
	rows := slices.AppendSeq(v.ClusterTasks(req.GetAll() && !req.GetRunning()), v.RunningTasks(project))
	if !req.GetRunning() {
		rows = append(rows, endedTasks(v, project, req.GetAll())...)
	}
	rows = slices.DeleteFunc(rows, func(t *cairn.Task) bool {
		return share != nil && t.Share != share.ID || !callerOf(ctx).canSee(t.Project)
	})
	slices.SortFunc(rows, func(a, b *cairn.Task) int {
		return cmp.Or(cmp.Compare(taskStateSortKey(a), taskStateSortKey(b)), cmp.Compare(b.StartedAt, a.StartedAt), cmp.Compare(a.Share, b.Share), cmp.Compare(a.ID, b.ID))
	})
	rows = slices.CompactFunc(rows, func(a, b *cairn.Task) bool { return a.ID == b.ID })
	tasks, next, err := paginate(slices.Values(rows), req.GetPageSize(), req.GetPageToken(), taskPageKey, func(t *cairn.Task) *pb.Task { return taskPB(v.DescribeTask(t)) })
	s.addTaskProgress(ctx, v, tasks...)
	return &pb.ListTasksResponse{Tasks: tasks, NextPageToken: next}, err
}

// endedTasks lists finished tasks. By default it returns only each share's newest task, and omits
// it if it is still running. If the all parameter is true, it adds every retained finished task.
// The result may contain duplicates.
func endedTasks(v *fsm.View, project cairn.ProjectID, all bool) (rows []*cairn.Task) {
	add := func(task *cairn.Task) {
		if !task.Running() && newestTask(v, task.Share).ID == task.ID {
			rows = append(rows, v.TaskByID(task.ID))
		}
	}
	for task := range v.Tasks(project) {
		add(task)
	}
	for move := range v.Moves(project) {
		add(move.Task())
	}
	if all {
		rows = slices.AppendSeq(rows, v.EndedTasks(project))
	}
	return rows
}

// newestTask returns a share's most recent move or exclusive task, or nil if it has had none. A
// share runs only one exclusive task at a time. While a move promotes its new replica, the result
// is the move rather than the promotion.
func newestTask(v *fsm.View, share cairn.ShareID) *cairn.Task {
	task, move := v.Task(share), v.Move(share)
	switch {
	case move == nil:
		return task
	case task == nil, move.Running() && (!task.Running() || task.Replica == move.To), !task.Running() && move.EndedAt > task.EndedAt:
		return v.TaskByID(move.ID)
	}
	return task
}

// defaultTaskOfShare returns the task to use when a request names a share but no task ID. It
// prefers the share's newest task. If that has ended, a running backup or export takes precedence,
// and then a running scrub.
func defaultTaskOfShare(v *fsm.View, share cairn.ShareID) *cairn.Task {
	newest := newestTask(v, share)
	for _, task := range v.RunningTasksOf(share) {
		if !newest.Running() && fsm.OperationOf(task.Kind).CanBeNamedByShare {
			return task
		}
	}
	if scrub := v.RunningScrub(share); scrub != nil && !newest.Running() {
		return scrub
	}
	return newest
}

func taskStateSortKey(t *cairn.Task) string {
	if t.Running() {
		return "a running"
	}
	return "ended"
}

// taskPageKey returns the pagination key, which sorts running tasks first and then newer tasks
// before older ones.
func taskPageKey(t *cairn.Task) string {
	return fmt.Sprintf("%s %019d %s %s", taskStateSortKey(t), math.MaxInt64-t.StartedAt, t.Share, t.ID)
}

// addTaskProgress adds transfer progress to running tasks, by querying the nodes that copy their
// data.
func (s *Server) addTaskProgress(ctx context.Context, v *fsm.View, tasks ...*pb.Task) {
	receivers := make(map[*pb.Task]cairn.ReplicaID)
	var replicas []*cairn.Replica
	for _, task := range tasks {
		kind := cairn.TaskKind(task.GetKind())
		if kind == cairn.TaskScrub {
			addScrubProgress(v, task)
		}
		id := fsm.Receiver(&cairn.Task{Kind: kind, Replica: cairn.ReplicaID(task.GetReplica()), Subject: task.GetSubject()})
		if r := v.Replica(id); r != nil && task.GetState() == string(cairn.TaskRunning) {
			receivers[task], replicas = id, append(replicas, r)
		}
	}
	s.addCopyProgress(ctx, v, tasks)
	states := s.fetchSyncStates(ctx, v, replicas)
	for task, id := range receivers {
		if state := states[id]; state != nil {
			task.Received, task.Total, task.PauseMs = state.Received, state.Total, state.Pause.Milliseconds()
		}
	}
}

// findTask finds a task by ID. It reports tasks that the caller may not see as not found.
func (c *caller) findTask(v *fsm.View, text string) (*cairn.Task, error) {
	id := strings.TrimPrefix(text, string(cairn.KindTask)+"/")
	if !isID(id) {
		return nil, fmt.Errorf("task %s: want the ID of a task: %w", quoteTruncated(id), cairn.ErrInvalid)
	}
	if task := v.TaskByID(cairn.TaskID(strings.ToLower(id))); task != nil && c.canSee(task.Project) {
		return task, nil
	}
	return nil, fmt.Errorf("task %s: is unknown; an ended task is retained for up to %.0f hours: %w", id, fsm.TaskRetention.Hours(), cairn.ErrNotFound)
}

// taskRequest is a request that identifies a task by its ID or by its share.
type taskRequest interface {
	GetId() string
	GetShare() string
	GetProject() string
}

// findRequestedTask finds the task that a request identifies. If the request names a share, it also
// returns the share, and the task may be nil.
func (c *caller) findRequestedTask(v *fsm.View, req taskRequest) (*cairn.Task, *cairn.Share, error) {
	if req.GetId() != "" {
		if req.GetShare() != "" {
			return nil, nil, fmt.Errorf("task: name its ID or its share or volume, not both: %w", cairn.ErrInvalid)
		}
		task, err := c.findTask(v, req.GetId())
		return task, nil, err
	}
	share, err := c.findShare(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, nil, err
	}
	return defaultTaskOfShare(v, share.ID), share, nil
}

// GetTask returns one task with its progress.
func (s *taskService) GetTask(ctx context.Context, req *pb.GetTaskRequest) (*pb.GetTaskResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	task, share, err := callerOf(ctx).findRequestedTask(v, req)
	if err != nil {
		return nil, err
	}
	if task == nil {
		return nil, fmt.Errorf("%s %s: has never had a task: %w", share.Ref().Kind, share.Name, cairn.ErrNotFound)
	}
	response := &pb.GetTaskResponse{Task: taskPB(v.DescribeTask(task))}
	addRuleFailure(v, task, response.GetTask())
	s.addTaskProgress(ctx, v, response.GetTask())
	return response, nil
}

// WaitTask long-polls a task until it ends, changes or becomes blocked.
func (s *taskService) WaitTask(ctx context.Context, req *pb.WaitTaskRequest) (*pb.WaitTaskResponse, error) {
	if ms := req.GetTimeoutMs(); ms < 0 || ms > maxTaskWait.Milliseconds() {
		return nil, fmt.Errorf("timeout_ms %d: want 0 to %d: %w", ms, maxTaskWait.Milliseconds(), cairn.ErrInvalid)
	}
	limit := cmp.Or(time.Duration(req.GetTimeoutMs())*time.Millisecond, defaultTaskWait)
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*3/4) // Leave time to send the response.
	}
	v, task, err := s.waitTask(ctx, req.GetId(), limit, func(t *cairn.Task) bool {
		return req.GetEtag() == "" && t.Blocked || req.GetEtag() != "" && req.GetEtag() != taskEtag(t)
	})
	if err != nil {
		return nil, err
	}
	response := &pb.WaitTaskResponse{Task: taskPB(task)}
	addRuleFailure(v, task, response.GetTask())
	s.addTaskProgress(ctx, v, response.GetTask())
	return response, nil
}

// waitTask blocks until the task ends, the stop callback returns true, or the time limit expires.
// It returns the task with its current step.
func (s *Server) waitTask(ctx context.Context, id string, limit time.Duration, stop func(*cairn.Task) bool) (*fsm.View, *cairn.Task, error) {
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	changed := make(chan struct{}, 1)
	defer s.cfg.State.Machine().Subscribe(func([]fsm.Change) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	v, err := s.viewForRead(ctx, nil) // Read linearizably first, because this node may not have applied the task yet.
	for ; err == nil; err = callerOf(ctx).recheckRights(v, s.nowNanos()) {
		task, err := callerOf(ctx).findTask(v, id)
		if task = v.DescribeTask(task); err != nil || !task.Running() || stop(task) {
			return v, task, err
		}
		select {
		case <-ctx.Done():
			return nil, nil, wrapDeadlineAsTimeout(ctx.Err())
		case <-timeout.C:
			return v, task, nil
		case <-changed:
			v = s.cfg.State.View()
		}
	}
	return nil, nil, err
}

// CancelTask cancels a running task.
func (s *taskService) CancelTask(ctx context.Context, req *pb.CancelTaskRequest) (*pb.CancelTaskResponse, error) {
	caller := callerOf(ctx)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			task, share, err := caller.findRequestedTask(v, req)
			switch {
			case err != nil:
				return nil, err
			case req.GetId() == "" && share != nil && !task.Running() && len(v.RunningTasksOf(share.ID)) > 0:
				// Do not guess: the request may be for a task that has just ended, and cancelling
				// another one may delete a snapshot or replica.
				other := v.RunningTasksOf(share.ID)[0]
				return nil, fmt.Errorf("%s: task %s (%s) is running; name it by its ID: %w", share.Ref(), other.ID, other.Kind, cairn.ErrPrecondition)
			case task == nil:
				return &fsm.StopTask{Share: share.ID}, nil
			case share == nil && !task.Running():
				return nil, fmt.Errorf("task %s (%s): has already ended as %s: %w", task.ID, task.Kind, task.State, cairn.ErrPrecondition)
			}
			// Only a caller who could have started the task may cancel it.
			switch {
			case task.Project == "" || task.Planned:
				err = checkUserMayCall(caller.user, pb.BackupService_PlanBackups_FullMethodName)
			case fsm.OperationOf(task.Kind).IsForOperators:
				err = checkUserMayCall(caller.user, pb.ShareServerService_CancelShareServerMove_FullMethodName)
			case task.Repository != "":
				err = s.checkRepositoryAccess(caller, task.Repository)
			}
			return &fsm.StopTask{Share: task.Share, Task: task.ID}, err
		},
		replay: func(id string) fsm.Command { return &fsm.StopTask{Share: cairn.ShareID(id)} },
	})
	if err != nil {
		return nil, err
	}
	task := out.view.TaskByID(cairn.TaskID(out.id))
	if task == nil || !caller.canSee(task.Project) {
		return nil, objectDeletedError(cairn.KindTask, out.id)
	}
	if out.isDryRun && !out.replayed {
		row := *task
		row.State, row.EndedAt = cairn.TaskCancelled, s.nowNanos()
		task = &row
	}
	return &pb.CancelTaskResponse{Task: taskPB(out.view.DescribeTask(task))}, nil
}

// taskPB returns the task that carries out the request. It returns nil if there is none, or for a
// dry run.
func (o outcome) taskPB() *pb.Task {
	if o.isDryRun || o.task == "" {
		return nil
	}
	return taskPB(o.view.DescribeTask(o.view.TaskByID(o.task)))
}

// taskPB converts a task, which may be nil, to an API message. To include a running task's step,
// pass the task through View.Describe first.
func taskPB(t *cairn.Task) *pb.Task {
	if t == nil {
		return nil
	}
	// The state machine stores these texts also for a volume. It cannot change them, because old log
	// entries must replay to the same state. The task does not record which of the two it was.
	fault := t.Fault
	if fault.Message == "the share was deleted meanwhile" || fault.Message == "the share no longer exists" {
		fault.Message = strings.Replace(fault.Message, "share", "share or volume", 1)
	}
	return &pb.Task{
		Id: string(t.ID), Share: string(t.Share), Kind: string(t.Kind), State: string(t.State), Size: t.Size, Snapshot: string(t.Snapshot),
		Fault: faultPB(fault), StartedAt: formatTimestamp(t.StartedAt), EndedAt: formatTimestamp(t.EndedAt), Replica: string(t.Replica),
		Project: string(t.Project), Subject: t.Subject, Parent: string(t.Parent), Step: t.Step, Blocked: t.Blocked, Etag: taskEtag(t),
		Format: string(t.Format), Result: t.Result, Warnings: strings.FieldsFunc(t.Warnings, func(r rune) bool { return r == '\n' }),
		Repository: t.Repository, Backup: t.Backup, Deadline: formatTimestamp(t.Deadline), ShareName: t.ShareName, WaitsFor: t.WaitsFor,
	}
}

func taskEtag(t *cairn.Task) string {
	return fmt.Sprintf("%016x", xxhash.Sum64(fmt.Appendln(nil, t.State, t.Step, t.Blocked, t.Fault.Message)))
}
