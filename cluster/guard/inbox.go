package guard

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// inbox delivers all incoming RPCs, including heartbeats, through Raft's main loop. If the main
// loop is busy, for example with a disk write, inbox responds to a heartbeat itself without
// changing Raft's state.
//
// Unguarded, the library handles a heartbeat on the connection's goroutine, concurrently with the
// main loop. A heartbeat from a later term then changes Raft's term while the main loop still acts
// as leader or candidate. The loop writes entries in another leader's term, or counts the previous
// election's votes for the new one. Two different entries then have the same index and term, and no
// node ever notices.
type inbox struct {
	inner           raft.Transport
	deliveryTimeout time.Duration
	// intercept sees incoming RPCs before Raft does. It returns true if it takes over the RPC.
	intercept func(raft.RPC) bool
	consumer  chan raft.RPC
	closed    chan struct{}
	once      sync.Once

	raft atomic.Pointer[raft.Raft]
	// successor is the heartbeat of a newer leader that Raft was too busy to process. Of several
	// such heartbeats, it holds the one with the highest term.
	successor        atomic.Pointer[raft.AppendEntriesRequest]
	successorChanged chan struct{} // signaled when successor changes
}

func newInbox(inner raft.Transport, deliveryTimeout time.Duration, intercept func(raft.RPC) bool) *inbox {
	i := &inbox{inner: inner, deliveryTimeout: deliveryTimeout, intercept: intercept, consumer: make(chan raft.RPC), closed: make(chan struct{}), successorChanged: make(chan struct{}, 1)}
	go i.forwardRPCs()
	return i
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.inbox.consumer }

// SetHeartbeatHandler implements raft.Transport. It ignores Raft's handler, because the main loop
// runs the same code for the heartbeats that it receives.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {
	t.Inner.SetHeartbeatHandler(t.inbox.handleHeartbeat)
}

// Serve attaches the transport to its Raft instance. Until then, every incoming RPC waits for the
// main loop.
func (t *Transport) Serve(r *raft.Raft) { t.inbox.raft.Store(r) }

// Successor returns a newer leader that Raft has not noticed yet, because Raft was too busy to
// process that leader's heartbeat. If ok is true, this node's own leadership has ended.
func (t *Transport) Successor() (id raft.ServerID, address raft.ServerAddress, ok bool) {
	request, r := t.inbox.successor.Load(), t.inbox.raft.Load()
	if request == nil || r.CurrentTerm() >= request.Term {
		return "", "", false
	}
	return raft.ServerID(request.ID), t.DecodePeer(request.Addr), true
}

// SuccessorChanged returns a channel that signals when the Successor method has a newer leader to
// report.
func (t *Transport) SuccessorChanged() <-chan struct{} { return t.inbox.successorChanged }

func (i *inbox) close() { i.once.Do(func() { close(i.closed) }) }

// forwardRPCs passes all RPCs other than heartbeats to Raft, unless they are intercepted.
func (i *inbox) forwardRPCs() {
	for {
		select {
		case rpc := <-i.inner.Consumer():
			if !i.intercept(rpc) {
				i.deliverToRaft(rpc, nil)
			}
		case <-i.closed:
			return
		}
	}
}

// deliverToRaft blocks until Raft's main loop accepts rpc. It reports false if timeout fires first.
func (i *inbox) deliverToRaft(rpc raft.RPC, timeout <-chan time.Time) bool {
	select {
	case i.consumer <- rpc:
	case <-i.closed:
		rpc.Respond(nil, raft.ErrTransportShutdown)
	case <-timeout:
		return false
	}
	return true
}

// handleHeartbeat delivers or responds to an incoming heartbeat. It runs on the connection's
// goroutine.
func (i *inbox) handleHeartbeat(rpc raft.RPC) {
	select {
	case i.consumer <- rpc:
		return
	default: // Raft's main loop is busy and cannot take the heartbeat.
	}
	request, ok := rpc.Command.(*raft.AppendEntriesRequest)
	r := i.raft.Load()
	switch {
	case !ok || r == nil:
		i.deliverToRaft(rpc, nil)
	case isStaleOrFromKnownLeader(r, request):
		i.respondToHeartbeat(rpc, r, request)
	default:
		i.recordNewerLeader(r, request)
		// Raft must learn of the new leader. Its disk may hang, though, and the leader needs a
		// response, so wait only for a limited time.
		timeout := time.NewTimer(i.deliveryTimeout)
		defer timeout.Stop()
		if !i.deliverToRaft(rpc, timeout.C) {
			i.respondToHeartbeat(rpc, r, request)
		}
	}
}

// isStaleOrFromKnownLeader reports whether a heartbeat comes from an earlier term or from Raft's
// current leader, and so does not change Raft's state.
func isStaleOrFromKnownLeader(r *raft.Raft, request *raft.AppendEntriesRequest) bool {
	term := r.CurrentTerm()
	_, leader := r.LeaderWithID()
	return request.Term < term || request.Term == term && r.State() == raft.Follower && leader == raft.ServerID(request.ID)
}

func (i *inbox) recordNewerLeader(r *raft.Raft, request *raft.AppendEntriesRequest) {
	for {
		last := i.successor.Load()
		if request.Term <= r.CurrentTerm() || last != nil && request.Term <= last.Term {
			return
		}
		if i.successor.CompareAndSwap(last, request) {
			break
		}
	}
	select {
	case i.successorChanged <- struct{}{}:
	default: // A notification is already pending.
	}
}

// respondToHeartbeat responds as Raft would if it processed the heartbeat now. The response asserts
// only that this node has not voted in a later term, which is true whether or not Raft sees the
// heartbeat.
func (i *inbox) respondToHeartbeat(rpc raft.RPC, r *raft.Raft, request *raft.AppendEntriesRequest) {
	term := r.CurrentTerm()
	select {
	case <-i.closed:
		// Fail once the transport is closed, because a restarted Raft instance may have voted in a
		// later term.
		rpc.Respond(nil, raft.ErrTransportShutdown)
	default:
		rpc.Respond(&raft.AppendEntriesResponse{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
			Term:      max(term, request.Term), LastLog: r.LastIndex(), Success: request.Term >= term,
		}, nil)
	}
}
