package server

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxBatchBytes limits the size of a CreateShares request, so that its Raft log entry is no larger
// than those of other large commands.
const maxBatchBytes = 64 << 10

// CreateShares creates several shares atomically, in one command.
func (s *shareService) CreateShares(ctx context.Context, req *pb.CreateSharesRequest) (*pb.CreateSharesResponse, error) {
	batch, err := parseCreateSharesRequest(callerOf(ctx), req)
	if err != nil {
		return nil, err
	}
	var draft *fsm.Draft
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(*fsm.View) (fsm.Command, error) {
			draft = s.cfg.State.Machine().Draft()
			return s.planShareBatch(ctx, draft, batch)
		},
		replay: func(string) fsm.Command {
			cmd := &fsm.CreateShares{Shares: make([]fsm.CreateFromSnapshot, len(batch))}
			for i, c := range batch {
				cmd.Shares[i].Create.Create.Share = c.Share
			}
			return cmd
		},
	})
	if err != nil {
		return nil, err
	}
	v, response := out.view, &pb.CreateSharesResponse{Task: out.taskPB()}
	if out.isDryRun && !out.replayed {
		v = draft.View
	}
	for _, c := range batch {
		format := cmp.Or(c.Share.Format, cairn.FormatFiles)
		// Take the format from the share type. Placement normally sets the format, but a retried
		// request may skip placement.
		if shareType := v.Type(c.Share.Type); shareType != nil {
			format = shareType.Format
		}
		row := v.ShareByName(c.Share.Project, format, c.Share.Name)
		if row == nil {
			return nil, objectDeletedError(cairn.KindShare, c.Share.Name)
		}
		part := out
		part.view, part.task = v, fsm.SubtaskID(out.task, string(row.ID))
		response.Shares = append(response.Shares, s.newCreateResponse(c, part, sharePB(v, row, v.Task(row.ID))))
	}
	return response, nil
}

func parseCreateSharesRequest(who *caller, req *pb.CreateSharesRequest) (batch []*creation, err error) {
	if n := len(req.GetShares()); n == 0 || n > fsm.MaxBatch {
		return nil, fmt.Errorf("batch of %d shares: want 1 to %d: %w", n, fsm.MaxBatch, cairn.ErrInvalid)
	}
	if size := proto.Size(req); size > maxBatchBytes {
		return nil, fmt.Errorf("batch: has %d bytes, at most %d are allowed; send fewer shares at a time: %w", size, maxBatchBytes, cairn.ErrInvalid)
	}
	for i, item := range req.GetShares() {
		if item.GetMutation() != nil || item.GetProject() != "" {
			return nil, batchItemError(i, fmt.Errorf("has a mutation or project of its own; set them for the whole batch: %w", cairn.ErrInvalid))
		}
		c, err := parseCreateShareRequest(who, req.GetProject(), item)
		if err != nil {
			return nil, batchItemError(i, err)
		}
		batch = append(batch, c)
	}
	return batch, nil
}

// planShareBatch chooses pools for a batch of new shares. It adds each share to a draft state
// before it places the next. Otherwise all shares would go to the same pool.
func (s *Server) planShareBatch(ctx context.Context, draft *fsm.Draft, batch []*creation) (fsm.Command, error) {
	all := &fsm.CreateShares{Shares: make([]fsm.CreateFromSnapshot, len(batch))}
	for i, c := range batch {
		cmd, err := s.planCreateShare(ctx, draft.View, c)
		if err == nil {
			err = draft.Try(fsm.Meta{At: s.nowNanos()}, cmd).Err
		}
		if err != nil {
			return nil, batchItemError(i, err)
		}
		create, address := unwrapCreateCommand(cmd)
		all.Shares[i] = fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: *create, Address: address}, From: c.From}
	}
	return all, nil
}

func batchItemError(i int, err error) error { return fmt.Errorf("shares[%d]: %w", i, err) }
