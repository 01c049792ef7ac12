package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Changes of share servers have no task, so commands poll. A server starts within a second, whereas
// a move can take hours.
const (
	minServerPoll = 20 * time.Millisecond
	maxServerPoll = time.Second
)

// pollServer reads a server until pending returns "" or an error, unless --wait=false or --dry-run
// is set. Other results of pending are shown as progress. It returns the server as last read.
func (r *runner) pollServer(ctx context.Context, server *pb.ShareServer, pending func(*pb.ShareServer) (string, error)) (*pb.ShareServer, error) {
	if !r.shouldWait() {
		return server, nil
	}
	_, err := r.waitWithProgress(ctx, shareServerRef(server), func(ctx context.Context, progress func(*pb.Task)) (*pb.Task, error) {
		for start := time.Now(); ; {
			switch current, err := r.getShareServer(ctx, server.GetId()); {
			case errors.Is(err, cairn.ErrUnavailable): // The change survives an election.
				progress(&pb.Task{State: string(cairn.TaskRunning), Step: "the cluster does not respond"})
			case err != nil:
				return nil, err
			default:
				server = current
				step, err := pending(server)
				if step == "" || err != nil {
					return nil, err
				}
				progress(&pb.Task{State: string(cairn.TaskRunning), Step: step})
			}
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-time.After(min(max(time.Since(start)/10, minServerPoll), maxServerPoll)):
			}
		}
	})
	return server, err
}

// pendingServerStep returns "" for an active server, and an error for one with a fault. While a
// server is starting or updating, its fault is from before the change.
func (r *runner) pendingServerStep(s *pb.ShareServer) (string, error) {
	switch status := cairn.ServerStatus(s.GetStatus()); {
	case status == cairn.ServerActive:
		return "", nil
	case s.GetFault() != nil && (status == cairn.ServerError || status == cairn.ServerDeleting):
		ref := shareServerRef(s)
		return "", &messageError{fmt.Sprintf("%s: %s; Cairn keeps trying, see: %s", ref, s.GetFault().GetMessage(), r.suggestCommand("cairn why %s", ref)), cairn.ErrPrecondition}
	case s.GetPreviousNode() != "":
		return "waiting for node " + s.GetPreviousNode() + " to release its addresses", nil
	}
	return s.GetStatus(), nil
}

// waitForServer waits until a server is active. It returns cairn.ErrNotFound once it is deleted.
func (r *runner) waitForServer(ctx context.Context, server *pb.ShareServer) (*pb.ShareServer, error) {
	return r.pollServer(ctx, server, r.pendingServerStep)
}

// waitForServerOf waits for the server of a new share, so that a fault of the server is reported
// instead of a share that no client can use.
func (r *runner) waitForServerOf(ctx context.Context, share *pb.Share) error {
	if share.GetServerId() == "" {
		return nil
	}
	if _, err := r.waitForServer(ctx, &pb.ShareServer{Id: share.GetServerId(), Name: share.GetServer()}); err != nil {
		return fmt.Errorf("%s: exists, but is not served yet: %w", shareRef(share), err)
	}
	return nil
}

// waitForServersOf waits until each server of the networks with the IDs is active or deleted.
func (r *runner) waitForServersOf(ctx context.Context, networks ...string) error {
	if !r.shouldWait() {
		return nil
	}
	for _, id := range networks {
		servers, err := r.listShareServers(ctx, id, "")
		if err != nil {
			return err
		}
		for _, server := range servers {
			if _, err := r.waitForServer(ctx, server); err != nil && !errors.Is(err, cairn.ErrNotFound) {
				return err
			}
		}
	}
	return nil
}

// waitForMoveAndPrint waits until a server is active on the target of its move, or until the move
// waits for its cutover.
func (r *runner) waitForMoveAndPrint(ctx context.Context, server *pb.ShareServer) error {
	id := server.GetMove().GetId()
	server, err := r.pollServer(ctx, server, func(s *pb.ShareServer) (string, error) {
		switch move := s.GetMove(); {
		case move.GetId() != id:
			return "", preconditionf("%s: its move has ended, and another one has started", shareServerRef(s))
		case move.GetState() == string(cairn.TaskSucceeded):
			return r.pendingServerStep(s)
		case move.GetState() != string(cairn.TaskRunning):
			return "", &messageError{shareServerRef(s) + ": " + formatServerMove(move), cairn.ErrPrecondition}
		case move.GetStep() == stepAwaitingCutOver:
			return "", nil
		default:
			return formatServerMove(move), nil
		}
	})
	if err != nil {
		return err
	}
	if move := server.GetMove(); move.GetStep() == stepAwaitingCutOver && r.shouldWait() {
		r.notef("node %s is in sync; to let it take over: %s", move.GetTarget(), r.suggestCommand("cairn share-server cut-over %s", server.GetName()))
	}
	return r.print(shareServerView.newRowResult(server))
}
