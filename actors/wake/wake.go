// Package wake wakes the actors on a node when the replicated state changes.
//
// The package does not depend on any kind of actor. Each kind provides a Source.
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

// batchDelay is how long changes are batched before actors are woken. The actors' reports are log
// entries too, and the delay lets them share one disk write with requests that arrive meanwhile.
const batchDelay = 2 * time.Millisecond

// Source yields the keys of a node's actors that the changes affect. nil changes affect all actors.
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
	all     bool // True if anything may have changed.
}

// Run wakes every actor of the node once, and then wakes the actors that each change affects, until
// ctx is cancelled. Changes arrive on the goroutine that applies the Raft log, which must not
// block, so Run batches them.
func (d *Dispatcher) Run(ctx context.Context) {
	signal := make(chan struct{}, 1)
	defer d.Machine.Subscribe(func(changes []fsm.Change) {
		d.queueChanges(changes)
		select {
		case signal <- struct{}{}:
		default: // A signal is already pending and covers this change.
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
		case <-time.After(batchDelay):
		}
		if changes, all := d.takePendingChanges(); all {
			d.Dispatch(nil)
		} else if len(changes) > 0 {
			d.Dispatch(changes)
		}
	}
}

// Dispatch synchronously wakes the actors that one batch of changes affects.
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

// queueChanges adds changes to the pending batch. It skips tables that no Source reads.
func (d *Dispatcher) queueChanges(changes []fsm.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = d.all || changes == nil
	for _, change := range changes {
		switch change.Table {
		case fsm.TableReplicas, fsm.TableShares, fsm.TableSnapshots, fsm.TableTypes, fsm.TableProjects, fsm.TableGroups,
			fsm.TableGroupSnapshots, fsm.TableMoves, fsm.TableTasks, fsm.TableRunningTasks, fsm.TableShareServers, fsm.TableNodes:
			d.pending = append(d.pending, change)
		}
	}
}

func (d *Dispatcher) takePendingChanges() (changes []fsm.Change, all bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	changes, all = d.pending, d.all
	d.pending, d.all = nil, false
	return changes, all
}
