package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/guard"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// checkHelloSender rejects a machine that was replaced, and an outdated copy at a new address.
func (n *Node) checkHelloSender(ctx context.Context, from identity.Subject, request *peerv1.HelloRequest) error {
	id, process := cairn.NodeID(from.Name), request.GetProcess()
	err := n.rejectLostNodeCert(from)
	if row := n.View().Node(id); err == nil && id != n.identity.Node && request.GetLastIndex() > 0 && (row == nil || row.Address != process.GetAddress()) {
		isOutdated, readErr := n.hasSeenNewerLog(id, guard.Point{Index: request.GetLastIndex(), Term: request.GetLastTerm()})
		if readErr != nil {
			return readErr
		}
		if isOutdated {
			err = fmt.Errorf("node %s: has run on since this copy of it was taken, so its former machine has newer data; start that one or, if it is gone, create the file %s in this data directory: %w",
				n.nodeName(id), confirmMoveFile, cairn.ErrPrecondition)
		}
	}
	// A copy of this node stops when it sees the process ID in the response.
	if err != nil || id == n.identity.Node && process.GetId() != n.claim.processID && n.claim.accepted.isSet() {
		n.reportDuplicate(ctx, id, process.GetAddress())
	}
	return err
}

// hasSeenNewerLog reports whether the node has had a log that goes beyond last.
func (n *Node) hasSeenNewerLog(id cairn.NodeID, last guard.Point) (bool, error) {
	if t := n.term.Load(); t != nil {
		if report, _, _ := t.reports.latestReport(id); report.applied > last.Index {
			return true, nil
		}
	}
	return n.engine.HasSeenNewerLog(raftID(id), last)
}

// reportDuplicate records that a second machine claimed to be the node. Older releases send no
// address.
func (n *Node) reportDuplicate(ctx context.Context, id cairn.NodeID, address string) {
	row := n.View().Node(id)
	if address == "" || row == nil || row.Lost || row.DuplicateAddress == address {
		return
	}
	// The caller may stop meanwhile. Otherwise it needs the response before its timeout.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.config.Timing.Dial/4)
	defer cancel()
	meta := fsm.Meta{At: n.config.Now().UnixNano(), Actor: "node/" + string(n.identity.Node)}
	logger := n.config.Logger
	if _, err := n.Apply(ctx, meta, &fsm.ReportDuplicate{Reporter: n.identity.Node, Node: id, Address: address}); err != nil {
		logger = logger.With("event_error", err)
	}
	logger.Warn("node: a second machine claims to be it, and is rejected", "node", row.Name, "address", address)
}

// admitMachine decides whether a process may register as its node. If so, it returns with the
// liveness lock held, and no other machine holds the node's lease.
func (t *term) admitMachine(ctx context.Context, from identity.Subject, process *peerv1.Process) error {
	n, id := t.node, cairn.NodeID(from.Name)
	if process.GetIsMoving() {
		t.moving.Store(id, process)
		defer t.moving.CompareAndDelete(id, process)
	}
	if row := n.View().Node(id); row != nil && !row.Lost && from.Incarnation >= row.Incarnation {
		// The leader has checked its own address at startup.
		isLocal := process.GetId() == n.claim.processID && !process.GetIsMoving()
		if !isLocal && n.isOtherProcessAt(ctx, row.Address, id, process.GetId()) {
			return alreadyRunningError(row.Name, row.Address)
		}
		// A machine that has lost the first network looks dead there, so its address may be reused.
		if second := n.router.network.Load().Peers[id]; second.IsValid() && n.isOtherProcessAt(ctx, second.String(), id, process.GetId()) {
			return alreadyRunningError(row.Name, second.String())
		}
	}
	for start := n.config.Clock(); ; {
		select {
		case t.liveness <- struct{}{}:
		case <-ctx.Done():
			return fmt.Errorf("node %s: a change of its liveness is in progress: %w: %w", n.nodeName(id), ctx.Err(), cairn.ErrUnavailable)
		}
		isFree, err := t.fenceFormerMachine(from, process, n.config.Clock()-start)
		if isFree {
			return nil
		}
		<-t.liveness
		if err != nil {
			return err
		}
		select {
		case <-time.After(n.config.Timing.Heartbeat):
		case <-ctx.Done():
			return fmt.Errorf("node %s: its former machine may still hold the lease: %w", n.nodeName(id), cairn.ErrUnavailable)
		}
	}
}

// fenceFormerMachine reports whether the node's lease is free for the process, which has already
// waited for some time. It returns an error if further waiting cannot help.
func (t *term) fenceFormerMachine(from identity.Subject, process *peerv1.Process, waited time.Duration) (bool, error) {
	switch row := t.node.View().Node(cairn.NodeID(from.Name)); {
	case t.node.term.Load() != t:
		return false, t.node.notLeaderError() // Another leader may have granted a lease.
	case row == nil || row.Lost || from.Incarnation < row.Incarnation:
		return true, nil // The state machine decides.
	case process == nil || row.Address == process.GetAddress():
		return true, nil
	case !process.GetIsMoving() && from.Incarnation == row.Incarnation && row.Incarnation != 0:
		return true, nil // A rejoin or a restore has created this data directory.
	case from.Incarnation == row.Incarnation:
		return false, fmt.Errorf("node %s: belongs to the machine at %s, and this one is a copy; to replace that machine, stop it and let this one rejoin: %w",
			row.Name, row.Address, cairn.ErrPrecondition)
	case t.leases.FenceIfSilent(row.ID):
		return true, nil
	case waited-t.leases.SinceHeartbeat(row.ID) > 2*t.node.config.Timing.Heartbeat:
		return false, alreadyRunningError(row.Name, row.Address)
	}
	return false, nil
}

// withIncarnation returns an encoded registration with the incarnation of its sender's
// certificate, unless a member is too old to decode that.
func (n *Node) withIncarnation(registration []byte, incarnation int64) ([]byte, error) {
	meta, command, err := fsm.Decode(registration)
	c, ok := command.(*fsm.RegisterNode)
	if err != nil || !ok {
		return nil, fmt.Errorf("announcement: does not register a node: %w", cairn.ErrInvalid)
	}
	c.Node.Incarnation = incarnation
	if incarnation == 0 || len(n.View().OutdatedNodeNames(fsm.Version(c))) > 0 {
		return registration, nil
	}
	return fsm.Encode(meta, c), nil
}
