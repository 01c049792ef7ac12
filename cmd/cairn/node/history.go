package node

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/usage"
)

const historyFile = "history"

// recordUsageHistory records the usage of pools and replicas, their I/O and the lag of standbys
// until ctx is cancelled.
func (n *Node) recordUsageHistory(ctx context.Context) {
	path := filepath.Join(n.config.DataDir, historyFile)
	if err := n.history.Load(path); err != nil {
		n.logger.Warn("cannot load the usage history", "error", err)
	}
	// Start the meter only now, because Load replaces what has been recorded.
	var meter sync.WaitGroup
	defer meter.Wait()
	meter.Go(func() { n.io.Run(ctx) })
	n.history.Run(ctx, path, n.recordUsageSample, func(err error) {
		n.newLoopResultRecorder(cairn.LoopHistory)(err)
		if err != nil {
			n.logger.Warn("cannot save the usage history", "error", err)
		}
	})
}

func (n *Node) recordUsageSample(now time.Time) {
	source, view := n.storageMetricsSources(), n.member.View()
	for pool, free := range n.free.Bytes() {
		n.history.RecordLatest("free/"+string(pool), now, float64(free))
	}
	for replica := range view.ReplicasOn(source.ID) {
		if used, known := n.meter.Read(replica.Pool, usage.Place{Replica: replica.ID}); known {
			n.history.RecordLatest("used/"+string(replica.ID), now, float64(used.Bytes))
		}
	}
	for replica, lag := range source.Lags() {
		n.history.RecordPeak("lag/"+string(replica), now, lag.Seconds())
	}
}
