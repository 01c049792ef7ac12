package cli

import (
	"context"
	"strings"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ListReplicas reports two standbys for the share "docs": one that is readable and one that is
// still receiving data.
func (srv *fakeServer) ListReplicas(_ context.Context, in *pb.ListReplicasRequest) (*pb.ListReplicasResponse, error) {
	return withLock(srv, func() (*pb.ListReplicasResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err != nil {
			return nil, err
		}
		resp := &pb.ListReplicasResponse{Replicas: []*pb.ReplicaSync{{Replica: share.GetReplicas()[0]}}}
		if resp.MinCopies = share.GetMinCopies(); resp.GetMinCopies() > 0 {
			for _, r := range share.GetReplicas()[1:] {
				resp.Replicas = append(resp.Replicas, &pb.ReplicaSync{Replica: r})
			}
		}
		if share.GetName() == "docs" {
			resp.Replicas = append(resp.Replicas, &pb.ReplicaSync{
				Replica: &pb.Replica{
					Id: "r3", Node: "n2", Pool: "data", State: "in_sync", Epoch: 1, Settled: true,
					Locations: []*pb.ExportLocation{{Url: "https://10.0.0.9:7452/replicas/r3/", ReadOnly: true}},
				},
				LagMs: 2300, LagBytes: 4 << 20,
			}, &pb.ReplicaSync{
				Replica: &pb.Replica{Id: "r4", Node: "n3", Pool: "data", State: "out_of_sync", Epoch: 1}, LagMs: -1, LagBytes: -1, Received: 1 << 20, Total: 1 << 30,
			})
		}
		return resp, nil
	})
}

// DrillShare fakes a failover test. It reports a content mismatch for the share "media", and
// success for other shares.
func (srv *fakeServer) DrillShare(_ context.Context, in *pb.DrillShareRequest) (*pb.DrillShareResponse, error) {
	return withLock(srv, func() (*pb.DrillShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err != nil {
			return nil, err
		}
		resp := &pb.DrillShareResponse{
			Replica:  &pb.Replica{Id: "r3", Node: "n2", Pool: "data", State: "in_sync", Epoch: 1, Settled: true},
			Snapshot: "sync-00000001-00000007-019900000000", CloneMs: 41, ExportMs: 44, RtoMs: 57, RpoMs: 2300, RpoBytes: 4 << 20,
			Sha256: strings.Repeat("ab", 32), SourceSha256: strings.Repeat("ab", 32), Files: 12, Bytes: 3 << 20, Identical: true,
		}
		if share.GetName() == "media" {
			resp.Identical, resp.SourceSha256, resp.RpoMs = false, strings.Repeat("cd", 32), -1
		}
		return resp, nil
	})
}

// addMirrors gives the volume "db" a mirror in each state.
func (srv *fakeServer) addMirrors() {
	for _, s := range srv.shares {
		if s.GetName() == "db" {
			s.Scrub = &pb.Scrub{
				Checksums: "complete",
				EndedAt:   s.GetCreatedAt(), Result: "compared 3 replicas, repaired 4KiB", Task: &pb.Task{Step: "comparing", Received: 1 << 30, Total: 2 << 30},
			}
			s.MinCopies, s.Replicas = 2, append(s.Replicas,
				&pb.Replica{Id: "m2", Node: "n2", Pool: "data", State: "in_sync", Mirror: &pb.Mirror{State: "in_sync", LatencyUs: 250}},
				&pb.Replica{Id: "m3", Node: "n3", Pool: "data", State: "out_of_sync", Mirror: &pb.Mirror{State: "catching_up", Compared: 1 << 20, Total: 1 << 30, RemainingMs: 300_000}},
				&pb.Replica{Id: "m4", Node: "n4", Pool: "data", State: "out_of_sync", Mirror: &pb.Mirror{State: "out_of_sync", Error: "connection refused"}})
		}
	}
}

// RetypeShare fakes the conversion to a type without replication. Its standbys are already gone.
func (srv *fakeServer) RetypeShare(_ context.Context, in *pb.RetypeShareRequest) (*pb.RetypeShareResponse, error) {
	return withLock(srv, func() (*pb.RetypeShareResponse, error) {
		share, err := srv.findShare(in.GetShare())
		if err != nil {
			return nil, err
		}
		share.Type, share.Replicas, share.MinCopies = in.GetType(), share.GetReplicas()[:1], 0
		return &pb.RetypeShareResponse{Share: share}, nil
	})
}
