package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	restartPoll = 500 * time.Millisecond
	// restartCheckTimeout limits a call in which a node runs its installed program.
	restartCheckTimeout = 90 * time.Second
)

func (a *App) newClusterRestartCmd() *cobra.Command {
	var limit time.Duration
	cmd := a.newCommand(commandSpec{
		use: "restart", short: "Restart or upgrade all nodes, one at a time",
		long: `Restart the servers of all nodes, one at a time and the leader last. To upgrade, first install the new package on each.

Each node first checks that its installed program would start. The command waits until all replicas are in sync, lets a
node hand its shares over and restart, and waits until it is back. It stops at the first problem. Repeat it to continue:
a node is restarted again only if its program or its configuration file has changed since.

Clients of a share that is handed over wait for about a second. The command lists the clients that wait longer, as for a
share with one replica, and asks for confirmation; without a terminal, pass --yes. --dry-run only checks and lists.

A node with release 0.5.0 or earlier cannot restart itself. The command tells you when to restart it, and waits.`,
		example: `
cairn cluster restart --dry-run
cairn cluster restart`,
		features: withDryRun | withConfirm | noDeadline,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if limit < time.Second {
				return usagef("--node-timeout %s: must be at least 1s", limit)
			}
			err := (&rollingRestart{runner: r, limit: limit, accepted: make(map[string][]string)}).run(ctx)
			if err != nil && ctx.Err() != nil {
				return fmt.Errorf("cluster restart: %w; repeat the command to continue", ctx.Err())
			}
			return err
		},
	})
	cmd.Flags().Var(newDurationValue(&limit, 10*time.Minute), "node-timeout", "how long to wait for a node to return, and for replicas to catch up")
	return cmd
}

// rollingRestart is one run of cairn cluster restart. The DESIGN.md of package restart explains it.
type rollingRestart struct {
	*runner
	limit    time.Duration
	accepted map[string][]string // the interruptions that the user has seen, by node
}

func (r *rollingRestart) run(ctx context.Context) error {
	if err := r.awaitRedundancy(ctx); err != nil {
		return err
	}
	nodes, err := r.listNodes(ctx)
	if err != nil {
		return err
	}
	old := slices.DeleteFunc(slices.Clone(nodes), canRestartItself)
	if len(old) > 0 && r.flags.change.dryRun {
		return r.previewOldNodes(ctx, old)
	}
	if err := r.forEachNode(ctx, old, r.awaitManualUpgrade); err != nil {
		return err
	}
	due, err := r.plan(ctx, nodes, len(old) > 0)
	if err != nil || r.flags.change.dryRun {
		return err
	}
	if err := r.setState(ctx, due, restart.Due); err != nil {
		return err
	}
	if err := r.forEachNode(ctx, due, r.restartNode); err != nil {
		return err
	}
	if err := r.setState(ctx, nodes, restart.None); err != nil {
		return err
	}
	if len(due)+len(old) == 0 {
		_, err = fmt.Fprintln(r.Stdout, "no node was restarted, because an interrupted restart was already complete; repeat the command to restart all")
		return err
	}
	if len(nodes) > 1 {
		r.notef("to spread the shares and volumes over the nodes again, run: %s", r.suggestCommand("cairn rebalance --roles"))
	}
	_, err = fmt.Fprintln(r.Stdout, "all nodes are restarted, and their replicas are in sync")
	return err
}

func canRestartItself(n *pb.Node) bool { return n.GetCommandVersion() >= handover.RestartVersion }

// listNodes returns the nodes by name, but the leader last, so that the leadership moves only once.
func (r *rollingRestart) listNodes(ctx context.Context) (nodes []*pb.Node, _ error) {
	err := r.await(ctx, "the nodes cannot be listed; see: cairn status", func() (string, error) {
		resp, err := r.ListNodes(ctx, &pb.ListNodesRequest{})
		nodes = resp.GetNodes()
		return "", err
	})
	if i := slices.IndexFunc(nodes, func(n *pb.Node) bool { return n.GetRaftRole() == "leader" }); i >= 0 {
		nodes = slices.Concat(nodes[:i], nodes[i+1:], nodes[i:i+1])
	}
	return nodes, err
}

