package export

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// CollectIO calls add with the reads and writes of each exported volume. It skips snapshots.
func (t *Table) CollectIO(add func(cairn.ReplicaID, iostat.Reading)) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for id, v := range t.volumes {
		if id.Snapshot == "" {
			add(id.Replica, v.io.Reading())
		}
	}
}

// Now returns the start time of a request for CountRequest, which is never 0. time.Since reads one
// clock, and time.Now two.
func (v *Volume) Now() time.Duration { return max(1, time.Since(v.openedAt)) }

// CountRequest counts a finished request, if it is a read or write that has a start time.
func (v *Volume) CountRequest(q client.Request, startedAt time.Duration) {
	if startedAt == 0 || q.Command != client.Read && q.Command != client.Write {
		return
	}
	direction := &v.io.Reads
	if q.Command == client.Write {
		direction = &v.io.Writes
	}
	direction.AddBytes(int(q.Length))
	direction.AddOp(max(0, time.Since(v.openedAt)-startedAt))
}
