package node

import (
	"context"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/history"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/usage"
)

// noteInterval is how often the node notes how full its pools are.
const noteInterval = 15 * time.Second

// remember notes how full pools and replicas are, and how far standbys are behind, until the context ends. A restart costs what was noted since the last step.
func (n *Node) remember(ctx context.Context) {
	path := filepath.Join(n.config.DataDir, "history")
	if err := n.past.Load(path); err != nil {
		n.logger.Warn("the use of the last day is not known", "error", err)
	}
	save := func() {
		err := n.past.Save(path, time.Now())
		n.observe(cairn.LoopHistory)(err)
		if err != nil {
			n.logger.Warn("the use of the last day is not kept", "error", err)
		}
	}
	defer save()
	tick := time.NewTicker(noteInterval)
	defer tick.Stop()
	for saved := time.Now(); ; {
		n.noteUse(time.Now())
		if time.Since(saved) >= history.Step {
			save()
			saved = time.Now()
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) noteUse(now time.Time) {
	seen, view := n.watched(), n.member.View()
	for pool, free := range n.free.bytes() {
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

// ReadHistory implements peerv1.StorageServiceServer.
func (s *storageService) ReadHistory(_ context.Context, request *peerv1.ReadHistoryRequest) (*peerv1.ReadHistoryResponse, error) {
	answer := &peerv1.ReadHistoryResponse{}
	for _, name := range request.GetNames() {
		one := &peerv1.HistorySeries{}
		if series, known := s.past.Read(name, time.Now()); known {
			one = &peerv1.HistorySeries{Began: series.Began.UnixNano(), Step: int64(history.Step), Values: series.Values}
		}
		answer.Series = append(answer.Series, one)
	}
	return answer, nil
}
