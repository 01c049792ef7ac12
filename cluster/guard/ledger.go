package guard

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Ledger lets a leader prove its leadership. For each peer, it records the send time of the newest
// request that the peer acknowledged in the leader's term. If a majority acknowledged requests sent
// after some moment, no other leader existed at that moment, however late the responses arrived.
type Ledger struct {
	clock func() time.Duration

	mu      sync.Mutex
	sends   uint64
	peers   map[raft.ServerID]acknowledgement
	nextAck chan struct{} // closed by the next acknowledgement
}

// Mark is a point in time. It has a sequence number for exact ordering, and a clock reading that
// includes suspend time.
type Mark struct {
	order uint64
	At    time.Duration
}

// Since reports whether m is at or after other.
func (m Mark) Since(other Mark) bool { return m.order >= other.order }

type acknowledgement struct {
	term uint64
	mark Mark
}

// NewLedger returns an empty ledger.
func NewLedger(clock func() time.Duration) *Ledger {
	return &Ledger{clock: clock, peers: make(map[raft.ServerID]acknowledgement), nextAck: make(chan struct{})}
}

// Mark returns the current point in time. Each result is ordered after all earlier ones.
func (l *Ledger) Mark() Mark {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sends++
	return Mark{order: l.sends, At: l.clock()}
}

func (l *Ledger) recordAck(id raft.ServerID, term uint64, mark Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old := l.peers[id]; term > old.term || term == old.term && mark.order > old.mark.order {
		l.peers[id] = acknowledgement{term, mark}
		close(l.nextAck)
		l.nextAck = make(chan struct{})
	}
}

// LastAck returns when the newest request that the peer acknowledged was sent, and whether that was
// in the given term.
func (l *Ledger) LastAck(peer raft.ServerID, term uint64) (Mark, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ack, ok := l.peers[peer]
	return ack.mark, ok && ack.term == term
}

// NextAck returns a channel that is closed by the next acknowledgement. To avoid a lost wakeup,
// call NextAck, then check Proof, then receive.
func (l *Ledger) NextAck() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.nextAck
}

// Proof returns the latest moment at which this node was provably the leader of the given term. At
// that moment, a majority of voters knew no leader of a later term. The local node counts if it is
// a voter. Proof reports false if there is no such moment yet.
func (l *Ledger) Proof(term uint64, voters []raft.ServerID, self raft.ServerID) (Mark, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	need := len(voters)/2 + 1
	marks := make([]Mark, 0, len(voters))
	for _, id := range voters {
		if id == self {
			need--
		} else if peer := l.peers[id]; peer.term == term {
			marks = append(marks, peer.mark)
		}
	}
	if need <= 0 {
		l.sends++
		return Mark{order: l.sends, At: l.clock()}, true
	}
	if len(marks) < need {
		return Mark{}, false
	}
	slices.SortFunc(marks, func(a, b Mark) int {
		if a.order > b.order {
			return -1
		}
		return 1
	})
	return marks[need-1], true
}