// forEachNode restarts the nodes with the given function, and waits for redundancy after each.
func (r *rollingRestart) forEachNode(ctx context.Context, nodes []*pb.Node, restartOne func(context.Context, *pb.Node) error) error {
	pending := make(map[string]bool)
	for _, n := range nodes {
		pending[n.GetId()] = true
	}
	for len(pending) > 0 {
		current, err := r.listNodes(ctx) // The leader may have changed.
		if err != nil {
			return err
		}
		i := slices.IndexFunc(current, func(n *pb.Node) bool { return pending[n.GetId()] })
		if i < 0 { // The others were removed.
			return nil
		}
		if err := restartOne(ctx, current[i]); err != nil {
			return err
		}
		if err := r.awaitRedundancy(ctx); err != nil {
			return err
		}
		delete(pending, current[i].GetId())
	}
	return nil
}

// plan returns the nodes that need a restart, after each has passed its check and the user has
// accepted the interruptions.
func (r *rollingRestart) plan(ctx context.Context, nodes []*pb.Node, isContinued bool) (due []*pb.Node, _ error) {
	servers := make([]*pb.GetNodeRestartResponse, len(nodes))
	for i, n := range nodes {
		var err error
		if servers[i], err = r.awaitServer(ctx, n, "", false); err != nil {
			return nil, err
		}
		isContinued = isContinued || servers[i].GetState() == restart.Done
	}
	hasInterruptions, versions := false, make(map[string]bool)
	for i, n := range nodes {
		if isContinued && servers[i].GetState() != restart.Due && !servers[i].GetOutdated() {
			r.notef("%s: is already restarted, and runs %s", nodeView.ref(n), formatVersion(servers[i].GetVersion()))
			versions[formatVersion(servers[i].GetVersion())] = true
			continue
		}
		server, err := r.awaitServer(ctx, n, "", true)
		if err != nil {
			return nil, err
		}
		if !r.printIfDryRun("restart %s: %s", nodeView.ref(n), describeVersions(server)) {
			r.notef("%s: %s", nodeView.ref(n), describeVersions(server))
		}
		hasInterruptions = r.showInterruptions(n, server) || hasInterruptions
		due, versions[server.GetInstalledVersion()] = append(due, n), true
	}
	if len(versions) > 1 {
		r.notef("warning: the nodes have different versions installed")
	}
	if hasInterruptions {
		return due, r.confirm(ctx, true, "the restarts will cause the interruptions above")
	}
	return due, nil
}

func formatVersion(version string) string { return cmp.Or(version, "unknown") }

func describeVersions(server *pb.GetNodeRestartResponse) string {
	return fmt.Sprintf("runs %s, and has %s installed", formatVersion(server.GetVersion()), server.GetInstalledVersion())
}

// showInterruptions prints those that the user has not seen, and reports whether there were any.
func (r *rollingRestart) showInterruptions(n *pb.Node, server *pb.GetNodeRestartResponse) bool {
	unseen := r.printNewNotes("while "+nodeView.ref(n)+" restarts", server.GetInterruptions(), r.accepted[n.GetId()])
	r.accepted[n.GetId()] = append(r.accepted[n.GetId()], unseen...)
	return len(unseen) > 0
}

