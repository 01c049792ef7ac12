package loops

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
)

const flushCheckInterval = 5 * time.Second

// WatchFlushes records a failure of cairn.LoopFlush for each replica that listFailures returns,
// until the replica leaves the list or ctx is cancelled.
func (t *Tracker) WatchFlushes(ctx context.Context, listFailures func() map[cairn.ReplicaID]error) {
	var previous map[cairn.ReplicaID]error
	record := func(current map[cairn.ReplicaID]error) {
		for id := range previous {
			if current[id] == nil {
				t.RecordResult(cairn.LoopID{Loop: cairn.LoopFlush, Instance: string(id)}, nil)
			}
		}
		for id, cause := range current {
			t.RecordResult(cairn.LoopID{Loop: cairn.LoopFlush, Instance: string(id)}, fmt.Errorf("unflushed writes may be lost: %w", cause))
		}
		previous = current
	}
	defer record(nil)
	for ctx.Err() == nil {
		record(listFailures())
		select {
		case <-time.After(flushCheckInterval):
		case <-ctx.Done():
		}
	}
}
