// Package wake turns changes of the replicated state into wakes of the actors on one node.
//
// It knows no kind of actor: each kind provides a Source.
package wake

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// gatherDelay is how long changes are gathered before actors are woken. Reports of actors are log
// entries too: with the delay they share one disk write with the requests that arrive meanwhile.
const gatherDelay = 2 * time.Millisecond

// Source yields the actors of a node that the changes concern. nil changes concern all of them.
type Source func(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key]

// Dispatcher wakes the actors of one node. Set its fields before Run.
type Dispatcher struct {
	Node    cairn.NodeID
	Machine *fsm.Machine
	Sources []Source
	// Observers see each batch of changes before any actor is woken. They must not block.
	Observers []func(*fsm.View, []fsm.Change)
	Wake      func(actors.Key)

	mu      sync.Mutex
	pending []fsm.Change
	all     bool // everything may have changed
}

// Run wakes every actor of the node once, and then those that changes concern, until the context is
// cancelled. Changes arrive on the goroutine of the log, which must not wait, so Run batches them.
func (d *Dispatcher) Run(ctx context.Context) {
	signal := make(chan struct{}, 1)
	defer d.Machine.Subscribe(func(changes []fsm.Change) {
		d.gather(changes)
		select {
		case signal <- struct{}{}:
		default: // the pending signal covers this change too
		}
	})()
	d.Dispatch(nil)
	for {
		select {
		case <-ctx.Done():
			return
		case <-signal:
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(gatherDelay):
		}
		if changes, all := d.take(); all {
			d.Dispatch(nil)
		} else if len(changes) > 0 {
			d.Dispatch(changes)
		}
	}
}

// Dispatch wakes the actors that one batch of changes concerns, on the caller's goroutine.
func (d *Dispatcher) Dispatch(changes []fsm.Change) {
	view := d.Machine.View()
	for _, observe := range d.Observers {
		observe(view, changes)
	}
	for _, source := range d.Sources {
		for key := range source(view, d.Node, changes) {
			d.Wake(key)
		}
	}
}

// gather retains the changes of the tables that some Source reads.
func (d *Dispatcher) gather(changes []fsm.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = d.all || changes == nil
	for _, change := range changes {
		switch change.Table {
		case fsm.TableReplicas, fsm.TableShares, fsm.TableSnapshots, fsm.TableTypes, fsm.TableGroups,
			fsm.TableGroupSnapshots, fsm.TableMoves, fsm.TableTasks, fsm.TableRunningTasks:
			d.pending = append(d.pending, change)
		}
	}
}

func (d *Dispatcher) take() (changes []fsm.Change, all bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	changes, all = d.pending, d.all
	d.pending, d.all = nil, false
	return changes, all
}
