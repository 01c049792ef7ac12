package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
)

// stepdownBackoff spaces out a node's stepdowns, in case the other nodes are no fitter after all.
// It outlives the node's terms.
type stepdownBackoff struct {
	mu    sync.Mutex
	count int
	last  time.Duration
}

// maxStepdownDoublings limits the backoff to 255 units.
const maxStepdownDoublings = 8

// isDue reports whether the node may step down. The second stepdown needs no pause, and the
// following ones need 1, 3, 7, ... units.
func (b *stepdownBackoff) isDue(now, unit time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.count == 0 || now-b.last >= unit<<(b.count-1)-unit
}

// record counts a stepdown. The count restarts after twice the longest pause.
func (b *stepdownBackoff) record(now, unit time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now-b.last > 2*unit<<maxStepdownDoublings {
		b.count = 0
	}
	b.count, b.last = min(b.count, maxStepdownDoublings)+1, now
}

func (t *term) stepdownUnit() time.Duration { return 4 * t.node.config.Timing.Lease.TTL }

func (t *term) mayStepDown() bool {
	return t.node.stepdowns.isDue(t.node.config.Clock(), t.stepdownUnit())
}

// silence returns the time since a node's last heartbeat, even one that renewed no lease, or since
// the start of the term.
func (t *term) silence(id cairn.NodeID) time.Duration {
	if _, age, ok := t.reports.latestReport(id); ok {
		return age
	}
	return t.node.config.Clock() - t.startedAt
}

// unheardMajority returns the voters that acknowledge Raft's messages but whose heartbeats have not
// arrived for the given time, provided that they form a majority. The fault is then the leader's,
// and they can elect another. This needs no probes, so it also works with older releases.
func (t *term) unheardMajority(silence time.Duration) []cairn.NodeID {
	voters := t.node.voterIDs()
	unheard := slices.DeleteFunc(slices.Clone(voters), func(id cairn.NodeID) bool {
		_, isMoving := t.moving.Load(id)
		return isMoving || t.silence(id) < silence || !t.node.engine.HasAcknowledged(raftID(id), t.node.config.Timing.Lease.TTL/2)
	})
	if len(unheard) <= len(voters)/2 {
		return nil
	}
	return unheard
}

// mayBeOwnFault reports whether a node's silence may be the fault of the leader or of their link.
// The leader then delays marking it down, to give itself time to step down. A dead node responds to
// no peer, so its failover is not delayed. Neither is that of a node that only the witness reaches,
// because the witness cannot lead.
func (t *term) mayBeOwnFault(id cairn.NodeID) bool {
	ttl, silence := t.node.config.Timing.Lease.TTL, t.silence(id)
	if silence < ttl || silence > 4*ttl || !t.mayStepDown() {
		return false
	}
	return t.unheardMajority(ttl) != nil || slices.ContainsFunc(t.node.voterIDs(), func(voter cairn.NodeID) bool {
		report, age, _ := t.reports.latestReport(voter)
		return voter != t.node.identity.Node && !t.node.View().IsWitness(voter) && slices.ContainsFunc(report.links, func(l reach.Link) bool {
			// The voter has reached the node well after its last heartbeat.
			return l.Peer == id && !l.IsBroken && l.SuccessAge < silence-age-ttl/4
		})
	})
}

// stepDown hands the leadership to one of the fitter voters. If that fails and the others can elect
// a leader without this node, it resigns: a transfer needs a log that may be unable to leave it.
func (t *term) stepDown(ctx context.Context, fitter []cairn.NodeID, mayResign bool, why string) {
	n := t.node
	fitter = slices.DeleteFunc(fitter, func(id cairn.NodeID) bool {
		report, _, _ := t.reports.latestReport(id)
		return report.logError != "" || n.View().IsWitness(id)
	})
	if len(fitter) == 0 || !t.mayStepDown() {
		return
	}
	n.stepdowns.record(n.config.Clock(), t.stepdownUnit())
	n.config.Logger.Warn("leader: steps down; check this node's firewall, link and MTU", "why", why, "successor", n.nodeName(fitter[0]))
	n.engine.Abstain()
	// The transfer ends the term, which cancels ctx.
	transfer, cancel := context.WithTimeout(n.life.ctx, n.config.Timing.Lease.TTL)
	defer cancel()
	if err := n.TransferLeadership(transfer, fitter[0]); err != nil && ctx.Err() == nil {
		n.config.Logger.Warn("leader: cannot transfer the leadership", "error", err)
		if !mayResign {
			return
		}
		n.engine.Resign()
	}
	select { // Wait for the term to end, so that this stepdown counts only once.
	case <-ctx.Done():
	case <-transfer.Done():
	}
}

// isBlamed reports whether the cluster blames this node for a network fault.
func (n *Node) isBlamed() bool {
	row := n.View().Node(n.identity.Node)
	return row != nil && row.Network.IsBlamed
}
