package guard

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// ErrDiskHung is why a leader sends no heartbeats: it could not write what it would be asked to commit.
var ErrDiskHung = errors.New("local disk does not answer")

// ErrLogRefuses is what is wrong with a follower that knows its leader, has found nothing amiss with what came before, and has not taken the
// entries: it could not read or write its log. Raft as it comes takes that for "I lack what comes before", and goes back by an entry each time,
// in the end to a snapshot that is older than what the follower has applied.
var ErrLogRefuses = errors.New("its log cannot be written")

// Inner is what the guarded transport needs of the real one.
type Inner interface {
	raft.Transport
	raft.WithPreVote
}

// Transport is silent while the local disk hangs, so that the followers elect another leader, and enters into the ledger
// who has answered. What peers send goes through its inbox.
//
// Replication is not pipelined: a pipeline sends without asking the guard, and measured with group commit it is slower.
type Transport struct {
	Inner
	// Unfit, if it is set before Serve, returns why this node should not stand for election now.
	Unfit func() error

	disk   *Disk
	limit  time.Duration
	ledger *Ledger
	inbox  *inbox
	rewind *Rewind

	mu   sync.Mutex
	next map[lane]*raft.AppendEntriesRequest // of each lane with a message under way: the one to follow, or nil
}

// lane is one kind of message to a peer. News of a commit waits for the peer's disk, and must not hold up heartbeats.
type lane struct {
	peer   raft.ServerID
	commit bool
}

// NewTransport guards a transport, which has to be closed. limit is how long a local write may take before the node falls silent; rewind may be nil.
func NewTransport(inner Inner, disk *Disk, limit time.Duration, ledger *Ledger, rewind *Rewind) *Transport {
	t := &Transport{
		Inner: inner, disk: disk, limit: limit, ledger: ledger, rewind: rewind, next: make(map[lane]*raft.AppendEntriesRequest),
	}
	t.inbox = newInbox(inner, limit, t.judge)
	return t
}

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// AppendEntries implements raft.Transport; heartbeats are AppendEntries too.
func (t *Transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, request *raft.AppendEntriesRequest, answer *raft.AppendEntriesResponse) error {
	if waiting := t.disk.Waiting(); waiting > t.limit {
		return fmt.Errorf("%w for %s", ErrDiskHung, waiting.Round(time.Millisecond))
	}
	// The follower commits up to its own last entry, but the request only verifies its log this far.
	request.LeaderCommitIndex = min(request.LeaderCommitIndex, request.PrevLogEntry+uint64(len(request.Entries)))
	mark := t.ledger.Mark()
	if err := t.Inner.AppendEntries(id, to, request, answer); err != nil {
		return err
	}
	if answer.Term == request.Term {
		t.ledger.acknowledge(id, request.Term, mark)
		if !answer.Success && !answer.NoRetryBackoff {
			return fmt.Errorf("follower %s: %w", id, ErrLogRefuses)
		}
	}
	return nil
}

// Heartbeat sends a heartbeat of this node as the leader of term, besides those of Raft. It does not wait for the answer, which goes into
// the ledger. One that is asked for while another is under way to the same peer leaves after that; a peer that does not answer holds up one
// goroutine, for as long as the real transport lets a request take.
func (t *Transport) Heartbeat(peer raft.Server, self raft.ServerID, term uint64) {
	t.send(peer, lane{peer: peer.ID}, t.message(self, term))
}

// Commit tells a peer that the entry, which is in this leader's log, is committed, and with it everything before. Raft itself says so only with the
// next entry or after its commit timeout. The entry stands as the previous one, so a peer that lacks it, or has another in its place, takes
// nothing from the message. Messages are sent as those of Heartbeat are.
func (t *Transport) Commit(peer raft.Server, self raft.ServerID, term uint64, entry Point) {
	request := t.message(self, term)
	request.PrevLogEntry, request.PrevLogTerm, request.LeaderCommitIndex = entry.Index, entry.Term, entry.Index
	t.send(peer, lane{peer: peer.ID, commit: true}, request)
}

func (t *Transport) message(self raft.ServerID, term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: t.EncodePeer(self, t.LocalAddr())}, Term: term,
	}
}

func (t *Transport) send(peer raft.Server, to lane, request *raft.AppendEntriesRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, underWay := t.next[to]
	if underWay {
		t.next[to] = request
		return
	}
	t.next[to] = nil
	go t.sendAll(peer, to, request)
}

func (t *Transport) sendAll(peer raft.Server, to lane, request *raft.AppendEntriesRequest) {
	for pause := firstPause; request != nil; {
		answer := &raft.AppendEntriesResponse{}
		err := t.AppendEntries(peer.ID, peer.Address, request, answer) // no answer is no proof, and Raft says why
		again := err == nil && to.commit && isEarly(request, answer) && pause <= lastPause
		if again {
			time.Sleep(pause)
			pause *= 4
		}
		t.mu.Lock()
		if next := t.next[to]; next != nil {
			request, pause, t.next[to] = next, firstPause, nil
		} else if !again {
			request = nil
			delete(t.next, to)
		}
		t.mu.Unlock()
	}
}

// News of a commit can come before the entry itself, to a peer that was not needed for the majority. It is told again after these pauses.
const (
	firstPause = time.Millisecond
	lastPause  = 16 * time.Millisecond
	closeBy    = 64 // entries; a peer that lacks more is catching up, and hears of the commit with what it lacks
)

func isEarly(request *raft.AppendEntriesRequest, answer *raft.AppendEntriesResponse) bool {
	return !answer.Success && answer.Term == request.Term && answer.LastLog < request.PrevLogEntry && request.PrevLogEntry-answer.LastLog <= closeBy
}

// Close implements raft.WithClose.
func (t *Transport) Close() error {
	t.inbox.close()
	if closer, ok := t.Inner.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
