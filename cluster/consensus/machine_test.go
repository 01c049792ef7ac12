package consensus

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestOlderSnapshotIsRejected checks that Restore rejects an older state, which the Raft library
// would install. If the state went back and Raft then restarted in place at a newer snapshot, the
// entries in between would be skipped and the state would diverge.
func TestOlderSnapshotIsRejected(t *testing.T) {
	m := &raftFSM{Machine: fsm.New()}
	types := func(from, to uint64) {
		for index := from; index <= to; index++ {
			m.ApplyBatch([]*raft.Log{{Index: index, Type: raft.LogCommand, Data: encodeCreateShareType(t, string(rune('a'+index)))}})
		}
	}
	types(1, 2)
	var older bytes.Buffer
	if _, err := m.Machine.Snapshot().WriteTo(&older); err != nil {
		t.Fatal(err)
	}
	types(3, 4)
	before := m.View()
	if err := m.Restore(io.NopCloser(&older)); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("Restore() of an older snapshot = %v", err)
	}
	if applied, command := m.appliedIndexes(); m.View() != before || applied != 4 || command != 4 {
		t.Errorf("applied index = %d, command index = %d, state replaced = %v", applied, command, m.View() != before)
	}
}

// simulatedNode is a state machine together with a model of its Raft instance.
type simulatedNode struct {
	*raftFSM
	applied         uint64 // index that the simulated Raft instance has applied
	snapshotIndex   uint64 // index that Raft would give a new snapshot; 0 if it would take none yet
	snapshots       []storedSnapshot
	pendingBarriers []uint64 // indexes of local barriers whose futures have not been processed yet
}

// storedSnapshot is a saved state with two log indexes. Raft assigned the first one. The saved
// state has reached stateIndex, which may be higher.
type storedSnapshot struct {
	index, stateIndex uint64
	state             []byte
}

// newestSnapshot returns the snapshot with the highest index, from which Raft would start.
func (r *simulatedNode) newestSnapshot() (newest storedSnapshot) {
	for _, s := range r.snapshots {
		if s.index >= newest.index {
			newest = s
		}
	}
	return newest
}

// TestRandomReplayKeepsStateConsistent drives two state machines with random Raft behavior:
// batches, in-place restarts, restarts from disk, snapshots, installs of possibly older snapshots,
// interrupted installs and late barriers. Each state must always match its index, and all must
// finally match the log.
func TestRandomReplayKeepsStateConsistent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const entries = 60
		kinds := []raft.LogType{raft.LogCommand, raft.LogCommand, raft.LogCommand, raft.LogNoop, raft.LogBarrier, raft.LogConfiguration}
		var log []*raft.Log
		digests, reference := map[uint64]uint64{0: fsm.New().View().Digest()}, fsm.New()
		for index := uint64(1); index <= entries; index++ {
			entry := &raft.Log{Index: index, Type: rapid.SampledFrom(kinds).Draw(t, "type")}
			if entry.Type == raft.LogCommand {
				if entry.Data = encodeCreateTypeForPropertyTest(t, fmt.Sprint("t", index)); rapid.Bool().Draw(t, "bundle") {
					entry.Data = fsm.Bundle([][]byte{entry.Data, encodeCreateTypeForPropertyTest(t, fmt.Sprint("u", index))})
				}
				reference.Apply(index, entry.Data)
				digests[index] = reference.View().Digest()
			}
			log = append(log, entry)
		}
		nodes := []*simulatedNode{{raftFSM: &raftFSM{Machine: fsm.New()}}, {raftFSM: &raftFSM{Machine: fsm.New()}}}
		check := func(n *simulatedNode) {
			v := n.View()
			if want, ok := digests[v.Index()]; !ok || v.Digest() != want {
				t.Fatalf("after entry %d the state is %016x, want %016x", v.Index(), v.Digest(), want)
			}
			if applied, command := n.appliedIndexes(); command != v.Index() || applied < command {
				t.Fatalf("applied index = %d, command index = %d, but the state is at entry %d", applied, command, v.Index())
			}
		}
		applyUpTo := func(n *simulatedNode, to uint64) {
			var batch []*raft.Log
			for ; n.applied < to; n.applied++ {
				if entry := log[n.applied]; entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
					batch = append(batch, entry)
				}
				if log[n.applied].Type != raft.LogNoop {
					n.snapshotIndex = n.applied + 1
				}
			}
			if len(batch) > 0 {
				n.ApplyBatch(batch)
			}
			if to > 0 && log[to-1].Type == raft.LogBarrier {
				n.pendingBarriers = append(n.pendingBarriers, to)
			}
		}
		restore := func(n *simulatedNode, s storedSnapshot) {
			before := n.View().Index()
			err := n.Restore(io.NopCloser(bytes.NewReader(s.state)))
			if older := s.stateIndex < before; older != errors.Is(err, cairn.ErrPrecondition) || !older && err != nil {
				t.Fatalf("a snapshot of entry %d, after entry %d: %v", s.stateIndex, before, err)
			}
			if err == nil {
				n.applied, n.snapshotIndex = s.index, s.index
			}
		}
		start := func(n *simulatedNode) {
			n.applied, n.snapshotIndex = 0, 0
			if len(n.snapshots) == 0 {
				return
			}
			newest := n.newestSnapshot()
			// Like Engine.startRaftInstance, restore the snapshot only if the state machine is
			// behind it.
			if applied, _ := n.appliedIndexes(); newest.index > applied {
				restore(n, newest)
			}
			n.applied, n.snapshotIndex = newest.index, 0
		}
		for range rapid.IntRange(1, 80).Draw(t, "steps") {
			n := nodes[rapid.IntRange(0, 1).Draw(t, "node")]
			switch rapid.IntRange(0, 7).Draw(t, "step") {
			case 0, 1, 2:
				applyUpTo(n, min(entries, n.applied+uint64(rapid.IntRange(1, 12).Draw(t, "batch"))))
			case 3: // Take a snapshot.
				if n.snapshotIndex > 0 {
					var state bytes.Buffer
					if _, err := n.Machine.Snapshot().WriteTo(&state); err != nil {
						t.Fatal(err)
					}
					n.snapshots = append(n.snapshots, storedSnapshot{n.snapshotIndex, n.View().Index(), state.Bytes()})
				}
			case 4: // Restart in place.
				start(n)
			case 5: // Restart from disk.
				n.raftFSM, n.pendingBarriers = &raftFSM{Machine: fsm.New()}, nil
				start(n)
			case 6: // Receive the other node's snapshot.
				if other := nodes[rapid.IntRange(0, 1).Draw(t, "from")]; other != n && len(other.snapshots) > 0 {
					s := rapid.SampledFrom(other.snapshots).Draw(t, "snapshot")
					n.snapshots = append(n.snapshots, s)
					if rapid.Bool().Draw(t, "in time") {
						restore(n, s)
					} else {
						start(n)
					}
				}
			case 7: // Process the pending barrier futures.
				for _, barrier := range n.pendingBarriers {
					n.advanceAppliedIndex(barrier, 0)
				}
				n.pendingBarriers = nil
			}
			check(n)
		}
		for _, n := range nodes {
			applyUpTo(n, entries)
			if check(n); n.View().Digest() != reference.View().Digest() {
				t.Fatalf("at the end the state is %016x, want %016x", n.View().Digest(), reference.View().Digest())
			}
		}
	})
}

func encodeCreateTypeForPropertyTest(t *rapid.T, name string) []byte {
	data := fsm.Encode(fsm.Meta{At: 1, Actor: "user/test"}, &fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles}})
	return data
}
