package consensus

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// positionExchangeEvery is the number of heartbeat timeouts, about 5 s in total, after which a
// node reports a changed log position to the voters.
const positionExchangeEvery = 16

// runPositionExchange periodically exchanges log positions with the other voters, so that a voter
// can detect that its disk was rolled back.
func (e *Engine) runPositionExchange() {
	for i := 0; ; i++ {
		if i%positionExchangeEvery == 0 || e.rewind.Behind() {
			e.rewind.ExchangePositions(e.instance.Load().transport)
		}
		select {
		case <-time.After(e.config.Timing.Heartbeat):
		case <-e.positionDue:
			e.rewind.ExchangePositions(e.instance.Load().transport)
		case <-e.ctx.Done():
			return
		}
	}
}

// ReportPosition sends this node's log position to the other voters soon. It does not block.
func (e *Engine) ReportPosition() {
	select {
	case e.positionDue <- struct{}{}:
	default:
	}
}

// HasSeenNewerLog reports whether a node is known to have had a log that goes beyond last.
func (e *Engine) HasSeenNewerLog(id raft.ServerID, last guard.Point) (bool, error) {
	return e.rewind.HasSeenNewerLog(id, last)
}

// LostEntries returns the number of log entries that this node had lost to a disk rollback when it
// started. It waits until the other voters have been queried.
func (e *Engine) LostEntries(ctx context.Context) uint64 { return e.rewind.LostEntries(ctx) }

// Position implements guard.Member.
func (e *Engine) Position() (own guard.Position, ok bool) {
	i := e.instance.Load()
	if i == nil {
		return guard.Position{}, false
	}
	stats := i.Stats()
	number := func(key string) uint64 {
		n, _ := strconv.ParseUint(stats[key], 10, 64) // Raft formatted the number, so parsing cannot fail.
		return n
	}
	log := guard.Point{Index: number("last_log_index"), Term: number("last_log_term")}
	if snapshot := (guard.Point{Index: number("last_snapshot_index"), Term: number("last_snapshot_term")}); snapshot.Index > log.Index {
		log = snapshot
	}
	return guard.Position{Term: i.CurrentTerm(), Last: log}, true
}

// WasRolledBack reports whether LostEntries is already known to be above 0. It does not wait.
func (e *Engine) WasRolledBack() bool {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return e.LostEntries(ctx) > 0
}
