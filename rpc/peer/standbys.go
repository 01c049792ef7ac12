package peer

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/replication"
	"github.com/cairn-storage/cairn/rpc/server"
)

// Standbys implements server.Replication. It reports replication progress, and runs forced
// failovers and failover tests (drills).
type Standbys struct {
	Client   *replication.Client
	Failover *leader.Leader
}

// SyncStates implements server.Replication.
func (s *Standbys) SyncStates(ctx context.Context, node cairn.NodeID, ids []cairn.ReplicaID) ([]server.SyncState, error) {
	states, err := s.Client.SyncStates(ctx, node, ids)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	out := make([]server.SyncState, len(states))
	for i, state := range states {
		out[i] = server.SyncState{
			Replica: state.Replica, Lag: -1, Behind: state.Behind, Received: state.Received, Total: state.Total, Error: state.Error,
			LeftOut: state.LeftOut, Pause: state.Pause, Obstacle: state.Obstacle,
		}
		if !state.AsOf.IsZero() {
			out[i].Lag = max(0, now.Sub(state.AsOf))
		}
	}
	return out, nil
}

// Waits returns the reason why a share has not failed over yet. It implements server.Replication.
func (s *Standbys) Waits(share cairn.ShareID) string { return s.Failover.Reason(share) }

// Force fails a share over to the replica. It implements server.Replication.
func (s *Standbys) Force(ctx context.Context, meta fsm.Meta, share cairn.ShareID, replica cairn.ReplicaID) (time.Duration, error) {
	return s.Failover.Force(ctx, meta, share, replica)
}

// Drill implements server.Replication.
func (s *Standbys) Drill(ctx context.Context, node cairn.NodeID, standby cairn.ReplicaID) (server.Drill, error) {
	drill, err := s.Client.Drill(ctx, node, standby)
	if err != nil {
		return server.Drill{}, err
	}
	content := func(c replica.Content) server.Content {
		return server.Content{SHA256: c.SHA256[:], Files: c.Files, Bytes: c.Bytes}
	}
	return server.Drill{
		Snapshot: drill.Snapshot, Cloned: drill.Cloned, Exported: drill.Exported, Answered: drill.Answered,
		Lag: drill.Lag, Behind: drill.Behind, Content: content(drill.Content), Source: content(drill.Source),
	}, nil
}
