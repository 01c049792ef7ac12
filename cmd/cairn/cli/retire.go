package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	minRetirementPoll = 500 * time.Millisecond
	maxRetirementPoll = 10 * time.Second
)

func (a *App) newNodeRetireCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "retire", args: []arg{nodeArg}, short: "Move all replicas off a node, and remove it from the cluster",
		long: `Drain a node, move all its replicas to other nodes, and remove it from the cluster. Each replica is deleted only when its
replacement is in sync, so no share or volume loses redundancy. If one has no other place, the command changes nothing.
The exception is the third replica of a type with two, such as pair: if no other node has a pool for it, it is removed.

The command waits until the node is empty. If you interrupt it, the cluster still moves the replicas: repeat the command
to remove the node, or end the retirement with cairn node drain --undo. The server on the node stops by itself.`,
		example:  "cairn node retire n3",
		features: withOutput | withDryRun | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindNode, args[0])
			var node *pb.Node
			var warned []string
			err := r.retire(ctx, retirement{
				ref: string(cairn.KindNode) + "/" + name,
				request: func(m *pb.Mutation) (retirementState, bool, error) {
					resp, err := r.DrainNode(ctx, &pb.DrainNodeRequest{Mutation: m, Node: name, Retire: true})
					// Only the notes of the first response are printed.
					if node == nil {
						warned = resp.GetNotes()
					}
					node = resp.GetNode()
					return resp, node.GetRetiring(), err
				},
				isRunning: func() (bool, error) {
					resp, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: name})
					return resp.GetNode().GetRetiring(), err
				},
			})
			if err != nil {
				return err
			}
			if r.flags.change.dryRun {
				return r.print(nodeView.newRowResult(node))
			}
			return removeNode(ctx, r, node, false, warned)
		},
	})
}

func (a *App) newPoolRetireCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "retire", args: []arg{poolArg}, short: "Move all replicas off a pool, and remove it",
		long: `Freeze a pool, move all its replicas to other pools, preferably of the same node, and remove it. Each replica is deleted
only when its replacement is in sync. If one has no other place, the command changes nothing. A pool from the node's
configuration file stays, frozen and empty, until you remove it there.

The command waits until the pool is empty. If you interrupt it, the cluster still moves the replicas: repeat the command
to remove the pool, or end the retirement with cairn pool thaw.`,
		example:  "cairn pool retire n1/old",
		features: withDryRun | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindPool, args[0])
			var pool *pb.Pool
			err := r.retire(ctx, retirement{
				ref: string(cairn.KindPool) + "/" + name,
				request: func(m *pb.Mutation) (retirementState, bool, error) {
					resp, err := r.FreezePool(ctx, &pb.FreezePoolRequest{Mutation: m, Pool: name, Retire: true})
					pool = resp.GetPool()
					return resp, pool.GetRetiring(), err
				},
				isRunning: func() (bool, error) {
					resp, err := r.GetPool(ctx, &pb.GetPoolRequest{Pool: name})
					return resp.GetPool().GetRetiring(), err
				},
			})
			if err != nil || r.flags.change.dryRun {
				return err
			}
			if !pool.GetAdded() {
				r.notef("%s is empty; remove it from the configuration file of its node, and restart that server", poolRef(pool))
				return nil
			}
			return removePool(ctx, r, name)
		},
	})
}

// retirement has the calls for one node or pool.
type retirement struct {
	ref string
	// request starts it, or in a dry run returns its state. A release that ignores the request's field
	// does not report the node or pool as retiring.
	request   func(*pb.Mutation) (state retirementState, isRetiring bool, err error)
	isRunning func() (bool, error)
}

type retirementState interface {
	GetShares() []string
	GetStaying() []string
	GetNotes() []string
}

// retire starts a retirement, and waits until no replica or client is left.
func (r *runner) retire(ctx context.Context, what retirement) error {
	state, isRetiring, err := what.request(&pb.Mutation{DryRun: true})
	switch {
	case err != nil:
		return err
	case !isRetiring:
		return fmt.Errorf("%s: the cluster runs an older version of Cairn that cannot retire it; upgrade it first: %w", what.ref, cairn.ErrUpgrade)
	}
	for _, note := range state.GetNotes() {
		r.notef("%s", note)
	}
	if r.printIfDryRun("move all replicas off %s, and remove it", what.ref) {
		for _, line := range append([]string{describeRemainder(what.ref, state.GetShares())}, state.GetStaying()...) {
			r.notef("%s", line)
		}
		return nil
	}
	if state, _, err = what.request(r.newMutationOptions()); err != nil {
		return err
	}
	if err := r.waitUntilEmpty(ctx, what, state); err != nil {
		return fmt.Errorf("%s: is still in use; repeat the command to finish: %w", what.ref, err)
	}
	return nil
}

func (r *runner) waitUntilEmpty(ctx context.Context, what retirement, state retirementState) error {
	for start, last := time.Now(), ""; len(state.GetShares())+len(state.GetStaying()) > 0; {
		line := describeRemainder(what.ref, state.GetShares())
		if waits := state.GetStaying(); len(waits) > 0 {
			line += "; " + waits[0]
		}
		if line != last {
			r.notef("%s", line)
			last = line
		}
		select {
		case <-time.After(min(max(time.Since(start)/10, minRetirementPoll), maxRetirementPoll)):
		case <-ctx.Done():
			return ctx.Err()
		}
		isRunning, err := what.isRunning()
		switch {
		case err != nil:
			return err
		case !isRunning:
			return preconditionf("its retirement was ended")
		}
		if state, _, err = what.request(&pb.Mutation{DryRun: true}); err != nil {
			return err
		}
	}
	return nil
}

func describeRemainder(ref string, shares []string) string {
	if len(shares) == 0 {
		return ref + " is empty"
	}
	return ref + " still holds " + formatShareCountAndNames(shares)
}
