package cli

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const nodeRootHelp = "While any snapshot is locked, only root on a node can run this command."

func addNodeConfigFlag(cmd *cobra.Command, path *string) {
	cmd.Flags().StringVar(path, "node-config", "", "configuration `FILE` of this machine's server, to act as root on it (default /etc/cairn/cairn.toml)")
}

// callAsNodeRootIfNeeded repeats a call with the certificate of this machine's node, if the cluster
// accepts it only from root on a node.
func (r *runner) callAsNodeRootIfNeeded(ctx context.Context, nodeConfig string, call func(*runner) error) error {
	rejection := call(r)
	if cause, _ := cairn.CauseOf(rejection); cause != cairn.CauseNeedsNodeRoot || nodeConfig == "" && isMissing(r.machine.configPath) {
		return rejection
	}
	root, err := r.connectAsNodeRoot(ctx, cmp.Or(nodeConfig, r.machine.configPath))
	if err != nil {
		return &messageError{"the cluster has locked snapshots, so this needs root on a node: " + err.Error(), cairn.ErrPrecondition}
	}
	defer root.close()
	return call(root)
}

func (r *runner) connectAsNodeRoot(ctx context.Context, path string) (*runner, error) {
	config, err := node.LoadConfig(path)
	if err != nil {
		return nil, err
	}
	if config, err = r.unlockDataDir(ctx, config); err != nil {
		return nil, err
	}
	name, local, err := node.LocalRootConfig(config)
	if err != nil {
		return nil, err
	}
	root, err := r.connectWith(local, r.flags)
	if err != nil {
		return nil, err
	}
	wanted, wantedErr := r.GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
	own, err := root.GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
	if err = cmp.Or(wantedErr, err); err == nil && own.GetId() != wanted.GetId() {
		err = preconditionf("node %s of this machine belongs to another cluster", name)
	}
	if err != nil {
		return nil, commandOrCloseError(err, root.close())
	}
	return root, nil
}
