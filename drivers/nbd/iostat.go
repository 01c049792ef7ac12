package nbd

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// CollectIO calls add with the reads and writes of each exported volume. It skips snapshots.
func (e *Exporter) CollectIO(add func(cairn.ReplicaID, iostat.Reading)) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	for id, v := range e.volumes {
		if id.Snapshot == "" {
			add(id.Replica, v.io.Reading())
		}
	}
}

// startRequest marks a request as admitted. time.Since reads one clock, and time.Now two.
func (v *volume) startRequest(q *request) { q.startedAt = max(1, time.Since(v.openedAt)) }

// countRequest counts a finished request, if it is a read or write that was admitted.
func (v *volume) countRequest(q request) {
	if q.startedAt == 0 || q.command != cmdRead && q.command != cmdWrite {
		return
	}
	direction := &v.io.Reads
	if q.command == cmdWrite {
		direction = &v.io.Writes
	}
	direction.AddBytes(int(q.length))
	direction.AddOp(max(0, time.Since(v.openedAt)-q.startedAt))
}
