package cli

import (
	"context"
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// This file guides the upgrade of nodes that cannot restart themselves. Such a node may also be the
// one that serves the command, so only the calls of release 0.5.0 are certain to work.

func (r *rollingRestart) previewOldNodes(ctx context.Context, nodes []*pb.Node) error {
	for _, n := range nodes {
		r.printIfDryRun("ask you to restart %s by hand, because its release cannot restart itself", nodeView.ref(n))
		if err := r.showStopImpact(ctx, n); err != nil {
			return err
		}
	}
	r.printIfDryRun("then restart any other node whose program or configuration file has changed")
	return nil
}

func (r *rollingRestart) showStopImpact(ctx context.Context, n *pb.Node) error {
	return r.await(ctx, "the cluster does not respond; see: cairn status", func() (string, error) {
		resp, err := r.CheckNodeStop(ctx, &pb.CheckNodeStopRequest{Node: n.GetId()})
		r.printNotes("while "+nodeView.ref(n)+" restarts", resp.GetReasons())
		return "", err
	})
}

func (r *rollingRestart) awaitManualUpgrade(ctx context.Context, n *pb.Node) error {
	if err := r.showStopImpact(ctx, n); err != nil {
		return err
	}
	ref := nodeView.ref(n)
	err := r.await(ctx, ref+" does not run the new release; see its log", func() (string, error) {
		resp, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: n.GetId()})
		if err != nil || canRestartItself(resp.GetNode()) {
			return "", err
		}
		return ref + " cannot restart itself; install the new package there, and run there now: cairn server --check --config " + packagedConfig + " && systemctl restart cairn", nil
	})
	if err != nil {
		return err
	}
	r.notef("%s: is back with the new release", ref)
	// Without a record, a command that is repeated after the last upgrade restarts all nodes again.
	if err := r.setState(ctx, []*pb.Node{n}, restart.Done); !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	return nil
}
