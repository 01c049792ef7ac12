package consensus

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// headStart is how long an unfit node leaves an election to the others, in heartbeat timeouts. It
// stands afterwards, because an unfit leader is better than none.
const headStart = 10

var errAbstains = errors.New("this node leaves the election to fitter ones")

// Abstain keeps this node out of the elections that start soon.
func (e *Engine) Abstain() {
	now := time.Now()
	e.abstainedAt.Store(&now)
}

// Resign ends this node's leadership without the help of another node. It stops sending in the
// current term, so Raft steps down and the followers elect another leader.
func (e *Engine) Resign() {
	e.Abstain()
	e.instance.Load().transport.Mute(e.ready.Load())
}

// HasAcknowledged reports whether the peer has acknowledged a message that this leader sent within
// maxAge.
func (e *Engine) HasAcknowledged(peer raft.ServerID, maxAge time.Duration) bool {
	mark, ok := e.instance.Load().ledger.LastAck(peer, e.ready.Load())
	return ok && e.config.Clock()-mark.At < maxAge
}

// checkMayStand returns an error while this node should not stand for election.
func (e *Engine) checkMayStand() error {
	if err := e.stores.fault.recentError(abstainFor * e.config.Timing.Heartbeat); err != nil {
		return fmt.Errorf("this node cannot write its log: %w", err)
	}
	limit := headStart * e.config.Timing.Heartbeat
	if at := e.abstainedAt.Load(); at != nil && time.Since(*at) < limit {
		return errAbstains
	}
	if i := e.instance.Load(); i != nil && e.config.IsUnfit != nil && e.config.IsUnfit() && time.Since(i.LastContact()) < limit {
		return errAbstains
	}
	return nil
}