func (r *rollingRestart) setState(ctx context.Context, nodes []*pb.Node, state string) error {
	for _, n := range nodes {
		err := r.await(ctx, describeSilence(n), func() (string, error) {
			_, err := r.SetNodeRestart(ctx, &pb.SetNodeRestartRequest{Node: n.GetId(), State: state})
			return "", err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *rollingRestart) restartNode(ctx context.Context, n *pb.Node) error {
	ref := nodeView.ref(n)
	server, err := r.awaitServer(ctx, n, "", true)
	if err != nil {
		return err
	}
	if server.GetState() != restart.Due && !server.GetOutdated() { // Something else has restarted it.
		return nil
	}
	// Earlier restarts have moved shares to this node.
	if r.showInterruptions(n, server) {
		if err := r.confirm(ctx, true, "the restart of %s will cause the interruptions above", ref); err != nil {
			return err
		}
	}
	err = r.await(ctx, ref+" was not restarted; see: cairn status", func() (string, error) {
		ctx, cancel := context.WithTimeout(ctx, restartCheckTimeout)
		defer cancel()
		_, err := r.RestartNode(ctx, &pb.RestartNodeRequest{Node: n.GetId(), RunId: server.GetRunId(), AllowInterruptions: len(server.GetInterruptions()) > 0})
		if errors.Is(err, cairn.ErrBusy) {
			return err.Error(), nil
		}
		return "", err
	})
	if err != nil {
		return err
	}
	r.notef("%s: is restarting", ref)
	if server, err = r.awaitServer(ctx, n, server.GetRunId(), false); err != nil {
		return err
	}
	if server.GetOutdated() {
		return preconditionf("%s: its program or configuration file has changed during its restart; repeat the command", ref)
	}
	r.notef("%s: is back, and runs %s", ref, formatVersion(server.GetVersion()))
	return nil
}

// awaitServer returns the node's server once it is ready, and no longer the given run.
func (r *rollingRestart) awaitServer(ctx context.Context, n *pb.Node, endingRun string, checks bool) (server *pb.GetNodeRestartResponse, _ error) {
	err := r.await(ctx, describeSilence(n), func() (_ string, err error) {
		timeout := responseTimeout
		if checks {
			timeout = restartCheckTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		server, err = r.GetNodeRestart(ctx, &pb.GetNodeRestartRequest{Node: n.GetId(), Check: checks})
		if err == nil && (!server.GetReady() || server.GetRunId() == endingRun) {
			err = fmt.Errorf("its server is stopping or starting: %w", cairn.ErrUnavailable)
		}
		return "", err
	})
	return server, err
}

func describeSilence(n *pb.Node) string {
	return fmt.Sprintf("%s is not back; read its log there (journalctl -u %s), and start its server", nodeView.ref(n), serviceOf(n))
}

func serviceOf(n *pb.Node) string {
	if n.GetWitness() {
		return "cairn-witness"
	}
	return "cairn"
}

// awaitRedundancy waits until the quorum and all replicas are complete. It uses the health, which
// every release reports.
func (r *rollingRestart) awaitRedundancy(ctx context.Context) error {
	return r.await(ctx, "the cluster cannot spare a node; see: cairn status", func() (string, error) {
		conditions, err := listAllPages(func(token string) ([]*pb.Condition, string, error) {
			resp, err := r.GetHealth(ctx, &pb.GetHealthRequest{Project: "*", PageSize: healthPageSize, PageToken: token})
			return resp.GetConditions(), resp.GetNextPageToken(), err
		})
		for _, c := range conditions {
			if handover.DelaysRestart(cairn.Reason(c.GetReason()), cairn.Health(c.GetHealth())) {
				return c.GetResource() + ": " + c.GetMessage(), nil
			}
		}
		return "", err
	})
}

// await polls until it gets neither an obstacle, which it prints, nor an error that a restart
// explains. failure says what is wrong if that takes too long. A dry run does not wait.
func (r *rollingRestart) await(ctx context.Context, failure string, poll func() (obstacle string, _ error)) error {
	for deadline, shown := time.Now().Add(r.limit), ""; ; {
		obstacle, err := poll()
		isTransient := slices.ContainsFunc([]error{cairn.ErrUnavailable, cairn.ErrTimeout, cairn.ErrUnknownOutcome, context.DeadlineExceeded, context.Canceled},
			func(target error) bool { return errors.Is(err, target) })
		switch {
		case err == nil && obstacle == "", err != nil && (!isTransient || r.flags.change.dryRun):
			return err
		case err != nil:
			obstacle = err.Error()
		case r.printIfDryRun("first wait: %s", obstacle):
			return nil
		case obstacle != shown:
			r.notef("waiting: %s", obstacle)
			shown = obstacle
		}
		if time.Now().After(deadline) {
			return &messageError{fmt.Sprintf("cluster restart: stopped after %s (%s): %s; then repeat the command to continue", r.limit, obstacle, failure), cairn.ErrTimeout}
		}
		select {
		case <-time.After(restartPoll):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
