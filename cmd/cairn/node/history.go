package node

import (
	"context"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/usage"
)

// remember records how full pools and replicas are, and how far standbys lag, until the context ends.
func (n *Node) remember(ctx context.Context) {
	path := filepath.Join(n.config.DataDir, "history")
	if err := n.past.Load(path); err != nil {
		n.logger.Warn("the use of the last day is not known", "error", err)
	}
	n.past.Run(ctx, path, n.noteUse, func(err error) {
		n.observe(cairn.LoopHistory)(err)
		if err != nil {
			n.logger.Warn("the use of the last day is not kept", "error", err)
		}
	})
}

func (n *Node) noteUse(now time.Time) {
	seen, view := n.watched(), n.member.View()
	for pool, free := range n.free.Bytes() {
		n.past.Last("free/"+string(pool), now, float64(free))
	}
	for replica := range view.ReplicasOn(seen.ID) {
		if used, known := n.meter.Read(replica.Pool, usage.Place{Replica: replica.ID}); known {
			n.past.Last("used/"+string(replica.ID), now, float64(used.Bytes))
		}
	}
	for replica, lag := range seen.Lags() {
		n.past.Peak("lag/"+string(replica), now, lag.Seconds())
	}
}
