package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Announce registers this node with the cluster: its addresses, zone, labels, command version and
// pools. The ID, name and cluster address always come from the node itself. Announce retries until
// the leader responds or ctx is done, and returns once the local state contains the registration.
// cairn.ErrDenied means that the node was removed from the cluster.
func (n *Node) Announce(ctx context.Context, node cairn.Node, pools []cairn.Pool) error {
	if !n.claim.checked.wait(ctx) {
		return n.unverifiedMoveError()
	}
	// The leader adds the incarnation, because only it knows whether all members can decode one.
	node.ID, node.Name, node.Address, node.Incarnation = n.identity.Node, n.identity.Name, n.config.Advertise, 0
	node.IsWitness = n.identity.IsWitness
	if node.CommandVersion == 0 {
		node.CommandVersion = fsm.CurrentVersion
	}
	meta := fsm.Meta{At: n.config.Now().UnixNano(), Actor: "node/" + string(node.ID)}
	inventory := fsm.Encode(meta, &fsm.RegisterPools{Node: node.ID, Pools: pools})
	for {
		attempt, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
		index, err := n.tryRegisterWithLeader(attempt, fsm.Encode(meta, &fsm.RegisterNode{Node: node}), inventory)
		if err == nil {
			n.finishMove()
			err = n.engine.WaitApplied(attempt, index)
		}
		cancel()
		if err == nil {
			n.life.registered.Store(true)
			n.life.announced.Store(true)
			n.engine.ReportPosition() // Every earlier copy of this node is now outdated.
			node.Incarnation = n.identity.Incarnation()
			n.recordDiskRollbackEvent(ctx, meta, node)
			return nil
		}
		switch {
		case errors.Is(err, cairn.ErrDenied) && node.Incarnation != n.identity.Incarnation():
			node.Incarnation = n.identity.Incarnation() // A leader of an older release does not add it.
			continue
		case errors.Is(err, cairn.ErrDenied):
			// A denial means that the node was removed: its join token is consumed and its node
			// record is deleted.
			return n.removedError()
		case isClockRejection(err):
			err = fmt.Errorf("%s: %w", strings.TrimSuffix(err.Error(), ": "+cairn.ErrPrecondition.Error()), cairn.ErrUnavailable)
		case isPermanentError(err):
			n.discardConfirmation()
			return err
		}
		select {
		case <-time.After(n.config.Timing.Heartbeat):
		case <-ctx.Done():
			return fmt.Errorf("node %s: could not announce itself: %w", n.identity.Name, err)
		}
	}
}

// Announced reports whether this process has registered the node and its pools with the cluster.
func (n *Node) Announced() bool { return n.life.announced.Load() }

// recordDiskRollbackEvent records an event for operators if this node's disk was rolled back to an
// older image. The event is purely informational.
func (n *Node) recordDiskRollbackEvent(ctx context.Context, meta fsm.Meta, node cairn.Node) {
	forgot := n.engine.LostEntries(ctx)
	if forgot == 0 {
		return
	}
	result, err := n.Apply(ctx, meta, &fsm.RegisterNode{Node: node, Forgot: forgot})
	if err = errors.Join(err, result.Err); err != nil {
		n.config.Logger.Warn("node: cannot record the event that its data directory was rolled back", "error", err)
	}
}

func (n *Node) tryRegisterWithLeader(ctx context.Context, registration, inventory []byte) (uint64, error) {
	// Do not announce while the Raft log is unwritable, because announcing marks the node as up.
	if err := n.LogError(); err != nil {
		return 0, err
	}
	leader, err := n.findLeader(ctx)
	if err != nil {
		return 0, err
	}
	request := &peerv1.AnnounceRequest{RegisterNode: registration, RegisterPools: inventory, WallTime: n.config.Now().UnixNano(), Process: n.describeProcess()}
	if leader == n.identity.Node {
		return n.handleNodeRegistration(ctx, n.subject(), request)
	}
	conn, err := n.peers.readyConn(ctx, leader)
	if err != nil {
		return 0, err
	}
	response, err := peerv1.NewPeerServiceClient(conn).Announce(ctx, request)
	return response.GetIndex(), errorFromStatus(err)
}

