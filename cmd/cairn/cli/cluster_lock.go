package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var nodeLockView = view[*pb.NodeLock]{
	columns: []Column[*pb.NodeLock]{
		{Header: "NODE", Cell: func(_ formatter, n *pb.NodeLock) string { return n.GetNode() }},
		{Header: "STATE", Cell: func(_ formatter, n *pb.NodeLock) string { return strings.ReplaceAll(n.GetState(), "_", " ") }},
		{Header: "UNLOCK", Cell: func(_ formatter, n *pb.NodeLock) string { return cmp.Or(n.GetProblem(), "works") }},
	},
}

func (a *App) newClusterLockCmd() *cobra.Command {
	var file, nodeConfig string
	cmd := a.newCommand(commandSpec{
		use: "lock", short: "Encrypt the keys on the disks of all nodes", features: withOutput | withDryRun | withWait,
		long: `Encrypt the keys in the data directories of all nodes, so that a stolen machine does not have them. Each node, and the
witness, needs an unlock_command in its configuration, which it runs at each start. All nodes must be up. They keep serving.

The command checks each node's unlock_command, shows a new recovery passphrase, and asks you to enter it. That passphrase
starts a node whose command fails. A lock cannot be undone. If the command is interrupted, repeat it.

` + nodeRootHelp,
		example: "cairn cluster lock\ncairn cluster lock --passphrase-file recovery.txt",
		run:     func(ctx context.Context, r *runner, _ []string) error { return lockCluster(ctx, r, file, nodeConfig) },
	})
	cmd.Flags().StringVar(&file, "passphrase-file", "", "`FILE` with your own recovery passphrase (default: generate one)")
	addNodeConfigFlag(cmd, &nodeConfig)
	return cmd
}

func lockCluster(ctx context.Context, r *runner, file, nodeConfig string) error {
	lock, err := r.checkNodeLocks(ctx)
	if err != nil {
		return err
	}
	if lock.GetLocked() {
		// The caller would rely on the file.
		if file != "" {
			if err := r.checkRecoveryPassphrase(ctx, lock, file); err != nil {
				return fmt.Errorf("the cluster is locked already: %w", err)
			}
		}
		r.notef("the cluster is locked already, and keeps its recovery passphrase")
		return r.finishLock(ctx, lock)
	}
	if err := firstUnlockProblem(lock); err != nil {
		return fmt.Errorf("cluster: cannot be locked: %w", err)
	}
	if r.printIfDryRun("lock the cluster") {
		return r.printLock(lock)
	}
	key, err := r.newRecoveryKey(ctx, file)
	if err != nil {
		return err
	}
	call, cancel := context.WithTimeout(ctx, waitTimeout) // Unlock commands can be slow.
	defer cancel()
	err = r.callAsNodeRootIfNeeded(call, nodeConfig, func(r *runner) error {
		_, err := r.LockCluster(call, &pb.LockClusterRequest{Mutation: r.newMutationOptions(), RecoveryKey: key})
		return err
	})
	if err != nil {
		return fmt.Errorf("%w; keep the passphrase unless cairn cluster lock-status shows that the cluster is not locked", err)
	}
	return r.finishLock(ctx, lock)
}

func (r *runner) checkNodeLocks(ctx context.Context) (*pb.GetClusterLockResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return r.GetClusterLock(ctx, &pb.GetClusterLockRequest{Check: true})
}

// finishLock waits for the nodes. checked has the results of their commands.
func (r *runner) finishLock(ctx context.Context, checked *pb.GetClusterLockResponse) error {
	lock, err := r.waitForNodeLocks(ctx)
	if err != nil {
		return err
	}
	for _, node := range lock.GetNodes() {
		for _, before := range checked.GetNodes() {
			if before.GetNode() == node.GetNode() {
				node.Problem, node.Unprotected = cmp.Or(node.GetProblem(), before.GetProblem()), before.GetUnprotected()
			}
		}
	}
	if err := r.printLock(lock); err != nil {
		return err
	}
	if !checked.GetLocked() {
		r.notef("free blocks of the disks can still have the old keys; to retire the key of the CA, run: cairn cluster ca replace")
	}
	return firstUnlockProblem(lock)
}

