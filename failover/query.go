package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/replica"
)

// maxStandbysPerQuery limits the number of standbys in one SyncStates call. The response has about
// 150 bytes per standby plus the error of its last sync, and gRPC rejects responses over 4 MiB.
const maxStandbysPerQuery = 512

// QueryObstacles asks the standbys' nodes whether anything prevents each standby from taking over.
// It stores the answer, or the query error, in the standby.
func (c *Controller) QueryObstacles(ctx context.Context, standbys []*handover.Standby) {
	queried := make([]*standby, len(standbys))
	for i, s := range standbys {
		queried[i] = &standby{Standby: *s}
	}
	querySyncStates(ctx, c.config, queried)
	for i, s := range standbys {
		*s = queried[i].Standby
	}
}

// querySyncStates concurrently queries the candidates' nodes for their sync state. If a node does
// not respond in time, its standbys get a QueryErr and their state stays unknown. A timeout never
// implies that the node is down.
func querySyncStates(ctx context.Context, config Config, candidates []*standby) {
	ctx, cancel := context.WithTimeout(ctx, config.Timing.Ask)
	defer cancel()
	byNode := make(map[cairn.NodeID][]*standby)
	for _, s := range candidates {
		byNode[s.Node.ID] = append(byNode[s.Node.ID], s)
	}
	var calls sync.WaitGroup
	for node, standbys := range byNode {
		for chunk := range slices.Chunk(standbys, maxStandbysPerQuery) {
			calls.Go(func() { queryNodeSyncStates(ctx, config, node, chunk) })
		}
	}
	calls.Wait()
}

func queryNodeSyncStates(ctx context.Context, config Config, node cairn.NodeID, standbys []*standby) {
	ids := make([]cairn.ReplicaID, len(standbys))
	byID := make(map[cairn.ReplicaID]*standby, len(standbys))
	for i, s := range standbys {
		ids[i], byID[s.Row.ID] = s.Row.ID, s
	}
	slices.Sort(ids)
	states, err := config.Asker.SyncStates(ctx, node, ids)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("timed out after %s", config.Timing.Ask)
		}
		for _, s := range standbys {
			s.QueryErr = err
		}
		return
	}
	for _, state := range states {
		if s := byID[state.Replica]; s != nil { // Ignore replicas that were not in the query.
			s.setSyncState(state)
		}
	}
}

// setSyncState stores the sync state that the standby's node reported. A node that restarted after
// its last sync does not know the age of its data. setSyncState then uses the sync point's wall
// clock time, which is accurate to within the clock skew that the cluster allows.
func (s *standby) setSyncState(state replica.SyncState) {
	point, ok := replica.ParseSyncPoint(state.Newest)
	if !ok {
		return
	}
	s.newest, s.point, s.asOf = state.Newest, point, state.AsOf
	s.Obstacle = cmp.Or(s.Obstacle, state.Obstacle)
	if s.asOf.IsZero() {
		s.asOf = point.At
	}
}
