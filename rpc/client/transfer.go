package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// renewInterval is the time between lease renewals. Three renewals can fail before the lease
	// expires.
	renewInterval = cairn.TransferLease / 4
	// attachTimeout bounds the wait for the attachment of an import or export.
	attachTimeout = 5 * time.Minute
	// finishTimeout limits the wait for an import or export task to end after its data is copied.
	// It exceeds the server's own timeout for the task's last step.
	finishTimeout = 35 * time.Minute
	// abortTimeout bounds the cancellation of a failed transfer.
	abortTimeout = 30 * time.Second
)

// Transfer performs the client's part of a task that ImportVolume or ExportVolume returned. It
// calls copyData with the task's attachment, renews the task's lease meanwhile, and waits for the
// task to end.
//
// If copyData fails, the task fails. If ctx ends, the task is cancelled. In both cases Transfer
// waits until the request can be retried. If the process dies, the task fails when its lease
// expires.
func (c *Client) Transfer(ctx context.Context, task *pb.Task, copyData func(context.Context, *pb.Attachment) error) error {
	var running sync.WaitGroup
	work, stop := context.WithCancelCause(ctx)
	attached, ended := make(chan struct{}), make(chan error, 1)
	signal := sync.OnceFunc(func() { close(attached) })
	running.Go(func() { c.renewLeaseLoop(work, task.GetId()) })
	running.Go(func() {
		_, err := c.WaitTask(work, task, func(now *pb.Task) {
			if now.GetStep() == cairn.StepTransferring {
				signal()
			}
		})
		ended <- err
		stop(err)
	})
	var err error
	select {
	case <-attached:
		err = c.copyDataAndCompleteTask(work, task, copyData)
	case <-work.Done():
		err = work.Err()
	case <-time.After(attachTimeout):
		err = fmt.Errorf("task %s (%s): the volume is not served after %s: %w", task.GetId(), task.GetKind(), attachTimeout, cairn.ErrTimeout)
	}
	if err == nil || work.Err() != nil {
		select {
		case err = <-ended:
		case <-time.After(finishTimeout):
			err = fmt.Errorf("task %s (%s): has not finished after %s: %w", task.GetId(), task.GetKind(), finishTimeout, cairn.ErrTimeout)
		}
	}
	stop(nil)
	running.Wait()
	if err == nil {
		return nil
	}
	return c.abortImportOrExport(ctx, task, err)
}

func (c *Client) renewLeaseLoop(ctx context.Context, id string) {
	ticker := time.NewTicker(renewInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		attempt, cancel := context.WithTimeout(ctx, 2*renewInterval)
		// Ignore a failed renewal. If the lease expires, WaitTask reports that.
		_, _ = c.Volumes().RenewLease(attempt, &pb.RenewLeaseRequest{Id: id})
		cancel()
	}
}

func (c *Client) copyDataAndCompleteTask(ctx context.Context, task *pb.Task, copyData func(context.Context, *pb.Attachment) error) error {
	attachment, err := c.findAttachment(ctx, task)
	if err != nil {
		return err
	}
	if attachment.GetConnection() == nil {
		return fmt.Errorf("task %s (%s): the volume is no longer served: %w", task.GetId(), task.GetKind(), cairn.ErrPrecondition)
	}
	if err := copyData(ctx, attachment); err != nil {
		return err
	}
	_, err = c.Volumes().RenewLease(ctx, &pb.RenewLeaseRequest{Id: task.GetId(), Complete: true})
	return err
}

// findAttachment returns the attachment of an import or export, or nil if it has been removed.
func (c *Client) findAttachment(ctx context.Context, task *pb.Task) (*pb.Attachment, error) {
	response, err := c.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: task.GetShare()})
	all := response.GetAttachments()
	if at := slices.IndexFunc(all, func(a *pb.Attachment) bool { return a.GetId() == task.GetSubject() }); at >= 0 {
		return all[at], nil
	}
	return nil, err
}

// abortImportOrExport cancels the task or marks it as failed. It returns the cause parameter, or
// the task's own result if the task had already ended.
func (c *Client) abortImportOrExport(ctx context.Context, task *pb.Task, cause error) error {
	isInterrupted := ctx.Err() != nil
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	var err error
	if isInterrupted {
		_, err = c.Tasks().CancelTask(ctx, &pb.CancelTaskRequest{Id: task.GetId()})
	} else {
		_, err = c.Volumes().RenewLease(ctx, &pb.RenewLeaseRequest{Id: task.GetId(), Failure: cairn.FaultOf(cause).Message})
	}
	if errors.Is(err, cairn.ErrPrecondition) { // The task has already ended.
		if _, cause = c.WaitTask(ctx, task, nil); cause == nil {
			return nil
		}
	} else if err != nil {
		return fmt.Errorf("%w; task %s could not be ended, and expires by itself", cause, task.GetId())
	}
	// Wait for the cleanup. The cluster completes it even if this wait fails.
	_ = c.Wait(ctx, task.GetShare(), 0, func(ctx context.Context) (bool, error) {
		found, err := c.Shares().GetShare(ctx, &pb.GetShareRequest{Share: task.GetShare()})
		if err != nil || found.GetShare().GetFault().GetCode() != "" {
			return true, nil
		}
		attachment, err := c.findAttachment(ctx, task)
		return attachment == nil && found.GetShare().GetStatus() != string(cairn.StatusDeleting), err
	})
	return cause
}
