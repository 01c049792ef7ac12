package node

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/loops"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/history"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/usage"
)

// gauges measure the node's pools now and then.
type gauges struct {
	free  *freeSpace
	meter *usage.Meter
	past  history.Recorder
}

func (g *gauges) run(ctx context.Context) {
	var running sync.WaitGroup
	running.Go(func() { g.free.run(ctx) })
	running.Go(func() { g.meter.Run(ctx) })
	running.Wait()
}

// newMeter makes a meter that counts the snapshots of users, and not the sync points of replication.
func newMeter(pools []pool, state interface{ View() *fsm.View }, tracker *loops.Tracker, logger *slog.Logger) *usage.Meter {
	m := &usage.Meter{
		Pools:  make(map[cairn.PoolID]func() drivers.Pool),
		Wanted: func(id cairn.SnapshotID) bool { return state.View().Snapshot(id) != nil },
		Observe: func(id cairn.PoolID, err error) {
			tracker.Record(cairn.LoopID{Loop: cairn.LoopUsage, Instance: string(id)}, err)
		},
		Logger: logger,
	}
	for _, p := range pools {
		m.Pools[p.id] = p.storage.pool
	}
	return m
}

// usedBytes returns the newest measurement of an export, or 0 before the first one.
func (n *Node) usedBytes(id drivers.ExportID) int64 {
	for _, p := range n.pools {
		if reading, ok := n.meter.Read(p.id, usage.Place{Replica: id.Replica, Snapshot: id.Snapshot}); ok {
			return reading.Bytes
		}
	}
	return 0
}

// ReadUsage implements peerv1.StorageServiceServer.
func (s *storageService) ReadUsage(_ context.Context, request *peerv1.ReadUsageRequest) (*peerv1.ReadUsageResponse, error) {
	answer := &peerv1.ReadUsageResponse{}
	for _, place := range request.GetPlaces() {
		at := usage.Place{Replica: cairn.ReplicaID(place.GetReplica()), Snapshot: cairn.SnapshotID(place.GetSnapshot())}
		reading, known := s.meter.Read(cairn.PoolID(place.GetPool()), at)
		answer.Readings = append(answer.Readings, &peerv1.UsageReading{
			Known: known, Bytes: reading.Bytes, Exclusive: reading.Exclusive, AgeMs: time.Since(reading.At).Milliseconds(),
		})
	}
	return answer, nil
}

// anyNode returns a function that puts a question to a node which has the disks, or answers it itself.
func anyNode[Q, A any](peers dialer, self cairn.NodeID, here func(context.Context, Q) (A, error),
	there func(peerv1.StorageServiceClient, context.Context, Q, ...grpc.CallOption) (A, error),
) func(context.Context, cairn.NodeID, Q) (A, error) {
	return func(ctx context.Context, node cairn.NodeID, question Q) (answer A, err error) {
		if node == self {
			return here(ctx, question)
		}
		conn, err := peers.Conn(ctx, node)
		if err != nil {
			return answer, err
		}
		answer, err = there(peerv1.NewStorageServiceClient(conn), ctx, question)
		return answer, errs.FromCall(err, true, false)
	}
}
