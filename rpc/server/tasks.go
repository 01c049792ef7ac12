package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type taskService struct {
	pb.UnimplementedTaskServiceServer
	*Server
}

// ListTasks is described in the proto file.
func (s *taskService) ListTasks(ctx context.Context, req *pb.ListTasksRequest) (*pb.ListTasksResponse, error) {
	project, err := callerOf(ctx).projects(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rows := slices.SortedFunc(tasksOf(v, project), func(a, b *cairn.Task) int { return cmp.Compare(taskKey(a), taskKey(b)) })
	if req.GetRunning() {
		rows = slices.DeleteFunc(rows, func(t *cairn.Task) bool { return !t.Running() })
	}
	tasks, next, err := page(slices.Values(rows), req.GetPageSize(), req.GetPageToken(), taskKey, taskPB)
	s.progress(ctx, v, tasks)
	return &pb.ListTasksResponse{Tasks: tasks, NextPageToken: next}, err
}

// tasksOf yields the newest task and the newest move of each share. Of two that have ended only the newer one counts.
func tasksOf(v *fsm.View, project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return func(yield func(*cairn.Task) bool) {
		for task := range v.Tasks(project) {
			if move := v.Move(task.Share); (task.Running() || move == nil || newestTask(v, task.Share).Kind == task.Kind) && !yield(task) {
				return
			}
		}
		for move := range v.Moves(project) {
			if newest := newestTask(v, move.Share); (move.Running() || newest.ID == move.ID) && !yield(move.Task()) {
				return
			}
		}
	}
}

// newestTask is what a share is busy with, or was last; nil if there never was anything. While a move changes the roles that is the move.
func newestTask(v *fsm.View, share cairn.ShareID) *cairn.Task {
	task, move := v.Task(share), v.Move(share)
	switch {
	case move == nil:
		return task
	case task == nil, move.Running() && !(task.Running() && task.Replica != move.To):
		return move.Task()
	case !task.Running() && move.EndedAt > task.EndedAt:
		return move.Task()
	}
	return task
}

// progress adds to moves among the tasks how far they are, as the nodes of their new copies say.
func (s *Server) progress(ctx context.Context, v *fsm.View, tasks []*pb.Task) {
	var copies []*cairn.Replica
	for _, task := range tasks {
		if move := v.Move(cairn.ShareID(task.GetShare())); move.Running() && string(move.ID) == task.GetId() {
			task.Step = string(v.StepOf(move))
			copies = append(copies, v.Replica(move.To))
		}
	}
	states := s.syncStates(ctx, v, copies)
	for _, task := range tasks {
		if state := states[cairn.ReplicaID(task.GetReplica())]; state != nil && task.GetStep() != "" {
			task.Received, task.Total, task.PauseMs = state.Received, state.Total, state.Pause.Milliseconds()
		}
	}
}

// taskKey sorts running tasks first, then newer ones before older ones.
func taskKey(t *cairn.Task) string {
	group := "ended"
	if t.Running() {
		group = "a running"
	}
	return fmt.Sprintf("%s %019d %s", group, math.MaxInt64-t.StartedAt, t.Share)
}

// GetTask is described in the proto file.
func (s *taskService) GetTask(ctx context.Context, req *pb.GetTaskRequest) (*pb.GetTaskResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).share(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, err
	}
	task := newestTask(v, share.ID)
	if task == nil {
		return nil, fmt.Errorf("share %s: has never had a task: %w", share.Name, cairn.ErrNotFound)
	}
	answer := &pb.GetTaskResponse{Task: taskPB(task)}
	s.progress(ctx, v, []*pb.Task{answer.GetTask()})
	return answer, nil
}

// CancelTask is described in the proto file.
func (s *taskService) CancelTask(ctx context.Context, req *pb.CancelTaskRequest) (*pb.CancelTaskResponse, error) {
	command := func(id cairn.ShareID) fsm.Command { return &fsm.StopTask{Share: id} }
	out, found, err := s.onShare(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			stop := &fsm.StopTask{Share: share.ID}
			if task := newestTask(v, share.ID); task != nil {
				stop.Task = task.ID
			}
			return stop, nil
		}, command)
	if err != nil {
		return nil, err
	}
	stop := out.cmd.(*fsm.StopTask)
	task := out.view.Task(stop.Share)
	if move := out.view.Move(stop.Share); move != nil && move.ID == cairn.TaskID(out.id) {
		task = move.Task()
	}
	switch {
	case task == nil:
		return nil, gone(cairn.KindTask, out.id)
	case out.dry && found != nil:
		row := *task
		row.State, row.EndedAt = cairn.TaskCancelled, s.at()
		task = &row
	}
	return &pb.CancelTaskResponse{Task: taskPB(task)}, nil
}
