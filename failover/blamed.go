package failover

import (
	"fmt"
	"time"
)

// These times are for a timeout scale of 1.
const (
	// maxAvoidableLoss is how many writes a share may lose in order to leave a node that still runs.
	maxAvoidableLoss = time.Minute
	// blamedNodeWait is longer than the leader keeps a blamed node down that has shares to serve.
	blamedNodeWait = 15 * time.Second
)

// waitForBlamedNode returns a reason if a share should wait for its node instead of failing over to
// a standby that has long been behind. The leader marks a blamed node down although it still serves,
// and lets it return if it can. A share of a share server must follow the server's other shares.
func (t *term) waitForBlamedNode(s *strandedShare, window time.Duration, downSince time.Time) reason {
	scale := time.Duration(max(1, t.Patience))
	if !s.node.Network.IsBlamed || s.poolFault != "" || s.share.Server != "" || window <= scale*maxAvoidableLoss || time.Since(downSince) >= scale*blamedNodeWait {
		return reason{}
	}
	return reason{Text: fmt.Sprintf("a failover would lose the last %s of writes, and node %s may still return", roundDuration(window), s.node.Name)}
}