// findLeader returns the leader that this node follows or, failing that, the leader reported by a
// reachable member. Raft does not contact a node that is new or whose address has changed.
func (n *Node) findLeader(ctx context.Context) (cairn.NodeID, error) {
	if leader, _ := n.Leader(); leader != "" {
		return leader, nil
	}
	for hello := range n.broadcastHello(ctx, n.knownAddresses()) {
		if hello.GetLeaderId() == "" {
			continue // Another member may know the leader.
		}
		leader := cairn.NodeID(hello.GetLeaderId())
		n.peers.addAddressHint(leader, hello.GetLeaderAddress())
		return leader, nil
	}
	return "", n.noLeaderError()
}

// handleNodeRegistration registers a node on the leader. It does not compare clocks: leases do not
// depend on them, the wrong one may be the leader's, and a pool's fault must always be recorded.
func (n *Node) handleNodeRegistration(ctx context.Context, from identity.Subject, request *peerv1.AnnounceRequest) (uint64, error) {
	t, sender := n.term.Load(), cairn.NodeID(from.Name)
	if t == nil {
		return 0, n.notLeaderError()
	}
	for _, data := range [][]byte{request.GetRegisterNode(), request.GetRegisterPools()} {
		if _, _, err := n.authorizeCommand(sender, data); err != nil {
			return 0, err
		}
	}
	registration, err := n.withIncarnation(request.GetRegisterNode(), from.Incarnation)
	if err != nil {
		return 0, err
	}
	if from.Kind == identity.SubjectWitness {
		release, err := t.prepareForWitness(ctx, sender)
		if err != nil {
			return 0, err
		}
		defer release()
	}
	// Hold the liveness lock until the node is both registered and eligible for leases again.
	// Otherwise it could be marked down between those two steps.
	if err := t.admitMachine(ctx, from, request.GetProcess()); err != nil {
		if errors.Is(err, cairn.ErrPrecondition) {
			n.reportDuplicate(ctx, sender, request.GetProcess().GetAddress())
		}
		return 0, err
	}
	defer func() { <-t.liveness }()
	// failpoint: registering
	result, err := n.commitCommand(ctx, registration)
	if err != nil {
		return 0, err
	}
	// failpoint: registered
	t.leases.RecordCommit(sender, true, result.Index)
	t.leases.RecordHeartbeat(sender, 0)
	t.wakeMembershipLoop()
	if _, err := n.commitCommand(ctx, request.GetRegisterPools()); err != nil {
		return 0, err
	}
	return result.Index, nil
}

// commitCommand applies a command on this leader and returns the state machine's rejection as an
// error.
func (n *Node) commitCommand(ctx context.Context, data []byte) (fsm.Result, error) {
	result, err := n.engine.Apply(ctx, data)
	if err == nil {
		err = result.Err
	}
	return result, err
}

// authorizeCommand decodes a command. It rejects one that concerns a node other than its sender, or
// that nodes are not allowed to send.
func (n *Node) authorizeCommand(sender cairn.NodeID, data []byte) (fsm.Meta, fsm.Command, error) {
	meta, command, err := fsm.Decode(data)
	if err != nil {
		return meta, nil, fmt.Errorf("command: %w: %w", err, cairn.ErrInvalid)
	}
	if n.View().IsWitness(sender) && !isWitnessCommand(command) {
		return meta, nil, fmt.Errorf("node %s: is a witness, and may not send %T: %w", sender, command, cairn.ErrDenied)
	}
	// Check the sender's clock, so that a single node with a wrong clock cannot purge shares from
	// the recycle bin.
	if _, purges := command.(*fsm.ExpireShare); purges {
		if err := n.checkClockSkew(meta.At); err != nil {
			return meta, nil, err
		}
	}
	return meta, command, checkNodeMaySendCommand(sender, meta, command)
}

