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

// How long one call of WaitTask waits.
const (
	defaultTaskWait = 20 * time.Second
	maxTaskWait     = time.Minute
)

type taskService struct {
	pb.UnimplementedTaskServiceServer
	*Server
}

// ListTasks is described in the proto file.
func (s *taskService) ListTasks(ctx context.Context, req *pb.ListTasksRequest) (*pb.ListTasksResponse, error) {
	project, err := callerOf(ctx).projectsToFilter(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	var share *cairn.Share
	if req.GetShare() != "" {
		if share, err = callerOf(ctx).share(v, req.GetShare(), req.GetProject()); err != nil {
			return nil, err
		}
		project = share.Project
	}
	rows := slices.AppendSeq(v.ClusterTasks(req.GetAll() && !req.GetRunning()), v.RunningTasks(project))
	if !req.GetRunning() {
		rows = append(rows, endedTasks(v, project, req.GetAll())...)
	}
	rows = slices.DeleteFunc(rows, func(t *cairn.Task) bool { return share != nil && t.Share != share.ID || !callerOf(ctx).sees(t.Project) })
	slices.SortFunc(rows, func(a, b *cairn.Task) int {
		return cmp.Or(cmp.Compare(taskGroup(a), taskGroup(b)), cmp.Compare(b.StartedAt, a.StartedAt), cmp.Compare(a.Share, b.Share), cmp.Compare(a.ID, b.ID))
	})
	rows = slices.CompactFunc(rows, func(a, b *cairn.Task) bool { return a.ID == b.ID })
	tasks, next, err := page(slices.Values(rows), req.GetPageSize(), req.GetPageToken(), taskKey, func(t *cairn.Task) *pb.Task { return taskPB(v.Describe(t)) })
	s.progress(ctx, v, tasks...)
	return &pb.ListTasksResponse{Tasks: tasks, NextPageToken: next}, err
}

// endedTasks returns the newest exclusive task or move of each share if it has ended, and with all
// also the retained tasks. A task may be returned twice.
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

// newestTask returns the exclusive task or move that a share has or had last; nil if it never had
// one. While a move changes the roles, that is the move.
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

// currentTask is the task that a request means by naming a share: newestTask, or else a running
// backup or export.
func currentTask(v *fsm.View, share cairn.ShareID) *cairn.Task {
	newest := newestTask(v, share)
	for _, task := range v.RunningTasksOf(share) {
		if !newest.Running() && (task.Kind == cairn.TaskBackup || task.Kind == cairn.TaskExport) {
			return task
		}
	}
	return newest
}

func taskGroup(t *cairn.Task) string {
	if t.Running() {
		return "a running"
	}
	return "ended"
}

// taskKey sorts running tasks first, then newer ones before older ones.
func taskKey(t *cairn.Task) string {
	return fmt.Sprintf("%s %019d %s %s", taskGroup(t), math.MaxInt64-t.StartedAt, t.Share, t.ID)
}

// progress adds to running tasks the telemetry of the nodes that copy their data.
func (s *Server) progress(ctx context.Context, v *fsm.View, tasks ...*pb.Task) {
	receivers := make(map[*pb.Task]cairn.ReplicaID)
	var replicas []*cairn.Replica
	for _, task := range tasks {
		var id cairn.ReplicaID
		switch cairn.TaskKind(task.GetKind()) {
		case cairn.TaskMove, cairn.TaskRetype:
			id = cairn.ReplicaID(task.GetReplica())
		case cairn.TaskAddReplica, cairn.TaskResync:
			id = cairn.ReplicaID(task.GetSubject())
		}
		if r := v.Replica(id); r != nil && task.GetState() == string(cairn.TaskRunning) {
			receivers[task], replicas = id, append(replicas, r)
		}
	}
	s.addCopyProgress(ctx, v, tasks)
	states := s.syncStates(ctx, v, replicas)
	for task, id := range receivers {
		if state := states[id]; state != nil {
			task.Received, task.Total, task.PauseMs = state.Received, state.Total, state.Pause.Milliseconds()
		}
	}
}

// task finds a task by its ID. The task of another project does not exist for the caller.
func (c *caller) task(v *fsm.View, text string) (*cairn.Task, error) {
	id := strings.TrimPrefix(text, string(cairn.KindTask)+"/")
	if !isID(id) {
		return nil, fmt.Errorf("task %s: want the ID of a task: %w", shown(id), cairn.ErrInvalid)
	}
	if task := v.TaskByID(cairn.TaskID(strings.ToLower(id))); task != nil && c.sees(task.Project) {
		return task, nil
	}
	return nil, fmt.Errorf("task %s: is unknown; an ended task is retained for up to %.0f hours: %w", id, fsm.TaskRetention.Hours(), cairn.ErrNotFound)
}

// taskRequest names a task by its ID or its share.
type taskRequest interface {
	GetId() string
	GetShare() string
	GetProject() string
}

// namedTask finds the task of a request. If the request names a share, it returns that too, and
// the task may be nil.
func (c *caller) namedTask(v *fsm.View, req taskRequest) (*cairn.Task, *cairn.Share, error) {
	if req.GetId() != "" {
		if req.GetShare() != "" {
			return nil, nil, fmt.Errorf("task: name its ID or its share, not both: %w", cairn.ErrInvalid)
		}
		task, err := c.task(v, req.GetId())
		return task, nil, err
	}
	share, err := c.share(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, nil, err
	}
	return currentTask(v, share.ID), share, nil
}

// GetTask is described in the proto file.
func (s *taskService) GetTask(ctx context.Context, req *pb.GetTaskRequest) (*pb.GetTaskResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	task, share, err := callerOf(ctx).namedTask(v, req)
	if err != nil {
		return nil, err
	}
	if task == nil {
		return nil, fmt.Errorf("share %s: has never had a task: %w", share.Name, cairn.ErrNotFound)
	}
	answer := &pb.GetTaskResponse{Task: taskPB(v.Describe(task))}
	s.progress(ctx, v, answer.GetTask())
	return answer, nil
}

// WaitTask is described in the proto file.
func (s *taskService) WaitTask(ctx context.Context, req *pb.WaitTaskRequest) (*pb.WaitTaskResponse, error) {
	if ms := req.GetTimeoutMs(); ms < 0 || ms > maxTaskWait.Milliseconds() {
		return nil, fmt.Errorf("timeout_ms %d: want 0 to %d: %w", ms, maxTaskWait.Milliseconds(), cairn.ErrInvalid)
	}
	limit := cmp.Or(time.Duration(req.GetTimeoutMs())*time.Millisecond, defaultTaskWait)
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*3/4) // leaves time for the response
	}
	v, task, err := s.waitTask(ctx, req.GetId(), limit, func(t *cairn.Task) bool {
		return req.GetEtag() == "" && t.Blocked || req.GetEtag() != "" && req.GetEtag() != taskEtag(t)
	})
	if err != nil {
		return nil, err
	}
	answer := &pb.WaitTaskResponse{Task: taskPB(task)}
	s.progress(ctx, v, answer.GetTask())
	return answer, nil
}

