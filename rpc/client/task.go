package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Timeouts of one WaitTask RPC. The server reports byte progress only when a call returns, so a
// caller that shows progress uses the shorter one.
const (
	longPoll     = 10 * time.Second
	progressPoll = time.Second
)

// TaskError is a task that failed, was cancelled, or is blocked by a fault. It wraps the sentinel
// of package cairn that corresponds to the fault.
type TaskError struct{ Task *pb.Task }

func (e *TaskError) Error() string {
	state := e.Task.GetState()
	if e.Task.GetBlocked() {
		state = "blocked"
	}
	if fault := e.Task.GetFault(); fault != nil {
		state += ": " + fault.GetMessage()
	}
	return fmt.Sprintf("%s task: %s", e.Task.GetKind(), state)
}

// Unwrap returns the sentinel that corresponds to the task's fault.
func (e *TaskError) Unwrap() error {
	kind, code := cairn.TaskKind(e.Task.GetKind()), cairn.FaultCode(e.Task.GetFault().GetCode())
	isExpired := code == cairn.FaultTimeout && (kind == cairn.TaskImport || kind == cairn.TaskExport)
	if isExpired || kind == cairn.TaskSnapshot || kind == cairn.TaskGroupSnapshot {
		return cairn.ErrPrecondition // The task left nothing behind, so a retry is safe.
	}
	switch code {
	case cairn.FaultMissing:
		return cairn.ErrNotFound
	case cairn.FaultNoSpace:
		return cairn.ErrNoSpace
	case cairn.FaultInUse:
		return cairn.ErrInUse
	case cairn.FaultDataLoss:
		return cairn.ErrDataLoss
	case cairn.FaultForeign:
		return cairn.ErrExists
	case cairn.FaultTimeout:
		return cairn.ErrTimeout
	case cairn.FaultPool, cairn.FaultNodeDown:
		return cairn.ErrUnavailable
	case cairn.FaultUnsupport:
		return cairn.ErrNotSupported
	}
	return cairn.ErrPrecondition
}

// WaitFor waits until the operation that a request started is done; see WaitTask. It returns nil
// immediately for a dry run and for a synchronous call. It also works with clusters of earlier
// versions, whose responses have no task. The returned task then has no ID.
func (c *Client) WaitFor(ctx context.Context, request, response proto.Message, progress func(*pb.Task)) (*pb.Task, error) {
	if r, ok := request.(interface{ GetMutation() *pb.Mutation }); ok && r.GetMutation().GetDryRun() {
		return nil, nil
	}
	if r, ok := response.(interface{ GetTask() *pb.Task }); ok && r.GetTask() != nil {
		return c.WaitTask(ctx, r.GetTask(), progress)
	}
	var task *pb.Task
	for _, p := range c.pollersForResponseWithoutTask(request, response) {
		var err error
		if task, err = pollTask(ctx, nil, p.withBackoff(), progress); err != nil {
			return task, err
		}
	}
	return task, nil
}

// WaitTask waits until a task has ended or is blocked, and returns its last known state. Only the
// task's ID is required. progress may be nil; otherwise it is called with each state, about once a
// second.
//
// The error is a *TaskError if the task failed, was cancelled, or is blocked by a fault. A move
// that waits for its cut-over is returned without an error. WaitTask outlives restarts of nodes and
// changes of leader, so ctx should have a deadline. When ctx ends, the error is cairn.ErrTimeout or
// context.Canceled, and the task continues.
func (c *Client) WaitTask(ctx context.Context, task *pb.Task, progress func(*pb.Task)) (*pb.Task, error) {
	request := &pb.WaitTaskRequest{Id: task.GetId(), Etag: task.GetEtag(), TimeoutMs: longPoll.Milliseconds()}
	if progress != nil {
		request.TimeoutMs = progressPoll.Milliseconds()
	}
	fallback := c.newTaskPoller(task.GetShare(), task.GetId(), cairn.TaskKind(task.GetKind())).withBackoff()
	return pollTask(ctx, task, func(ctx context.Context) (*pb.Task, error) {
		response, err := c.Tasks().WaitTask(ctx, request)
		// Fall back to polling the share if the server is too old (Raft command set before version
		// 8). Such servers lack the WaitTask RPC, and delete a task's record together with its
		// share.
		if task.GetShare() != "" && (errors.Is(err, cairn.ErrNotSupported) || errors.Is(err, cairn.ErrNotFound) && task.GetKind() == string(cairn.TaskUnmanage)) {
			return fallback(ctx)
		}
		if err == nil {
			request.Etag = response.GetTask().GetEtag()
		}
		return response.GetTask(), err
	}, progress)
}

// pollTask calls the given poller until the task has ended or is blocked. The task parameter is the
// last known state, or nil.
func pollTask(ctx context.Context, task *pb.Task, next taskPoller, progress func(*pb.Task)) (*pb.Task, error) {
	var backoff retryDelay
	for {
		if state := cairn.TaskState(task.GetState()); state != "" {
			if progress != nil {
				progress(task)
			}
			switch {
			case state == cairn.TaskSucceeded, task.GetBlocked() && task.GetFault() == nil:
				return task, nil
			case state != cairn.TaskRunning, task.GetBlocked():
				return task, &TaskError{task}
			}
		}
		now, err := next(ctx)
		switch {
		case err == nil:
			task, backoff = now, 0
		case ctx.Err() == nil && (errors.Is(err, errSuperseded) || !isRetryable(err) && !errors.Is(err, cairn.ErrTimeout)):
			return task, err
		case !backoff.sleep(ctx):
			return task, interruptedWaitError(ctx, "the task")
		}
	}
}
