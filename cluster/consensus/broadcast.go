package consensus

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// commitBroadcastDelay is how long the leader delays announcing a new commit index, in case the
// next entry carries that index anyway. This halves the messages for a client that writes
// sequentially.
const commitBroadcastDelay = 2 * time.Millisecond

// scheduleCommitBroadcast starts the timer after which the commit index is sent to the other nodes.
// The proposal queue calls it when no entry is in flight.
func (e *Engine) scheduleCommitBroadcast() { e.commitTimer.Reset(commitBroadcastDelay) }

// BroadcastCommitNow sends a scheduled commit notification immediately, because a reader on another
// node is about to wait for it.
func (e *Engine) BroadcastCommitNow() {
	if e.commitTimer.Stop() {
		e.broadcastCommit()
	}
}

// broadcastCommit sends the commit index to all other nodes. Their readers, actors and event
// streams wait for it, and Raft itself sends it only with the next entry or after Timing.Commit.
func (e *Engine) broadcastCommit() {
	i, term := e.instance.Load(), e.ready.Load()
	if term == 0 || !i.isLeaderIn(term) {
		return
	}
	var newest raft.Log
	if err := i.logs.GetLog(i.CommitIndex(), &newest); err != nil {
		// Skip the broadcast. Raft's own messages will carry the commit index, and Raft reports log
		// errors itself.
		return
	}
	for _, server := range e.Servers() {
		if server.ID != e.config.ID {
			i.transport.Commit(server, e.config.ID, term, guard.Point{Index: newest.Index, Term: newest.Term})
		}
	}
}
