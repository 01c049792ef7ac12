package fsm

import (
	"fmt"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Result is the outcome of a command. It is the same on every node that applies the same log.
type Result struct {
	ID       string // ID of the object that the command created or changed
	Index    uint64
	Replayed bool  // the idempotency token was known, so this is the original result
	Err      error // why the command was rejected; wraps a sentinel of package cairn
	// Each holds one error per part of a multi-part command, in order, with nil for a part that
	// succeeded. A rejected part, like a rejected command, changes nothing.
	Each []error
	// Bundle holds the results of a bundle's commands, in order. All other fields except Index are
	// then empty. It is nil for an entry with a single command.
	Bundle []Result
	// Task is the task that the command started or joined; "" if it has none.
	Task cairn.TaskID
}

// Machine holds the current replicated state. Only the goroutine that applies the log may call
// Apply and Restore. All other methods are safe for concurrent use.
type Machine struct {
	mu          sync.Mutex
	live        *View
	frozen      *View // cached read-only clone of live; nil after a change
	scratch     []byte
	checkpoints checkpoints
	subscribers []*subscriber
}

type subscriber struct{ notify func([]Change) }

// New returns a state machine with an empty state.
func New() *Machine { return &Machine{live: newView()} }

// Apply decodes and applies one log entry, which is a command or a bundle of commands. It panics if
// the entry cannot be decoded or the index does not increase, because continuing would let this
// node's state diverge.
func (m *Machine) Apply(index uint64, entry []byte) Result {
	commands, err := decodeEntry(entry)
	if err != nil {
		panic(fmt.Errorf("fsm: log entry %d: %w", index, err))
	}
	results, changes, subscribers := m.apply(index, commands)
	if len(changes) > 0 {
		for _, s := range subscribers {
			s.notify(changes)
		}
	}
	if len(results) == 1 {
		return results[0]
	}
	return Result{Index: index, Bundle: results}
}

// apply runs the commands of one log entry. It holds the lock throughout, so that each log index
// identifies exactly one state.
func (m *Machine) apply(index uint64, commands []entryCommand) ([]Result, []Change, []*subscriber) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if index <= m.live.index {
		panic(fmt.Errorf("fsm: log entry %d comes after entry %d", index, m.live.index))
	}
	m.live.index = index
	m.frozen = nil
	results := make([]Result, len(commands))
	var changes []Change
	checked := false
	for i, c := range commands {
		tx := newTx(m.live, c.Meta, &m.scratch)
		results[i] = tx.runCommand(c.Command)
		changes = append(changes, tx.changes...)
		if check, ok := c.Command.(*Checkpoint); ok && results[i].Err == nil {
			checked = true
			if m.checkpoints.detectDivergence(check) {
				changes = append(changes, Change{Table: TableDivergence, Key: sortableNumberKey(check.PrevIndex)})
			}
		}
	}
	if checked {
		m.checkpoints.recordDigest(index, m.live.digest)
	}
	return results, changes, m.subscribers
}

// DryRun returns the result that Apply would return now. It runs the same code but discards the
// changes.
func (m *Machine) DryRun(meta Meta, c Command) Result { return m.Draft().Try(meta, c) }

// Draft is a private copy of the state, on which a sequence of commands can be tried. It is not
// safe for concurrent use.
type Draft struct {
	*View   // state after the commands tried so far
	scratch []byte
}

// Draft returns a draft of the current state.
func (m *Machine) Draft() *Draft {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &Draft{View: m.live.clone(forWriting)}
}

// Fork returns an independent machine with the same state, and without subscribers.
func (m *Machine) Fork() *Machine { return &Machine{live: m.Draft().View} }

// Try applies the command to the draft.
func (d *Draft) Try(meta Meta, c Command) Result {
	meta, c, err := Decode(Encode(meta, c)) // Round-trip the command, as the log would.
	if err != nil {
		return Result{Err: err}
	}
	d.index++
	return newTx(d.View, meta, &d.scratch).runCommand(c)
}

// View returns an immutable view of the current state. It is cheap, and the view is cached until
// the next change.
func (m *Machine) View() *View {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.frozen == nil {
		m.frozen = m.live.clone(forReading)
	}
	return m.frozen
}

// Subscribe registers notify to be called, in log order, after every entry that changes rows. After
// a restore, notify is called once with nil, because any row may have changed. It runs on the
// goroutine that applies the log, so it must not block or call Apply; it may call View. A call that
// has started may still be running when cancel returns.
func (m *Machine) Subscribe(notify func(changes []Change)) (cancel func()) {
	s := &subscriber{notify}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.subscribers = append(slices.Clip(m.subscribers), s)
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.subscribers = slices.DeleteFunc(slices.Clone(m.subscribers), func(other *subscriber) bool { return other == s })
	}
}

// Divergence returns the log index of the first checkpoint at which this node's state was found to
// differ from the leader's. It is cleared by Restore, which replaces the state.
func (m *Machine) Divergence() (index uint64, diverged bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.checkpoints.divergedAt, m.checkpoints.divergedAt != 0
}
