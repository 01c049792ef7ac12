package peer

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/history"
	"github.com/cairn-storage/cairn/internal/iostat"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/usage"
)

// Storage serves the requests that need access to this node's disks.
type Storage struct {
	peerv1.UnimplementedStorageServiceServer
	Pools   pools.Set
	Viewer  replica.Viewer
	Meter   *usage.Meter
	History *history.Recorder
	Self    cairn.NodeID
	IO      *iostat.Meter
	// Manager, if set, supplies the pools instead of Pools, and can add and remove them.
	Manager PoolManager
	// OpenFiles queries the Samba of a share server, or the node's own if the ID is empty.
	OpenFiles func(context.Context, cairn.ShareServerID, drivers.OpenFilesQuery) ([]drivers.OpenFile, error)

	active activeShares
}

// ClusterWideStorage returns the functions through which the API server reaches the disks of any
// node.
func (s *Storage) ClusterWideStorage(peers Dialer, self cairn.NodeID) server.Storage {
	replace := newLocalOrRemoteCall(peers, self, s.replacePool, peerv1.StorageServiceClient.ReplaceStorage)
	survey := newLocalOrRemoteCall(peers, self, s.listUnmanagedPoolObjects, peerv1.StorageServiceClient.SurveyStorage)
	return server.Storage{
		ReplacePool: func(ctx context.Context, id cairn.PoolID, dry bool) error {
			node, _ := id.Split()
			_, err := replace(ctx, node, &peerv1.ReplaceStorageRequest{Pool: string(id), DryRun: dry})
			return err
		},
		SurveyPool: func(ctx context.Context, request *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error) {
			node, _ := cairn.PoolID(request.GetPool()).Split()
			return survey(ctx, node, request)
		},
		AddPool:      newLocalOrRemoteCall(peers, self, s.addPool, peerv1.StorageServiceClient.AddStorage),
		RemovePool:   newLocalOrRemoteCall(peers, self, s.removePool, peerv1.StorageServiceClient.RemoveStorage),
		ReadUsage:    newLocalOrRemoteCall(peers, self, s.ReadUsage, peerv1.StorageServiceClient.ReadUsage),
		ReadHistory:  newLocalOrRemoteCall(peers, self, s.ReadHistory, peerv1.StorageServiceClient.ReadHistory),
		ReadActivity: newLocalOrRemoteCall(peers, self, s.ReadActivity, peerv1.StorageServiceClient.ReadActivity),

		QueryOpenFiles: newLocalOrRemoteCall(peers, self, s.queryOpenFiles, peerv1.StorageServiceClient.QueryOpenFiles),
	}
}

// ReplaceStorage implements peerv1.StorageServiceServer.
func (s *Storage) ReplaceStorage(ctx context.Context, request *peerv1.ReplaceStorageRequest) (*peerv1.ReplaceStorageResponse, error) {
	response, err := s.replacePool(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return response, nil
}

func (s *Storage) replacePool(ctx context.Context, request *peerv1.ReplaceStorageRequest) (*peerv1.ReplaceStorageResponse, error) {
	pool := s.findPool(cairn.PoolID(request.GetPool()))
	if pool == nil {
		return nil, fmt.Errorf("is not in the configuration of its node; add it there and restart the server: %w", cairn.ErrPrecondition)
	}
	return &peerv1.ReplaceStorageResponse{}, pool.Replace(ctx, request.GetDryRun())
}

// ReadUsage implements peerv1.StorageServiceServer.
func (s *Storage) ReadUsage(_ context.Context, request *peerv1.ReadUsageRequest) (*peerv1.ReadUsageResponse, error) {
	response := &peerv1.ReadUsageResponse{}
	for _, place := range request.GetPlaces() {
		at := usage.Place{Replica: cairn.ReplicaID(place.GetReplica()), Snapshot: cairn.SnapshotID(place.GetSnapshot())}
		reading, known := s.Meter.Read(cairn.PoolID(place.GetPool()), at)
		response.Readings = append(response.Readings, &peerv1.UsageReading{
			Known: known, Bytes: reading.Bytes, Exclusive: reading.Exclusive, AgeMs: time.Since(reading.At).Milliseconds(),
		})
	}
	return response, nil
}

// ReadHistory implements peerv1.StorageServiceServer.
func (s *Storage) ReadHistory(_ context.Context, request *peerv1.ReadHistoryRequest) (*peerv1.ReadHistoryResponse, error) {
	response := &peerv1.ReadHistoryResponse{}
	for _, name := range request.GetNames() {
		one := &peerv1.HistorySeries{}
		if series, known := s.History.Read(name, time.Now()); known {
			one = &peerv1.HistorySeries{Began: series.Began.UnixNano(), Step: int64(history.Step), Values: series.Values}
		}
		response.Series = append(response.Series, one)
	}
	return response, nil
}
