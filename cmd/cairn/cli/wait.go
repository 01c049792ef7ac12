package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shouldWait reports whether the command should wait for its task.
func (r *runner) shouldWait() bool { return r.flags.change.wait && !r.flags.change.dryRun }

// waitForOperation waits for the operation that a request started, unless --wait=false or --dry-run
// is set. ref names the resource in messages.
func (r *runner) waitForOperation(ctx context.Context, ref string, request, response proto.Message) error {
	if !r.shouldWait() {
		return nil
	}
	task, err := r.waitWithProgress(ctx, ref, func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		return r.client.WaitFor(ctx, request, response, progress)
	})
	r.printWarnings(task.GetWarnings())
	return err
}

// waitForTask waits for an existing task, unless --wait=false or --dry-run is set. It returns the
// task's last known state.
func (r *runner) waitForTask(ctx context.Context, ref string, task *pb.Task) (*pb.Task, error) {
	if !r.shouldWait() {
		return task, nil
	}
	return r.waitWithProgress(ctx, ref, func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		return r.client.WaitTask(ctx, task, progress)
	})
}

// shareResponse is the response to a request that changes a share.
type shareResponse interface {
	proto.Message
	GetShare() *pb.Share
}

// waitForShare waits for the operation that a request started, and returns the updated share.
func (r *runner) waitForShare(ctx context.Context, request proto.Message, response shareResponse) (*pb.Share, error) {
	share := response.GetShare()
	if err := r.waitForOperation(ctx, shareRef(share), request, response); err != nil || !r.shouldWait() {
		return share, err
	}
	current, err := r.GetShare(ctx, &pb.GetShareRequest{Share: share.GetId()})
	if err != nil {
		return share, err
	}
	return current.GetShare(), nil
}

// waitWithProgress calls wait under --timeout, displays its progress, and converts its error to a
// message for the user.
func (r *runner) waitWithProgress(ctx context.Context, ref string, wait func(context.Context, func(*pb.Task)) (*pb.Task, error)) (*pb.Task, error) {
	if r.flags.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.flags.timeout)
		defer cancel()
	}
	show := newProgress(r.Stderr, ref, r.Now, r.flags.change.progress, r.Terminal(r.Stderr))
	defer show.close()
	last := ""
	task, err := wait(ctx, func(task *pb.Task) {
		if state := formatTaskState(task); state != "" {
			last = state
			show.setState(state)
		}
	})
	if failed := (*client.TaskError)(nil); errors.As(err, &failed) {
		return task, &messageError{ref + ": " + r.describeTaskFailure(ref, task), failed}
	}
	next := "cairn why " + ref
	if strings.HasPrefix(ref, string(cairn.KindTask)+"/") {
		next = "cairn task show " + ref
	}
	return task, annotateWaitError(ref, last, r.suggestCommand("%s", next), err)
}

// formatTaskState returns the progress text for a task. It returns "" for a failed, cancelled or
// blocked task, whose state appears in the command's error instead.
func formatTaskState(t *pb.Task) string {
	kind := cairn.TaskKind(t.GetKind())
	switch {
	case t.GetState() == string(cairn.TaskSucceeded):
		return cmp.Or(fsm.OperationOf(kind).Outcome, t.GetState())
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
		return state + ": " + cairn.TrimSentinels(t.GetFault().GetMessage())
	case t.GetTotal() > 0:
		return fmt.Sprintf("%s: %s of about %s", state, cairn.FormatSize(t.GetReceived()), cairn.FormatSize(t.GetTotal()))
	}
	return state
}

// describeTaskFailure explains a task that failed, was cancelled, or is blocked by a fault.
func (r *runner) describeTaskFailure(ref string, t *pb.Task) string {
	kind, why := cairn.TaskKind(t.GetKind()), t.GetFault().GetMessage()
	noun, name, _ := strings.Cut(ref, "/")
	if noun != string(cairn.KindShare) && noun != string(cairn.KindVolume) {
		noun, name = string(cairn.KindShare), t.GetShare()
	}
	switch share := noun + "/" + name; {
	case t.GetState() == string(cairn.TaskCancelled):
		return fmt.Sprintf("%s was cancelled: %v", kind, cairn.ErrPrecondition)
	case !t.GetBlocked():
	case t.GetStep() == string(cairn.StatusDeleting):
		return why + "; the deletion ends when the node is back or removed"
	case name == "":
		return why + "; Cairn keeps trying, see: " + r.suggestCommand("cairn task list --running")
	case t.GetStep() == string(fsm.MoveRemoves) && t.GetFault().GetCode() == string(cairn.FaultCorrupt):
		return why + "; see: " + r.suggestCommand("cairn replica list %s", share)
	case t.GetStep() == stepAwaitingCutOver:
		return "promote: " + why + "; the move is held; to try again, an operator can run: " + r.suggestCommand("cairn %s move %s --cut-over", noun, name)
	case kind == cairn.TaskMove || kind == cairn.TaskRetype:
		return "promote: " + why + "; the move tries again in a few minutes, to cancel it: " + r.suggestCommand("cairn task cancel %s", share)
	case kind == cairn.TaskManage:
		return why + "; Cairn keeps trying until you cancel it with: " + r.suggestCommand("cairn task cancel %s", trimKindPrefix(cairn.KindShare, share))
	default:
		return why + "; Cairn keeps trying until you cancel it with: " + r.suggestCommand("cairn %s delete %s", noun, name)
	}
	if advice := fsm.OperationOf(kind).Advice; advice != "" {
		return why + "; " + advice
	}
	switch kind {
	case cairn.TaskAllow, cairn.TaskSetAccess, cairn.TaskPassword:
		if t.GetFault().GetCode() == string(cairn.FaultExport) {
			return fmt.Sprintf("%s: %v; see: %s", why, cairn.ErrPrecondition, r.suggestCommand("cairn why %s", ref))
		}
		return why
	case cairn.TaskScrub:
		if t.GetFault().GetCode() == string(cairn.FaultCorrupt) {
			return why + "; see: " + r.suggestCommand("cairn why %s", ref)
		}
	case cairn.TaskSnapshot:
		return why
	}
	return string(kind) + ": " + why
}

// annotateWaitError extends a timeout or interruption error with the task's last state and a
// command to run next. It returns other errors unchanged.
func annotateWaitError(ref, last, nextCommand string, err error) error {
	switch {
	case err == nil:
		return nil
	case last == "":
		return err
	case errors.Is(err, cairn.ErrTimeout), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: %s: %w; it continues, see: %s", ref, last, cairn.ErrTimeout, nextCommand)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %s: %w; it continues, see: %s", ref, last, context.Canceled, nextCommand)
	}
	return err
}

// findUpdatedItem returns the item in the list that has the same ID as old, or old if there is
// none.
func findUpdatedItem[T interface{ GetId() string }](old T, all []T) T {
	for _, item := range all {
		if item.GetId() == old.GetId() {
			return item
		}
	}
	return old
}
