package consensus

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// spreadDelay is how long news of a commit waits for another entry, which carries it for free. That halves the messages for a client that
// sends one change after the other.
const spreadDelay = 2 * time.Millisecond

// spreadSoon is called when no entry is in flight.
func (e *Engine) spreadSoon() { e.news.Reset(spreadDelay) }

// SpreadNow ends that delay, because a reader on another node is about to wait for the news.
func (e *Engine) SpreadNow() {
	if e.news.Stop() {
		e.spread()
	}
}

// spread tells all other nodes at once what is committed. Their readers, actors and streams of events wait for that, and Raft says it only with
// the next entry or after Timing.Commit.
func (e *Engine) spread() {
	i, term := e.instance.Load(), e.ready.Load()
	if term == 0 || !i.leads(term) {
		return
	}
	var newest raft.Log
	if err := i.logs.GetLog(i.CommitIndex(), &newest); err != nil {
		return // Raft's own messages say it, and whatever is wrong with the log
	}
	for _, server := range e.Servers() {
		if server.ID != e.config.ID {
			i.transport.Commit(server, e.config.ID, term, guard.Point{Index: newest.Index, Term: newest.Term})
		}
	}
}
