package virtual

import (
	"bytes"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// agreement checks that the nodes agree on Raft's log and state. It compares each node's report
// with the first report for the same index. Two invariants must hold:
//   - All nodes reach the same state at an index, whether from log entries or a snapshot.
//   - Entries with the same index and term are equal, committed or not. Otherwise that term had two
//     leaders.
type agreement struct {
	mu      sync.Mutex
	states  map[uint64]state
	entries map[[2]uint64]entry
}

type state struct {
	digest uint64
	node   string
}

type entry struct {
	kind raft.LogType
	data []byte
	node string
}

func newRaftAgreementChecker() *agreement {
	return &agreement{states: make(map[uint64]state), entries: make(map[[2]uint64]entry)}
}

// watchStateDigests compares each state that the process reaches with the other nodes' state at the
// same index.
func (p *process) watchStateDigests() {
	machine := p.member.Machine()
	compareDigest := func([]fsm.Change) {
		v, a := machine.View(), p.world.agreement
		a.mu.Lock()
		first, known := a.states[v.Index()]
		if !known {
			first = state{v.Digest(), p.name}
			a.states[v.Index()] = first
		}
		a.mu.Unlock()
		if first.digest != v.Digest() {
			p.world.history.addViolation("states differ: after entry %d that of %s is %016x, and that of %s was %016x", v.Index(), p.name, v.Digest(), first.node, first.digest)
		}
	}
	compareDigest(nil)
	machine.Subscribe(compareDigest)
}

// checkLogEntriesMatchPeers compares the log entries that the process has stored with those of the
// other nodes.
func (p *process) checkLogEntriesMatchPeers(logs []*raft.Log) {
	a := p.world.agreement
	for _, log := range logs {
		at, e := [2]uint64{log.Index, log.Term}, entry{log.Type, log.Data, p.name}
		a.mu.Lock()
		first, known := a.entries[at]
		if !known {
			a.entries[at] = e
		}
		a.mu.Unlock()
		if known && (first.kind != e.kind || !bytes.Equal(first.data, e.data)) {
			p.world.history.addViolation("two leaders in term %d: entry %d of %s is not that of %s (%s, %d bytes; %s, %d bytes)",
				log.Term, log.Index, e.node, first.node, e.kind, len(e.data), first.kind, len(first.data))
		}
	}
}
