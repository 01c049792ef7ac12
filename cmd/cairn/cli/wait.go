package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// waits reports whether the command waits for its task.
func (r *request) waits() bool { return r.flags.change.wait && !r.flags.change.dryRun }

// waitFor waits until the operation that a request started is done, unless --wait=false. what names
// its resource in messages.
func (r *request) waitFor(ctx context.Context, what string, request, response proto.Message) error {
	if !r.waits() {
		return nil
	}
	_, err := r.showTask(ctx, what, func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		return r.client.WaitFor(ctx, request, response, progress)
	})
	return err
}

// waitTask is waitFor for a task. It returns the task's last known state.
func (r *request) waitTask(ctx context.Context, what string, task *pb.Task) (*pb.Task, error) {
	if !r.waits() {
		return task, nil
	}
	return r.showTask(ctx, what, func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		return r.client.WaitTask(ctx, task, progress)
	})
}

// shareResponse is the response to a request that changes a share.
type shareResponse interface {
	proto.Message
	GetShare() *pb.Share
}

// waitForShare is waitFor, and returns the share as it is afterwards.
func (r *request) waitForShare(ctx context.Context, request proto.Message, response shareResponse) (*pb.Share, error) {
	share := response.GetShare()
	if err := r.waitFor(ctx, shareRef(share), request, response); err != nil || !r.waits() {
		return share, err
	}
	now, err := r.GetShare(ctx, &pb.GetShareRequest{Share: share.GetId()})
	if err != nil {
		return share, err
	}
	return now.GetShare(), nil
}

// showTask runs wait under --timeout, shows its progress, and words its error for a terminal.
func (r *request) showTask(ctx context.Context, what string, wait func(context.Context, func(*pb.Task)) (*pb.Task, error)) (*pb.Task, error) {
	if r.flags.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.flags.timeout)
		defer cancel()
	}
	show := newProgress(r.Stderr, what, r.Now, r.flags.change.progress, r.Terminal(r.Stderr))
	defer show.end()
	last := ""
	task, err := wait(ctx, func(task *pb.Task) {
		if state := taskState(task); state != "" {
			last = state
			show.state(state)
		}
	})
	if failed := (*client.TaskError)(nil); errors.As(err, &failed) {
		return task, &sentenceError{what + ": " + r.taskFailure(what, task), failed}
	}
	next := "cairn why " + what
	if strings.HasPrefix(what, string(cairn.KindTask)+"/") {
		next = "cairn task show " + what
	}
	return task, waitError(what, last, r.advise("%s", next), err)
}

// taskState is what progress shows of a task; "" if an error will describe it.
func taskState(t *pb.Task) string {
	kind := cairn.TaskKind(t.GetKind())
	switch {
	case t.GetState() == string(cairn.TaskSucceeded):
		return succeededState(kind)
	case t.GetState() != string(cairn.TaskRunning), t.GetBlocked() && t.GetFault() != nil:
		return ""
	}
	state := t.GetStep()
	switch {
	case state == "":
		state = t.GetState()
	case kind == cairn.TaskMove || kind == cairn.TaskRetype:
		state = "moving, " + state
	}
	switch {
	case t.GetFault() != nil:
		return state + ": " + t.GetFault().GetMessage()
	case t.GetTotal() > 0:
		return fmt.Sprintf("%s: %s of about %s", state, cairn.FormatSize(t.GetReceived()), cairn.FormatSize(t.GetTotal()))
	}
	return state
}

// succeededState is the state of a resource after a task of that kind.
func succeededState(kind cairn.TaskKind) string {
	switch kind {
	case cairn.TaskCreate, cairn.TaskClone, cairn.TaskManage, cairn.TaskUndelete, cairn.TaskExtend, cairn.TaskShrink, cairn.TaskRevert,
		cairn.TaskPromote, cairn.TaskFailover, cairn.TaskSnapshot, cairn.TaskGroupSnapshot:
		return string(cairn.StatusAvailable)
	case cairn.TaskDelete, cairn.TaskUnmanage, cairn.TaskDeleteSnapshot, cairn.TaskRemoveReplica:
		return "gone"
	}
	return string(cairn.TaskSucceeded)
}

// taskFailure explains a task that failed, was cancelled, or is blocked by a fault.
func (r *request) taskFailure(what string, t *pb.Task) string {
	kind, why := cairn.TaskKind(t.GetKind()), t.GetFault().GetMessage()
	noun, name, _ := strings.Cut(what, "/")
	if noun != string(cairn.KindShare) && noun != string(cairn.KindVolume) {
		noun, name = string(cairn.KindShare), t.GetShare()
	}
	switch share := noun + "/" + name; {
	case t.GetState() == string(cairn.TaskCancelled):
		return fmt.Sprintf("%s was cancelled: %v", kind, cairn.ErrPrecondition)
	case !t.GetBlocked():
	case name == "":
		return why + "; Cairn keeps trying, see: " + r.advise("cairn task list --running")
	case kind == cairn.TaskMove || kind == cairn.TaskRetype:
		return "promote: " + why + "; the move tries again in a few minutes, to cancel it: " + r.advise("cairn task cancel %s", share)
	case kind == cairn.TaskManage:
		return why + "; Cairn keeps trying until you cancel it with: " + r.advise("cairn task cancel %s", bare(cairn.KindShare, share))
	default:
		return why + "; Cairn keeps trying until you cancel it with: " + r.advise("cairn %s delete %s", noun, name)
	}
	switch kind {
	case cairn.TaskAllow, cairn.TaskSetAccess, cairn.TaskPassword:
		if t.GetFault().GetCode() == string(cairn.FaultExport) {
			return fmt.Sprintf("%s: %v; see: %s", why, cairn.ErrPrecondition, r.advise("cairn why %s", what))
		}
		return why
	case cairn.TaskGroupSnapshot:
		return why + "; no snapshot was kept, so you can repeat the command"
	case cairn.TaskSnapshot:
		return why
	}
	return string(kind) + ": " + why
}

// waitError states how far the task was when the waiting ended, and which command shows more.
func waitError(what, last, why string, err error) error {
	switch {
	case err == nil:
		return nil
	case last == "":
		return err
	case errors.Is(err, cairn.ErrTimeout), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: %s: %w; it continues, see: %s", what, last, cairn.ErrTimeout, why)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %s: %w; it continues, see: %s", what, last, context.Canceled, why)
	}
	return err
}

// updated returns the item of all that has the ID of old, or else old.
func updated[T interface{ GetId() string }](old T, all []T) T {
	for _, item := range all {
		if item.GetId() == old.GetId() {
			return item
		}
	}
	return old
}
