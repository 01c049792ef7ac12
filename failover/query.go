package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/internal/policy"
)

// maxStandbysPerQuery limits the number of standbys in one SyncStates call. The response has about
// 150 bytes per standby plus the error of its last sync, and gRPC rejects responses over 4 MiB.
const maxStandbysPerQuery = 512

// QueryObstacles asks the standbys' nodes whether anything prevents each standby from taking over.
// It stores the answer, or the query error, in the standby.
func (c *Controller) QueryObstacles(ctx context.Context, standbys []*handover.Standby) {
	queried := make([]*policy.Candidate, len(standbys))
	for i, s := range standbys {
		queried[i] = (*policy.Candidate)(s)
	}
	querySyncStates(ctx, c.config, queried)
}

// querySyncStates concurrently queries the candidates' nodes for their sync state. If a node does
// not respond in time, its standbys get a QueryErr and their state stays unknown. A timeout never
// implies that the node is down.
func querySyncStates(ctx context.Context, config Config, candidates []*policy.Candidate) {
	ctx, cancel := context.WithTimeout(ctx, config.Timing.Ask)
	defer cancel()
	byNode := make(map[cairn.NodeID][]*policy.Candidate)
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

func queryNodeSyncStates(ctx context.Context, config Config, node cairn.NodeID, standbys []*policy.Candidate) {
	ids := make([]cairn.ReplicaID, len(standbys))
	byID := make(map[cairn.ReplicaID]*policy.Candidate, len(standbys))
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
			setSyncState(s, state)
		}
	}
}

// setSyncState stores the sync state that the standby's node reported. If the node does not know the
// age of its data, setSyncState uses the sync point's wall clock time, which is accurate to within the
// clock skew that the cluster allows.
func setSyncState(s *policy.Candidate, state replica.SyncState) {
	point, ok := replica.ParseSyncPoint(state.Newest)
	if !ok {
		return
	}
	s.SyncPoint, s.AsOf = state.Newest, state.AsOf
	s.AddObstacle(state.Obstacle)
	if s.AsOf.IsZero() {
		s.AsOf = point.At
	}
}