// checkNodeMaySendCommand authorizes a command from a node. The command must be of a type that
// nodes may send, and must concern the sender. Its metadata must name the sender as the issuer.
func checkNodeMaySendCommand(sender cairn.NodeID, meta fsm.Meta, command fsm.Command) error {
	var subject cairn.NodeID
	switch c := command.(type) {
	case *fsm.RegisterNode:
		subject = c.Node.ID
	case *fsm.ReportDuplicate:
		subject = c.Reporter
	case *fsm.ReportSecondInterfaces:
		subject = c.Node
	case *fsm.ReportStopping:
		subject = c.Node
	case *fsm.HandOverShare:
		subject = c.Node
	case *fsm.RegisterPools:
		subject = c.Node
	case *fsm.ReportPoolSearch:
		subject, _ = c.Pool.Split()
	case *fsm.RemovePool:
		subject, _ = c.Pool.Split()
	case *fsm.ReportReplica:
		subject = c.Node
	case *fsm.ReportReplicas:
		subject = c.Node
	case *fsm.ReportLocked:
		subject = c.Node
	case *fsm.ReportLoops:
		subject = c.Node
	case *fsm.DeclareServerSupport:
		subject = c.Node
	case *fsm.ReportShareServer:
		subject = c.Node
	case *fsm.ExpireShareServer:
		subject = c.Node
	case *fsm.AdvanceShareServerMove:
		subject = c.Node
	case *fsm.GiveWay:
		subject = c.Node
	case *fsm.ClaimMirrors:
		subject = c.Node
	case *fsm.ChangeMirrors:
		subject = c.Node
	case *fsm.SetRegistrations:
		subject = c.Node
	case *fsm.AdvanceEncryption:
		subject = c.Node
	case *fsm.StartScrub:
		subject = c.Node
	case *fsm.ReportScrub:
		subject = c.Node
	case *fsm.AdvanceConversion:
		subject = c.Node
	case *fsm.ReportChecksums:
		subject = c.Node
	case *fsm.ReportComparison:
		subject = c.Node
	case *fsm.FinishVerification:
		subject = c.Node
	case *fsm.MarkCorrupt:
		subject = c.Node
	case *fsm.PutAside:
		subject = c.Node
	case *fsm.StartBackup:
		subject = c.Node
	case *fsm.UpdateRepository:
		subject = c.Node
	case *fsm.ClaimTask:
		subject = c.Node
	case *fsm.ReleaseTask:
		subject = c.Node
	case *fsm.StartAttempt:
		subject = c.Node
	case *fsm.EndAttempt:
		subject = c.Node
	case *fsm.AdvanceImport:
		subject = c.Node
	case *fsm.ExpireLease:
		subject = c.Node
	case *fsm.CutScheduled:
		subject = c.Node
	case *fsm.ExpireSnapshot:
		subject = c.Node
	case *fsm.CutGroupSnapshot:
		subject = c.Node
	case *fsm.CommitGroupSnapshot:
		subject = c.Node
	case *fsm.FailGroupSnapshot:
		subject = c.Node
	case *fsm.CutScheduledGroup:
		subject = c.Node
	case *fsm.ExpireGroupSnapshot:
		subject = c.Node
	case *fsm.ExpireShare:
		subject = c.Node
	case *fsm.ExpireTask:
		subject = c.Node
	case *fsm.AdvanceMove:
		subject = c.Node
	case *fsm.AllowAccess:
		if c.IsTakeover { // An NVMe target requests it at the first write of an incoming host.
			subject = sender
		}
	default:
		return fmt.Errorf("node %s: may not send %T: %w", sender, command, cairn.ErrDenied)
	}
	if subject != sender || meta.Actor != "node/"+string(sender) {
		return fmt.Errorf("node %s: may not send a command about node %q as actor %q: %w", sender, subject, meta.Actor, cairn.ErrDenied)
	}
	return nil
}
