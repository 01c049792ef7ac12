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
	ref: func(s *pb.Shift) string {
		return string(shareKindForStorageFormat(s.GetFormat()).kind) + "/" + s.GetShare()
	},
	columns: []Column[*pb.Shift]{
		{Header: "SHARE", Cell: func(_ formatter, s *pb.Shift) string {
			return string(shareKindForStorageFormat(s.GetFormat()).kind) + "/" + s.GetShare()
		}},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Shift) string { return f.formatSize(s.GetSize()) }},
		{Header: "FROM", Cell: func(_ formatter, s *pb.Shift) string { return s.GetFrom() }},
		{Header: "TO", Cell: func(_ formatter, s *pb.Shift) string { return s.GetTo() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Shift) string { return s.GetProject() }},
	},
}

func (a *App) newRebalanceCmd() *cobra.Command {
	in := &pb.PlanRebalanceRequest{}
	cmd := a.newCommand(commandSpec{
		use: "rebalance", short: "Move replicas so that pools are equally full",
		long: `Move replicas from fuller pools to emptier ones, one after the other, while clients use them. Pools whose fill levels
are within a tenth of each other are left alone. The command first lists what will move; with --dry-run it stops there.
Shares and volumes that the loss of one zone would stop move first, to other zones.

With --roles no data is copied. Instead, standbys are promoted until all nodes serve the same number of shares, for
example after maintenance of a node. Eight shares change at a time, and their clients cannot write for about a second.

The cluster runs the rebalance as a task, which continues if you interrupt the command. Repeat the command to wait
for it again. 'cairn task cancel' stops it; a move that has started continues.`,
		example:  "cairn rebalance --dry-run\ncairn rebalance --roles",
		features: withOutput | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, _ []string) error {
			shifts, task, err := r.startRebalance(ctx, in)
			if err != nil {
				return err
			}
			if len(shifts) == 0 && task == nil {
				r.notef("%s", alreadyBalancedMessage(in.GetRoles()))
			}
			res := shiftView.newListResult(shifts, "")
			res.messages, res.isList = []proto.Message{&pb.PlanRebalanceResponse{Shifts: shifts}}, false
			if err := r.print(res); err != nil {
				return err
			}
			for _, s := range shifts {
				if in.GetRoles() {
					r.printIfDryRun("promote the replica of %s on %s", shiftView.ref(s), s.GetTo())
				} else {
					r.printIfDryRun("move %s from %s to %s", shiftView.ref(s), s.GetFrom(), s.GetTo())
				}
			}
			if task == nil {
				return nil
			}
			if len(shifts) == 0 || !r.flags.change.wait {
				r.notef("the rebalance runs as %s", taskRef(task))
			}
			task, err = r.waitForTask(ctx, "rebalance", task)
			r.printWarnings(task.GetWarnings())
			return err
		},
	})
	cmd.Flags().BoolVar(&in.Roles, "roles", false, "copy no data; promote standbys until all nodes serve the same number of shares")
	return cmd
}

func alreadyBalancedMessage(roles bool) string {
	if roles {
		return "nothing to do: active replicas are as balanced as the in-sync standbys allow"
	}
	return "nothing to do: pools are as balanced as the movable replicas allow"
}

// startRebalance starts a rebalance and returns its plan and task. A dry run only requests the
// plan, which the reader role may also do.
func (r *runner) startRebalance(ctx context.Context, in *pb.PlanRebalanceRequest) ([]*pb.Shift, *pb.Task, error) {
	if r.flags.change.dryRun {
		plan, err := r.PlanRebalance(ctx, in)
		return plan.GetShifts(), nil, err
	}
	started, err := r.StartRebalance(ctx, &pb.StartRebalanceRequest{Mutation: r.newMutationOptions(), Roles: in.GetRoles()})
	if errors.Is(err, cairn.ErrNotSupported) {
		err = fmt.Errorf("rebalance: needs every node to run this version; finish the upgrade first: %w", cairn.ErrUpgrade)
	}
	return started.GetShifts(), started.GetTask(), err
}