// waitTask returns the described task when it has ended, when stop accepts it, or after limit.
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
	v, err := s.view(ctx, nil) // this node may not have the task yet
	for ; err == nil; err = callerOf(ctx).check(v, s.at()) {
		task, err := callerOf(ctx).task(v, id)
		if task = v.Describe(task); err != nil || !task.Running() || stop(task) {
			return v, task, err
		}
		select {
		case <-ctx.Done():
			return nil, nil, undecided(ctx.Err())
		case <-timeout.C:
			return v, task, nil
		case <-changed:
			v = s.cfg.State.View()
		}
	}
	return nil, nil, err
}

// CancelTask is described in the proto file.
func (s *taskService) CancelTask(ctx context.Context, req *pb.CancelTaskRequest) (*pb.CancelTaskResponse, error) {
	caller := callerOf(ctx)
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			task, share, err := caller.namedTask(v, req)
			switch {
			case err != nil:
				return nil, err
			case task == nil:
				return &fsm.StopTask{Share: share.ID}, nil
			case share == nil && !task.Running():
				return nil, fmt.Errorf("task %s (%s): has already ended as %s: %w", task.ID, task.Kind, task.State, cairn.ErrPrecondition)
			}
			if task.Kind == cairn.TaskBackup || task.Kind == cairn.TaskRestore || task.Kind == cairn.TaskRebalance { // only operators start these
				err = authorise(caller.user, pb.BackupService_CreateBackup_FullMethodName)
			}
			return &fsm.StopTask{Share: task.Share, Task: task.ID}, err
		},
		again: func(id string) fsm.Command { return &fsm.StopTask{Share: cairn.ShareID(id)} },
	})
	if err != nil {
		return nil, err
	}
	task := out.view.TaskByID(cairn.TaskID(out.id))
	if task == nil || !caller.sees(task.Project) {
		return nil, gone(cairn.KindTask, out.id)
	}
	if out.dry && !out.replayed {
		row := *task
		row.State, row.EndedAt = cairn.TaskCancelled, s.at()
		task = &row
	}
	return &pb.CancelTaskResponse{Task: taskPB(out.view.Describe(task))}, nil
}

// taskPB returns the task of the request for its response; nil if it has none, or in a dry run.
func (o outcome) taskPB() *pb.Task {
	if o.dry || o.task == "" {
		return nil
	}
	return taskPB(o.view.Describe(o.view.TaskByID(o.task)))
}

// taskPB renders a task as it is given; View.Describe adds the step of a running one.
func taskPB(t *cairn.Task) *pb.Task {
	if t == nil {
		return nil
	}
	return &pb.Task{
		Id: string(t.ID), Share: string(t.Share), Kind: string(t.Kind), State: string(t.State), Size: t.Size, Snapshot: string(t.Snapshot),
		Fault: faultPB(t.Fault), StartedAt: timestamp(t.StartedAt), EndedAt: timestamp(t.EndedAt), Replica: string(t.Replica),
		Project: string(t.Project), Subject: t.Subject, Parent: string(t.Parent), Step: t.Step, Blocked: t.Blocked, Etag: taskEtag(t),
		Result: t.Result, Warnings: strings.FieldsFunc(t.Warnings, func(r rune) bool { return r == '\n' }),
		Repository: t.Repository, Backup: t.Backup, Deadline: timestamp(t.Deadline), ShareName: t.ShareName,
	}
}

func taskEtag(t *cairn.Task) string {
	return fmt.Sprintf("%016x", xxhash.Sum64(fmt.Appendln(nil, t.State, t.Step, t.Blocked, t.Fault.Message)))
}
