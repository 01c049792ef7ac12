package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Announce tells the cluster that this node is there: its addresses, zone, labels, command version and pools. ID, name and
// cluster address are this node's own. It asks until it is answered or the context ends, and returns when the node is
// registered and its own state says so. cairn.ErrDenied means that the node is no member: it was removed.
func (n *Node) Announce(ctx context.Context, node cairn.Node, pools []cairn.Pool) error {
	node.ID, node.Name, node.Address, node.Incarnation = n.identity.Node, n.identity.Name, n.config.Advertise, n.identity.Incarnation()
	if node.CommandVersion == 0 {
		node.CommandVersion = fsm.CurrentVersion
	}
	meta := fsm.Meta{At: n.config.Now().UnixNano(), Actor: "node/" + string(node.ID)}
	registration := fsm.Encode(meta, &fsm.RegisterNode{Node: node})
	inventory := fsm.Encode(meta, &fsm.RegisterPools{Node: node.ID, Pools: pools})
	for {
		attempt, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
		index, err := n.announceOnce(attempt, registration, inventory)
		if err == nil {
			err = n.engine.WaitApplied(attempt, index)
		}
		cancel()
		if err == nil {
			n.life.registered.Store(true)
			n.life.announced.Store(true)
			n.confess(ctx, meta, node)
			return nil
		}
		switch {
		case errors.Is(err, cairn.ErrDenied):
			return n.removed() // its token was used once, and its row is gone
		case denied(err):
			return err
		}
		select {
		case <-time.After(n.config.Timing.Heartbeat):
		case <-ctx.Done():
			return fmt.Errorf("node %s: could not announce itself: %w", n.identity.Name, err)
		}
	}
}

// Announced reports whether the cluster has heard what this process says of the node and its pools.
func (n *Node) Announced() bool { return n.life.announced.Load() }

// confess tells the cluster, for its operators, that this node's disk went back in time. Nothing depends on it.
func (n *Node) confess(ctx context.Context, meta fsm.Meta, node cairn.Node) {
	forgot := n.engine.Forgot(ctx)
	if forgot == 0 {
		return
	}
	result, err := n.Apply(ctx, meta, &fsm.RegisterNode{Node: node, Forgot: forgot})
	if err = errors.Join(err, result.Err); err != nil {
		n.config.Logger.Warn("node: its data directory is older than before, but the event about it could not be written", "error", err)
	}
}

func (n *Node) announceOnce(ctx context.Context, registration, inventory []byte) (uint64, error) {
	if err := n.LogError(); err != nil { // an announcement would mark the node as up
		return 0, err
	}
	leader, err := n.findLeader(ctx)
	if err != nil {
		return 0, err
	}
	request := &peerv1.AnnounceRequest{RegisterNode: registration, RegisterPools: inventory, WallTime: n.config.Now().UnixNano()}
	if leader == n.identity.Node {
		return n.register(ctx, leader, request)
	}
	conn, err := n.peers.ready(ctx, leader)
	if err != nil {
		return 0, err
	}
	answer, err := peerv1.NewPeerServiceClient(conn).Announce(ctx, request)
	return answer.GetIndex(), fromStatus(err)
}

// findLeader returns the leader that this node follows, or whom the members that it can reach follow. A node that is new,
// or whose address has changed, is not told by Raft.
func (n *Node) findLeader(ctx context.Context) (cairn.NodeID, error) {
	if leader, _ := n.Leader(); leader != "" {
		return leader, nil
	}
	for hello := range n.greet(ctx, n.acquaintances()) {
		if hello.GetLeaderId() == "" {
			continue // one of the others may know
		}
		leader := cairn.NodeID(hello.GetLeaderId())
		n.peers.learn(leader, hello.GetLeaderAddress())
		return leader, nil
	}
	return "", n.noLeader()
}

