package guard

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// ErrDiskHung means that a leader did not send a heartbeat or entries because its own disk hangs.
// Such a leader cannot commit anything.
var ErrDiskHung = errors.New("local disk does not answer")

// ErrLogRefuses reports that a follower accepted the leader's term and previous entry, but could
// not read or write its log. Unguarded Raft treats this as a log mismatch and backs up one entry
// per attempt, until it sends a snapshot older than the follower's state.
var ErrLogRefuses = errors.New("its log cannot be written")

var errMuted = errors.New("this node has resigned")

// Inner is the underlying transport that Transport wraps.
type Inner interface {
	raft.Transport
	raft.WithPreVote
}

// Transport wraps a Raft transport. It stops replicating while the local disk hangs, so that the
// followers elect another leader. It records the peers' acknowledgements in a Ledger, and routes
// all incoming RPCs through Raft's main loop.
//
// Replication is not pipelined, because a pipeline would bypass these checks and is slower with
// group commit.
type Transport struct {
	Inner
	// Unfit is an optional callback that returns an error while this node should not stand for
	// election. Set it before calling Serve.
	Unfit func() error
	// IsWitness leaves an election to each peer that can win it. Set it before calling Serve.
	IsWitness bool

	disk   *Disk
	limit  time.Duration
	ledger *Ledger
	inbox  *inbox
	rewind *Rewind
	muted  atomic.Uint64 // term in which the node sends nothing as leader, or 0

	mu sync.Mutex
	// next holds the message to send once the current one completes, or nil. It has a key for each
	// lane (peer and message kind) that has a message in flight.
	next map[lane]*raft.AppendEntriesRequest
}

// lane identifies one kind of message to one peer. Commit notifications have their own lane,
// because they wait for the peer's disk and must not delay heartbeats.
type lane struct {
	peer   raft.ServerID
	commit bool
}

// NewTransport wraps inner. The caller must close the result. limit is how long a local write may
// take before the node stops replicating. rewind may be nil.
func NewTransport(inner Inner, disk *Disk, limit time.Duration, ledger *Ledger, rewind *Rewind) *Transport {
	t := &Transport{
		Inner: inner, disk: disk, limit: limit, ledger: ledger, rewind: rewind, next: make(map[lane]*raft.AppendEntriesRequest),
	}
	t.inbox = newInbox(inner, limit, t.interceptRPC)
	return t
}

// Mute stops all heartbeats and entries of the given term, so that its leader loses its majority.
func (t *Transport) Mute(term uint64) { t.muted.Store(term) }

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// AppendEntries implements raft.Transport; heartbeats are AppendEntries too.
func (t *Transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse) error {
	if waiting := t.disk.Waiting(); waiting > t.limit {
		return fmt.Errorf("%w for %s", ErrDiskHung, waiting.Round(time.Millisecond))
	}
	if muted := t.muted.Load(); muted != 0 && request.Term == muted {
		return errMuted
	}
	// Cap the commit index at the request's last entry. Otherwise the follower could commit later
	// entries of its own, which the request has not verified.
	request.LeaderCommitIndex = min(request.LeaderCommitIndex, request.PrevLogEntry+uint64(len(request.Entries)))
	mark := t.ledger.Mark()
	if err := t.Inner.AppendEntries(id, to, request, response); err != nil {
		return err
	}
	if response.Term == request.Term {
		t.ledger.recordAck(id, request.Term, mark)
		if !response.Success && !response.NoRetryBackoff {
			return fmt.Errorf("follower %s: %w", id, ErrLogRefuses)
		}
	}
	return nil
}

// Heartbeat sends an extra heartbeat to peer as the leader of term. It does not wait for the
// response, which is recorded in the ledger. If a heartbeat to the peer is in flight, the new one
// is sent after it. An unresponsive peer blocks one goroutine until the underlying transport times
// out.
func (t *Transport) Heartbeat(peer raft.Server, self raft.ServerID, term uint64) {
	t.enqueueAppendEntries(peer, lane{peer: peer.ID}, t.newEmptyAppend(self, term))
}

// Commit notifies peer that the leader's log is committed up to entry. Raft itself does so only
// with the next entry or after its commit timeout. The message uses entry as its previous entry, so
// a peer that lacks it or has a conflicting one ignores the message. Messages are queued as in
// Heartbeat.
func (t *Transport) Commit(peer raft.Server, self raft.ServerID, term uint64, entry Point) {
	request := t.newEmptyAppend(self, term)
	request.PrevLogEntry, request.PrevLogTerm, request.LeaderCommitIndex = entry.Index, entry.Term, entry.Index
	t.enqueueAppendEntries(peer, lane{peer: peer.ID, commit: true}, request)
}

func (t *Transport) newEmptyAppend(self raft.ServerID, term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: t.EncodePeer(self, t.LocalAddr())}, Term: term,
	}
}

func (t *Transport) enqueueAppendEntries(peer raft.Server, to lane, request *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, inFlight := t.next[to]
	if inFlight {
		t.next[to] = request
		return
	}
	t.next[to] = nil
	go t.sendQueuedAppendEntries(peer, to, request)
}

func (t *Transport) sendQueuedAppendEntries(peer raft.Server, to lane, request *raft.AppendEntriesRequest) {
	for pause := firstPause; request != nil; {
		response := &raft.AppendEntriesResponse{}
		// Errors need no handling: a failed call records no acknowledgement, and Raft logs the
		// failures of its own calls.
		err := t.AppendEntries(peer.ID, peer.Address, request, response)
		retry := err == nil && to.commit && didCommitNoticeOvertakeEntry(request, response) && pause <= lastPause
		if retry {
			time.Sleep(pause)
			pause *= 4
		}
		t.mu.Lock()
		if next := t.next[to]; next != nil {
			request, pause, t.next[to] = next, firstPause, nil
		} else if !retry {
			request = nil
			delete(t.next, to)
		}
		t.mu.Unlock()
	}
}

// A commit notification can reach a slow follower before the entry that it refers to. The
// notification is then resent, with backoff between these bounds.
const (
	firstPause = time.Millisecond
	lastPause  = 16 * time.Millisecond
	// maxRetryLag limits the resending of commit notifications to peers that lag by at most this
	// many entries. Other peers learn of the commit while they catch up.
	maxRetryLag = 64
)

func didCommitNoticeOvertakeEntry(request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse) bool {
	return !response.Success && response.Term == request.Term && response.LastLog < request.PrevLogEntry && request.PrevLogEntry-response.LastLog <= maxRetryLag
}

// Close implements raft.WithClose.
func (t *Transport) Close() error {
	t.inbox.close()
	if closer, ok := t.Inner.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
