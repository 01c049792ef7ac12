package node

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/history"
	"github.com/cairn-storage/cairn/internal/iostat"
	"github.com/cairn-storage/cairn/internal/loops"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/usage"
)

// gauges holds the components that periodically measure the node's pools.
type gauges struct {
	free         *pools.FreeSpace
	meter        *usage.Meter
	history      history.Recorder
	io           *iostat.Meter
	localDevices localDevices
}

// newUsageMeter creates the component that measures space usage in the pools. It counts users'
// snapshots, but not the internal snapshots of replication.
func newUsageMeter(state interface{ View() *fsm.View }, tracker *loops.Tracker, logger *slog.Logger) *usage.Meter {
	meter := &usage.Meter{
		Wanted: func(id cairn.SnapshotID) bool { return state.View().Snapshot(id) != nil },
		Logger: logger,
	}
	meter.Observe = func(id cairn.PoolID, err error) {
		tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopUsage, Instance: string(id)}, err)
		tracker.CheckSpace(state.View(), id, func(replica cairn.ReplicaID) (int64, bool) {
			reading, isKnown := meter.Read(id, usage.Place{Replica: replica})
			return reading.Bytes, isKnown
		})
	}
	return meter
}

// usedBytes returns the most recently measured space usage of an exported share, or 0 before the
// first measurement.
func (n *Node) usedBytes(id drivers.ExportID) int64 {
	for _, p := range n.pools.Current() {
		if reading, ok := n.meter.Read(p.ID, usage.Place{Replica: id.Replica, Snapshot: id.Snapshot}); ok {
			return reading.Bytes
		}
	}
	return 0
}

// usageReader queries nodes for their measurements.
type usageReader struct{ storage server.Storage }

// readReplicas implements failover.Config.Used.
func (u usageReader) readReplicas(ctx context.Context, view *fsm.View, replicas []*cairn.Replica) (map[cairn.ReplicaID]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // Nodes respond from memory.
	defer cancel()
	var places []*peerv1.StoragePlace
	for _, r := range replicas {
		places = append(places, &peerv1.StoragePlace{Pool: string(r.Pool), Replica: string(r.ID)})
		for snap := range view.SnapshotsOf(r.Share) {
			places = append(places, &peerv1.StoragePlace{Pool: string(r.Pool), Replica: string(r.ID), Snapshot: string(snap.ID)})
		}
	}
	used, isUnknown := make(map[cairn.ReplicaID]int64), make(map[cairn.ReplicaID]bool)
	for page := range slices.Chunk(places, 5000) { // The size of a message is limited.
		response, err := u.storage.ReadUsage(ctx, replicas[0].Node, &peerv1.ReadUsageRequest{Places: page})
		if err != nil {
			return nil, fmt.Errorf("usage: %w", err)
		}
		for i, place := range page {
			if id, readings := cairn.ReplicaID(place.GetReplica()), response.GetReadings(); i < len(readings) && readings[i].GetKnown() {
				used[id] += max(readings[i].GetBytes(), readings[i].GetExclusive()) // with reservations
			} else {
				isUnknown[id] = true
			}
		}
	}
	for id := range isUnknown {
		delete(used, id)
	}
	return used, nil
}