// waitForNodeLocks returns when each node has the current recovery key, or a problem.
func (r *runner) waitForNodeLocks(ctx context.Context) (*pb.GetClusterLockResponse, error) {
	timeout := time.After(cmp.Or(r.flags.timeout, waitTimeout))
	for {
		lock, err := r.GetClusterLock(ctx, &pb.GetClusterLockRequest{})
		at := slices.IndexFunc(lock.GetNodes(), func(n *pb.NodeLock) bool { return n.GetState() != "locked" && n.GetProblem() == "" })
		if err != nil || at < 0 || !r.shouldWait() {
			return lock, err
		}
		select {
		case <-time.After(200 * time.Millisecond):
			continue
		case <-timeout:
		case <-ctx.Done():
		}
		return nil, &messageError{fmt.Sprintf("node %s: has not finished yet, and keeps trying; see: cairn cluster lock-status", lock.GetNodes()[at].GetNode()), cairn.ErrTimeout}
	}
}

func firstUnlockProblem(lock *pb.GetClusterLockResponse) error {
	for _, node := range lock.GetNodes() {
		if node.GetProblem() != "" {
			return preconditionf("node %s: %s", node.GetNode(), node.GetProblem())
		}
	}
	return nil
}

func (r *runner) printLock(lock *pb.GetClusterLockResponse) error {
	lock.RecoveryKey = nil // It would only invite guesses at the passphrase.
	res := newMessageResult(string(cairn.KindCluster), "", lock)
	res.text = func(out *bytes.Buffer, p printer) {
		switch {
		case !lock.GetLocked():
			out.WriteString("the cluster is not locked\n\n")
		case slices.ContainsFunc(lock.GetNodes(), func(n *pb.NodeLock) bool { return n.GetState() == "not_locked" }):
			out.WriteString("the cluster is being locked\n\n")
		default:
			out.WriteString("the cluster is locked\n\n")
		}
		nodeLockView.writeTable(out, p, lock.GetNodes())
	}
	if err := r.print(res); err != nil {
		return err
	}
	for _, node := range lock.GetNodes() {
		for _, secret := range node.GetUnprotected() {
			r.notef("warning: node %s: the lock does not cover %s", node.GetNode(), sanitizeLine(secret))
		}
	}
	return nil
}

func (a *App) newClusterLockStatusCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "lock-status", short: "Show which nodes are locked, and test their unlock commands", features: withOutput | noDeadline,
		long: `Show which nodes are locked, and run the unlock_command of each. Warnings name the secrets on their disks that the lock does
not cover. If the cluster is locked, the command fails unless every node could start unattended.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			lock, err := r.checkNodeLocks(ctx)
			if err != nil {
				return err
			}
			if err := r.printLock(lock); err != nil || !lock.GetLocked() {
				return err
			}
			return firstUnlockProblem(lock)
		},
	})
}

func (a *App) newNodeRebindCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "rebind", args: []arg{nodeArg}, short: "Make a node's new unlock command open its data directory", features: withOutput | withDryRun | noDeadline,
		long: `Make the present output of a locked node's unlock_command open its data directory, in place of the former one. Run this
after you have edited the command, or given it a new secret. The node must be up, but its former command need not work.`,
		run: func(ctx context.Context, r *runner, args []string) error {
			ctx, cancel := context.WithTimeout(ctx, waitTimeout)
			defer cancel()
			name := trimKindPrefix(cairn.KindNode, args[0])
			resp, err := r.RebindNode(ctx, &pb.RebindNodeRequest{Mutation: r.newMutationOptions(), Node: name})
			if err != nil {
				return err
			}
			ref := string(cairn.KindNode) + "/" + name
			r.printIfDryRun("rebind %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("rebound"), resp))
		},
	})
}