// register carries out an announcement at the leader. Clocks are compared first, because what expires does so by them.
func (n *Node) register(ctx context.Context, sender cairn.NodeID, request *peerv1.AnnounceRequest) (uint64, error) {
	t := n.term.Load()
	if t == nil {
		return 0, n.notLeader()
	}
	if err := n.checkClock(request.GetWallTime()); err != nil {
		return 0, err
	}
	for _, data := range [][]byte{request.GetRegisterNode(), request.GetRegisterPools()} {
		if err := n.speaksFor(sender, data); err != nil {
			return 0, err
		}
	}
	// No verdict on this node may come between its registration and the end of its condemnation.
	select {
	case t.liveness <- struct{}{}:
	case <-ctx.Done():
		return 0, fmt.Errorf("node %s: is being judged: %w: %w", n.nameOf(sender), ctx.Err(), cairn.ErrUnavailable)
	}
	defer func() { <-t.liveness }()
	// failpoint: registering
	result, err := n.commit(ctx, request.GetRegisterNode())
	if err != nil {
		return 0, err
	}
	// failpoint: registered
	t.leases.Settle(sender, true, result.Index)
	t.leases.Heard(sender, 0)
	t.wakeMembers()
	if _, err := n.commit(ctx, request.GetRegisterPools()); err != nil {
		return 0, err
	}
	return result.Index, nil
}

// commit applies at this leader and makes one error of both kinds.
func (n *Node) commit(ctx context.Context, data []byte) (fsm.Result, error) {
	result, err := n.engine.Apply(ctx, data)
	if err == nil {
		err = result.Err
	}
	return result, err
}

func (n *Node) checkClock(theirs int64) error {
	skew := time.Duration(theirs - n.config.Now().UnixNano())
	if skew.Abs() <= maxSkew {
		return nil
	}
	direction := "ahead of"
	if skew < 0 {
		direction = "behind"
	}
	return fmt.Errorf("clock: is %s %s that of the leader %s; correct it, keep it synchronised with chrony or systemd-timesyncd, and try again: %w",
		skew.Abs().Round(time.Second), direction, n.identity.Name, cairn.ErrPrecondition)
}

// speaksFor refuses a command of a node that is about another one, or that nodes do not send.
func (n *Node) speaksFor(sender cairn.NodeID, data []byte) error {
	meta, command, err := fsm.Decode(data)
	if err != nil {
		return fmt.Errorf("command: %w: %w", err, cairn.ErrInvalid)
	}
	if _, purges := command.(*fsm.ExpireShare); purges { // one wrong clock must not empty the recycle bin
		if err := n.checkClock(meta.At); err != nil {
			return err
		}
	}
	return checkSender(sender, meta, command)
}

// checkSender is speaksFor of a command that is decoded.
func checkSender(sender cairn.NodeID, meta fsm.Meta, command fsm.Command) error {
	var about cairn.NodeID
	switch c := command.(type) {
	case *fsm.RegisterNode:
		about = c.Node.ID
	case *fsm.RegisterPools:
		about = c.Node
	case *fsm.ReportReplica:
		about = c.Node
	case *fsm.ReportReplicas:
		about = c.Node
	case *fsm.ReportLoops:
		about = c.Node
	case *fsm.GiveWay:
		about = c.Node
	case *fsm.MarkCorrupt:
		about = c.Node
	case *fsm.PutAside:
		about = c.Node
	case *fsm.StartBackup:
		about = c.Node
	case *fsm.StartAttempt:
		about = c.Node
	case *fsm.EndAttempt:
		about = c.Node
	case *fsm.AdvanceImport:
		about = c.Node
	case *fsm.ExpireLease:
		about = c.Node
	case *fsm.CutScheduled:
		about = c.Node
	case *fsm.ExpireSnapshot:
		about = c.Node
	case *fsm.CutGroupSnapshot:
		about = c.Node
	case *fsm.CommitGroupSnapshot:
		about = c.Node
	case *fsm.FailGroupSnapshot:
		about = c.Node
	case *fsm.CutScheduledGroup:
		about = c.Node
	case *fsm.ExpireGroupSnapshot:
		about = c.Node
	case *fsm.ExpireShare:
		about = c.Node
	case *fsm.ExpireTask:
		about = c.Node
	case *fsm.AdvanceMove:
		about = c.Node
	default:
		return fmt.Errorf("node %s: may not send %T: %w", sender, command, cairn.ErrDenied)
	}
	if about != sender || meta.Actor != "node/"+string(sender) {
		return fmt.Errorf("node %s: speaks for %q as %q: %w", sender, about, meta.Actor, cairn.ErrDenied)
	}
	return nil
}
