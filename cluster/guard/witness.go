package guard

import (
	"time"

	"github.com/hashicorp/raft"
)

// isPeerBehind reports whether the log that a peer has last reported ends before last.
func (r *Rewind) isPeerBehind(peer raft.ServerID, last Point) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return last.isNewerThan(r.reports[peer].own.Last)
}

// awaitLeaderTimeout waits until Raft has either heard from its leader again or given it up. Raft
// rejects a pre-vote until then. Another voter would stand itself at that moment, but a witness
// does not, so the rejected candidate would lose a whole election timeout.
func (t *Transport) awaitLeaderTimeout() {
	r := t.inbox.raft.Load()
	if r == nil {
		return
	}
	contact, timeout := r.LastContact(), r.ReloadableConfig().HeartbeatTimeout
	// Raft's timer fires at most three timeouts after the last contact.
	for time.Since(contact) < 3*timeout && r.LastContact().Equal(contact) {
		if _, leader := r.LeaderWithID(); leader == "" || r.State() != raft.Follower {
			return
		}
		select {
		case <-time.After(timeout / 30):
		case <-t.inbox.closed:
			return
		}
	}
}
