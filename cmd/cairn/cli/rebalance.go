package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var shiftView = view[*pb.Shift]{
	ref: func(s *pb.Shift) string { return string(nounOfFormat(s.GetFormat()).kind) + "/" + s.GetShare() },
	columns: []Column[*pb.Shift]{
		{Header: "SHARE", Cell: func(_ format, s *pb.Shift) string {
			return string(nounOfFormat(s.GetFormat()).kind) + "/" + s.GetShare()
		}},
		{Header: "SIZE", Cell: func(f format, s *pb.Shift) string { return f.size(s.GetSize()) }},
		{Header: "FROM", Cell: func(_ format, s *pb.Shift) string { return s.GetFrom() }},
		{Header: "TO", Cell: func(_ format, s *pb.Shift) string { return s.GetTo() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.Shift) string { return s.GetProject() }},
	},
}

func (a *App) rebalance() *cobra.Command {
	in := &pb.PlanRebalanceRequest{}
	cmd := a.command(spec{
		use: "rebalance", short: "Move replicas so that pools are equally full",
		long: `Move replicas from fuller pools to emptier ones, one after the other, while clients use them. Pools that are equally full
within a tenth stay as they are. The command first lists what will move; with --dry-run it stops there.

With --roles no data is copied. Instead, standbys take over until nodes serve equally many shares, for example after
maintenance of a node. Eight shares change at a time, and their clients cannot write for about a second.

The cluster runs the rebalance as a task, which continues if you interrupt the command. Repeat the command to wait
for it again. 'cairn task cancel' stops it; a move that has started continues.`,
		example: "cairn rebalance --dry-run\ncairn rebalance --roles",
		takes:   prints | mutates | waits,
		run: func(ctx context.Context, r *request, _ []string) error {
			shifts, task, err := r.startRebalance(ctx, in)
			if err != nil {
				return err
			}
			if len(shifts) == 0 && task == nil {
				r.notef("%s", even(in.GetRoles()))
			}
			res := shiftView.list(shifts, "")
			res.messages, res.many = []proto.Message{&pb.PlanRebalanceResponse{Shifts: shifts}}, false
			if err := r.print(res); err != nil {
				return err
			}
			for _, s := range shifts {
				if in.GetRoles() {
					r.would("promote the replica of %s on %s", shiftView.ref(s), s.GetTo())
				} else {
					r.would("move %s from %s to %s", shiftView.ref(s), s.GetFrom(), s.GetTo())
				}
			}
			if task == nil {
				return nil
			}
			if len(shifts) == 0 || !r.flags.change.wait {
				r.notef("the rebalance runs as %s", taskRef(task))
			}
			task, err = r.waitTask(ctx, "rebalance", task)
			r.warn(task.GetWarnings())
			return err
		},
	})
	cmd.Flags().BoolVar(&in.Roles, "roles", false, "copy nothing: standbys take over until nodes serve equally many shares")
	return cmd
}

func even(roles bool) string {
	if roles {
		return "all nodes serve equally many shares, as far as standbys are in sync"
	}
	return "all pools are equally full, as far as replicas can be moved"
}

// startRebalance returns the plan and its task. A dry run only plans, which readers may do too.
func (r *request) startRebalance(ctx context.Context, in *pb.PlanRebalanceRequest) ([]*pb.Shift, *pb.Task, error) {
	if r.flags.change.dryRun {
		plan, err := r.PlanRebalance(ctx, in)
		return plan.GetShifts(), nil, err
	}
	started, err := r.StartRebalance(ctx, &pb.StartRebalanceRequest{Mutation: r.mutation(), Roles: in.GetRoles()})
	if errors.Is(err, cairn.ErrNotSupported) {
		err = fmt.Errorf("rebalance: needs every node to run this version; finish the upgrade first: %w", cairn.ErrUpgrade)
	}
	return started.GetShifts(), started.GetTask(), err
}
