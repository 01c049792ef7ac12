package guard

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// question marks a request for a pre-vote that is none: it tells how far its sender is and how far it knows the receiver to have been, and asks for the
// same. It travels so because the Raft port is there as soon as votes are, and because releases that do not know it answer as to a pre-vote,
// which changes nothing.
const question = "cairn: how far was I?"

// exchange tells a node how far this one is and was told the other to be, and hears the same of it.
func (t *Transport) exchange(peer raft.Server, self raft.ServerID, own Position) (answer, error) {
	seen, err := t.rewind.memory.get(peer.ID)
	if err != nil {
		return answer{}, err
	}
	request := &raft.RequestPreVoteRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: seen.encode([]byte(question))},
		Term:      own.Term, LastLogIndex: own.Last.Index, LastLogTerm: own.Last.Term,
	}
	var response raft.RequestPreVoteResponse
	if err := t.Inner.RequestPreVote(peer.ID, peer.Address, request, &response); err != nil {
		return answer{}, fmt.Errorf("node %s: %w", peer.ID, err)
	}
	if string(response.ID) != question || len(response.Addr) != 2*positionSize {
		return answer{}, nil
	}
	return answer{seen: decodePosition(response.Addr), own: decodePosition(response.Addr[positionSize:]), knows: true}, nil
}

// isQuestion returns what the sender knows of this node.
func isQuestion(request *raft.RequestPreVoteRequest) (seen Position, ok bool) {
	if n := len(question); len(request.Addr) == n+positionSize && string(request.Addr[:n]) == question {
		return decodePosition(request.Addr[n:]), true
	}
	return Position{}, false
}

// answer writes down how far a node is, and tells it what was written there.
func (t *Transport) answer(rpc raft.RPC, request *raft.RequestPreVoteRequest, seen Position) {
	own, ok := t.rewind.member.Position()
	if !ok {
		rpc.Respond(nil, errUnheard)
		return
	}
	from, theirs := raft.ServerID(request.ID), Position{Term: request.Term, Last: Point{Index: request.LastLogIndex, Term: request.LastLogTerm}}
	before, err := t.rewind.memory.put(from, theirs)
	if err != nil {
		rpc.Respond(nil, err)
		return
	}
	t.rewind.take(t, from, answer{seen: seen, own: theirs, knows: true}, own)
	rpc.Respond(&raft.RequestPreVoteResponse{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(question), Addr: own.encode(before.encode(nil))},
	}, nil)
}

// judge takes questions, and requests for votes until it is clear whether Raft may look at them.
func (t *Transport) judge(rpc raft.RPC) (taken bool) {
	if t.rewind == nil {
		return false
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}
	switch request := rpc.Command.(type) {
	case *raft.RequestPreVoteRequest:
		if seen, ok := isQuestion(request); ok {
			go t.answer(rpc, request, seen)
			return true
		}
		go t.vote(rpc, request.RPCHeader, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm},
			func(term uint64) any { return &raft.RequestPreVoteResponse{RPCHeader: header, Term: term} })
		return true
	case *raft.RequestVoteRequest:
		go t.vote(rpc, request.RPCHeader, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm},
			func(term uint64) any { return &raft.RequestVoteResponse{RPCHeader: header, Term: term} })
		return true
	case *raft.TimeoutNowRequest: // to lead at once
		if t.rewind.Behind() {
			rpc.Respond(nil, errRewound)
			return true
		}
	}
	return false
}

// vote lets Raft decide about a candidate, or refuses it.
func (t *Transport) vote(rpc raft.RPC, from raft.RPCHeader, term uint64, last Point, refusal func(term uint64) any) {
	heard := true
	<-t.rewind.opened
	for _, server := range t.rewind.member.Servers() { // others get no vote from Raft
		if server.ID == raft.ServerID(from.ID) {
			heard = t.rewind.hear(t, server)
		}
	}
	if heard && t.rewind.elects(term, last) {
		t.inbox.deliver(rpc, nil)
		return
	}
	own, _ := t.rewind.member.Position()
	rpc.Respond(refusal(own.Term), nil)
}

// RequestPreVote implements raft.WithPreVote. The peer may have started since it was told last, and may not reach this node: it hears first what
// this one remembers.
func (t *Transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, request *raft.RequestPreVoteRequest, response *raft.RequestPreVoteResponse) error {
	if t.rewind != nil {
		<-t.rewind.opened
		t.rewind.ask(t, raft.Server{ID: id, Address: to})
	}
	if err := t.stands(id, to, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm}); err != nil {
		return err
	}
	return t.Inner.RequestPreVote(id, to, request, response)
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, to raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	if err := t.stands(id, to, request.Term, Point{Index: request.LastLogIndex, Term: request.LastLogTerm}); err != nil {
		return err
	}
	return t.Inner.RequestVote(id, to, request, response)
}

// stands says why this node may not ask that one for its vote.
func (t *Transport) stands(id raft.ServerID, to raft.ServerAddress, term uint64, last Point) error {
	if t.Unfit != nil {
		if err := t.Unfit(); err != nil {
			return fmt.Errorf("this node cannot write its log: %w", err)
		}
	}
	switch {
	case t.rewind == nil:
		return nil
	case !t.rewind.hear(t, raft.Server{ID: id, Address: to}):
		return errUnheard
	case !t.rewind.elects(term, last):
		return errRewound
	}
	return nil
}

// raise makes Raft take over a later term. It hears of a candidate whose log is empty: that gets no vote, and its term counts.
func (i *inbox) raise(term uint64) {
	i.deliver(raft.RPC{
		Command: &raft.RequestVoteRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: term,
			LeadershipTransfer: true, // or a node that follows a leader does not look at it
		},
		RespChan: make(chan raft.RPCResponse, 1),
	}, nil)
}
