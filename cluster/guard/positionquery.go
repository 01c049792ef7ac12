package guard

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// positionQueryTag marks a pre-vote request as a query for log positions. The query and its
// response each carry the sender's own position and its record of the receiver's position.
//
// The query is a pre-vote for two reasons. It can be sent as early as any vote. Older releases
// treat it as an ordinary pre-vote, which changes nothing.
const positionQueryTag = "cairn: how far was I?"

// queryLogPosition sends peer this node's log position and the position recorded for peer. It
// returns the peer's own position and the position that the peer recorded for this node.
func (t *Transport) queryLogPosition(peer raft.Server, self raft.ServerID, own Position) (positionReport, error) {
	seen, err := t.rewind.positions.getPosition(peer.ID)
	if err != nil {
		return positionReport{}, err
	}
	request := &raft.RequestPreVoteRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: seen.encode([]byte(positionQueryTag))},
		Term:      own.Term, LastLogIndex: own.Last.Index, LastLogTerm: own.Last.Term,
	}
	var response raft.RequestPreVoteResponse
	if err := t.Inner.RequestPreVote(peer.ID, peer.Address, request, &response); err != nil {
		return positionReport{}, fmt.Errorf("node %s: %w", peer.ID, err)
	}
	if string(response.ID) != positionQueryTag || len(response.Addr) != 2*positionSize {
		return positionReport{}, nil
	}
	return positionReport{seen: decodePosition(response.Addr), own: decodePosition(response.Addr[positionSize:]), supported: true}, nil
}

// parsePositionQuery reports whether request is a position query, and returns the position that the
// sender recorded for this node.
func parsePositionQuery(request *raft.RequestPreVoteRequest) (seen Position, ok bool) {
	if n := len(positionQueryTag); len(request.Addr) == n+positionSize && string(request.Addr[:n]) == positionQueryTag {
		return decodePosition(request.Addr[n:]), true
	}
	return Position{}, false
}

// handlePositionQuery records the sender's log position. It responds with the position previously
// recorded for the sender, and with this node's own position.
func (t *Transport) handlePositionQuery(rpc raft.RPC, request *raft.RequestPreVoteRequest, seen Position) {
	own, ok := t.rewind.member.Position()
	if !ok {
		rpc.Respond(nil, errNoPositionReport)
		return
	}
	from, theirs := raft.ServerID(request.ID), Position{Term: request.Term, Last: Point{Index: request.LastLogIndex, Term: request.LastLogTerm}}
	before, err := t.rewind.positions.recordPosition(from, theirs)
	if err != nil {
		rpc.Respond(nil, err)
		return
	}
	t.rewind.processPositionReport(t, from, positionReport{seen: seen, own: theirs, supported: true}, own)
	rpc.Respond(&raft.RequestPreVoteResponse{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(positionQueryTag), Addr: own.encode(before.encode(nil))},
	}, nil)
}

// interceptRPC takes position queries and vote requests out of Raft's incoming RPCs, and reports
// whether it took rpc. A vote request reaches Raft only after the check for a disk rollback (see
// Rewind).
func (t *Transport) interceptRPC(rpc raft.RPC) (consumed bool) {
	if t.rewind == nil {
		return false
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}
	switch request := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		t.rewind.recordLeaderEntries(request)
	case *raft.RequestPreVoteRequest:
		if seen, ok := parsePositionQuery(request); ok {
			go t.handlePositionQuery(rpc, request, seen)
			return true
		}
		go t.handleVoteRequest(rpc, request.RPCHeader, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm},
			func(term uint64) any { return &raft.RequestPreVoteResponse{RPCHeader: header, Term: term} })
		return true
	case *raft.RequestVoteRequest:
		go t.handleVoteRequest(rpc, request.RPCHeader, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm},
			func(term uint64) any { return &raft.RequestVoteResponse{RPCHeader: header, Term: term} })
		return true
	case *raft.TimeoutNowRequest: // This request would make the node start an election immediately.
		if t.rewind.Behind() {
			rpc.Respond(nil, errRolledBack)
			return true
		}
	}
	return false
}

// handleVoteRequest passes a vote request to Raft, or rejects it if a rollback of this node's disk
// could make the vote unsafe.
func (t *Transport) handleVoteRequest(rpc raft.RPC, from raft.RPCHeader, term uint64, last Point, newRejection func(term uint64) any) {
	hasReport := true
	<-t.rewind.firstExchangeDone
	// Require a position report only from configured servers. Raft itself rejects other candidates.
	for _, server := range t.rewind.member.Servers() {
		if server.ID == raft.ServerID(from.ID) {
			hasReport = t.rewind.ensurePositionReport(t, server)
		}
	}
	if _, isPreVote := rpc.Command.(*raft.RequestPreVoteRequest); isPreVote && t.IsWitness {
		t.awaitLeaderTimeout()
	}
	if hasReport && t.rewind.canVoteFor(term, last) {
		t.inbox.deliverToRaft(rpc, nil)
		return
	}
	own, _ := t.rewind.member.Position()
	rpc.Respond(newRejection(own.Term), nil)
}

// RequestPreVote implements raft.WithPreVote. It exchanges positions with the peer first, because
// the peer may have restarted since the last exchange and may be unable to reach this node.
func (t *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, request *raft.RequestPreVoteRequest, response *raft.RequestPreVoteResponse) error {
	if t.rewind != nil {
		<-t.rewind.firstExchangeDone
		t.rewind.exchangePositionsWith(t, raft.Server{ID: id, Address: to})
	}
	if err := t.checkMayRequestVote(id, to, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm}); err != nil {
		return err
	}
	if t.IsWitness && !t.rewind.isPeerBehind(id, Point{Index: request.LastLogIndex, Term: request.LastLogTerm}) {
		*response = raft.RequestPreVoteResponse{Term: request.Term}
		return nil
	}
	return t.Inner.RequestPreVote(id, to, request, response)
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	if err := t.checkMayRequestVote(id, to, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm}); err != nil {
		return err
	}
	return t.Inner.RequestVote(id, to, request, response)
}

// checkMayRequestVote returns an error if this node may not request a vote from the given peer.
func (t *Transport) checkMayRequestVote(id raft.ServerID, to raft.ServerAddress, term uint64, last Point) error {
	if t.Unfit != nil {
		if err := t.Unfit(); err != nil {
			return err
		}
	}
	switch {
	case t.rewind == nil:
		return nil
	case !t.rewind.ensurePositionReport(t, raft.Server{ID: id, Address: to}):
		return errNoPositionReport
	case !t.rewind.canVoteFor(term, last):
		return errRolledBack
	}
	return nil
}

// raiseTerm makes Raft adopt a later term. It injects a vote request from a candidate with an empty
// log, which Raft denies after adopting the term.
func (i *inbox) raiseTerm(term uint64) {
	i.deliverToRaft(raft.RPC{
		Command: &raft.RequestVoteRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term,
			LeadershipTransfer: true, // Without this flag, a node that has a leader ignores the request.
		},
		RespChan: make(chan raft.RPCResponse, 1),
	}, nil)
}
