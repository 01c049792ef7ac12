package consensus

import (
	"fmt"
	"sync"
	"weak"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// logPreview caches the result of PreviewLog.
type logPreview struct {
	mu          sync.Mutex
	index, term uint64
	view        weak.Pointer[fsm.View] // weak, because no caller needs it once there is a leader
}

// PreviewLog returns the state after all entries in the local log, committed or not. It does not
// change the state machine.
func (e *Engine) PreviewLog() (*fsm.View, error) {
	p := &e.preview
	p.mu.Lock()
	defer p.mu.Unlock()
	last, term := e.LastLog()
	if v := p.view.Value(); v != nil && p.index == last && p.term == term {
		return v, nil
	}
	applied := e.Applied()
	machine := e.config.Machine.Fork()
	// A snapshot may end with entries that are not commands, and that the log no longer has.
	for index := max(applied, e.stores.snapshots.Newest().Index, machine.View().Index()) + 1; index <= last; index++ {
		var entry raft.Log
		if err := e.stores.logs.GetLog(index, &entry); err != nil {
			return nil, fmt.Errorf("log entry %d: %w", index, err)
		}
		if entry.Type == raft.LogCommand {
			machine.Apply(index, entry.Data)
		}
	}
	v := machine.View()
	p.index, p.term, p.view = last, term, weak.Make(v)
	return v, nil
}
