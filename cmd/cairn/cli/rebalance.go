package cli

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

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

You can interrupt and repeat the command. A move that has started continues.`,
		example: "cairn rebalance --dry-run\ncairn rebalance --roles",
		takes:   prints | mutates | waits,
		run: func(ctx context.Context, r *request, _ []string) error {
			if !r.flags.change.wait {
				return usagef("rebalance: cannot be used with --wait=false: it waits for each change before it starts more")
			}
			plan, err := r.PlanRebalance(ctx, in)
			if err != nil {
				return err
			}
			if len(plan.GetShifts()) == 0 {
				r.notef("%s", even(in.GetRoles()))
			}
			res := shiftView.list(plan.GetShifts(), "")
			res.messages, res.many = []proto.Message{plan}, false
			if err := r.print(res); err != nil {
				return err
			}
			if in.GetRoles() {
				return r.promoteAll(ctx, plan.GetShifts())
			}
			return r.moveAll(ctx, plan.GetShifts())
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

// promotionsAtOnce bounds how many shares refuse writes at the same time.
const promotionsAtOnce = 8

// promoteAll carries out a plan for roles, and waits until it is done.
func (r *request) promoteAll(ctx context.Context, plan []*pb.Shift) error {
	var running []*pb.PromoteShareResponse
	await := func(left int) error {
		for ; len(running) > left; running = running[1:] {
			if _, err := r.waitForShare(ctx, nil, running[0]); err != nil {
				return err
			}
		}
		return nil
	}
	for _, s := range plan {
		if r.would("promote the replica of %s on %s", shiftView.ref(s), s.GetTo()) {
			continue
		}
		answer, err := r.PromoteShare(ctx, &pb.PromoteShareRequest{Share: s.GetId(), Replica: s.GetReplica()})
		if err != nil {
			return err
		}
		running = append(running, answer)
		if err := await(promotionsAtOnce - 1); err != nil {
			return err
		}
	}
	return await(0)
}

// moveAll carries out a plan for pools, one move after the other.
func (r *request) moveAll(ctx context.Context, plan []*pb.Shift) error {
	for _, s := range plan {
		if r.would("move %s from %s to %s", shiftView.ref(s), s.GetFrom(), s.GetTo()) {
			continue
		}
		answer, err := r.MoveShare(ctx, &pb.MoveShareRequest{Share: s.GetId(), Replica: s.GetReplica(), Pool: s.GetTo()})
		if err != nil {
			return err
		}
		if _, err := r.waitForShare(ctx, nil, answer); err != nil {
			return err
		}
	}
	return nil
}
