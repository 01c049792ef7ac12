package cli

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (srv *fakeServer) GetClusterStatus(context.Context, *pb.GetClusterStatusRequest) (*pb.GetClusterStatusResponse, error) {
	return &pb.GetClusterStatusResponse{
		Id: "c1", Name: "lab", AnsweredBy: "n2", Leader: "n1", Term: 7, AppliedIndex: 1234, Digest: "00ff12",
		Members: []*pb.Member{
			{Node: "n1", Address: "10.0.0.1:7450", Role: "leader", State: "up", LastIndex: 1234},
			{Node: "n2", Address: "10.0.0.2:7450", Role: "voter", State: "down", ClockOffsetMs: -12, LastIndex: 1200},
		},
	}, nil
}

func (srv *fakeServer) TransferLeadership(_ context.Context, in *pb.TransferLeadershipRequest) (*pb.TransferLeadershipResponse, error) {
	if in.GetNode() == "" && !in.GetMutation().GetDryRun() {
		return &pb.TransferLeadershipResponse{Leader: "n2"}, nil
	}
	return &pb.TransferLeadershipResponse{Leader: in.GetNode()}, nil
}

func (srv *fakeServer) Why(context.Context, *pb.WhyRequest) (*pb.WhyResponse, error) {
	return &pb.WhyResponse{
		Summary: "share media is being extended and waits for space in its pool.",
		Lines: []*pb.WhyLine{
			{Topic: "task", Text: "extend to 2GiB, running for 3m"}, {Topic: "last error", Text: "pool n1/data is full:\n0 bytes are left"},
			{Topic: "next attempt", Text: "in 12s on n1"},
		},
	}, nil
}

func (srv *fakeServer) ExplainPlacement(_ context.Context, in *pb.ExplainPlacementRequest) (*pb.ExplainPlacementResponse, error) {
	rejected := &pb.PlacementVerdict{Pool: "n2/data", Filter: "frozen", Reason: "the pool takes no new replicas"}
	if in.GetZone() == "b" {
		return &pb.ExplainPlacementResponse{Verdicts: []*pb.PlacementVerdict{rejected}}, nil
	}
	return &pb.ExplainPlacementResponse{Chosen: "n1/data", Verdicts: []*pb.PlacementVerdict{{
		Pool: "n1/data", Accepted: true, Score: 1.25,
		Terms: []*pb.PlacementTerm{{Name: "free", Value: 0.75, Weight: 1}, {Name: "leaders", Value: 0.5, Weight: 1}},
	}, rejected}}, nil
}

func (srv *fakeServer) SimulateLoss(_ context.Context, in *pb.SimulateLossRequest) (*pb.SimulateLossResponse, error) {
	if in.GetNodes()[0] != "n1" {
		return &pb.SimulateLossResponse{}, nil
	}
	return &pb.SimulateLossResponse{Replicas: []*pb.LostReplica{
		{Project: "web", Share: "docs", Format: "files", Pool: "n1/data", Active: "n2/data", Automatic: true, NewPool: "n3/data"},
		{Project: "web", Share: "db", Format: "block", Pool: "n1/data", Reason: "there is no other complete replica to copy"},
	}}, nil
}

func (srv *fakeServer) PlanRebalance(_ context.Context, in *pb.PlanRebalanceRequest) (*pb.PlanRebalanceResponse, error) {
	return withLock(srv, func() (*pb.PlanRebalanceResponse, error) {
		docs := srv.shares[0]
		if in.GetRoles() {
			return &pb.PlanRebalanceResponse{Shifts: []*pb.Shift{{
				Id: docs.GetId(), Project: docs.GetProject(), Share: docs.GetName(), Format: docs.GetFormat(), Size: docs.GetSize(), Replica: "r2", From: "n1/data", To: "n2/data",
			}}}, nil
		}
		if docs.GetReplicas()[0].GetNode() != "n1" {
			return &pb.PlanRebalanceResponse{}, nil
		}
		return &pb.PlanRebalanceResponse{Shifts: []*pb.Shift{{
			Id: docs.GetId(), Project: docs.GetProject(), Share: docs.GetName(), Format: docs.GetFormat(), Size: docs.GetSize(), Replica: docs.GetReplicas()[0].GetId(),
			From: "n1/data", To: "n2/data",
		}}}, nil
	})
}

// StartRebalance returns a running task, which WaitTask later reports as succeeded.
func (srv *fakeServer) StartRebalance(ctx context.Context, in *pb.StartRebalanceRequest) (*pb.StartRebalanceResponse, error) {
	plan, err := srv.PlanRebalance(ctx, &pb.PlanRebalanceRequest{Roles: in.GetRoles()})
	task := &pb.Task{Id: newDegradedTestShare().GetTask().GetId(), Kind: "rebalance", State: "running", Etag: "0"}
	return &pb.StartRebalanceResponse{Shifts: plan.GetShifts(), Task: task}, err
}

func (srv *fakeServer) CreateNodeToken(_ context.Context, in *pb.CreateNodeTokenRequest) (*pb.CreateNodeTokenResponse, error) {
	if in.GetMutation().GetDryRun() {
		return &pb.CreateNodeTokenResponse{ExpiresAt: timestampAgo(-time.Hour)}, nil
	}
	return &pb.CreateNodeTokenResponse{Token: "eyJzZWNyZXQiOiJ4In0", Id: tokenID, ExpiresAt: timestampAgo(-time.Hour)}, nil
}

func (srv *fakeServer) ListNodeTokens(context.Context, *pb.ListNodeTokensRequest) (*pb.ListNodeTokensResponse, error) {
	return &pb.ListNodeTokensResponse{Tokens: []*pb.NodeToken{{Id: tokenID, Name: "n3", ExpiresAt: timestampAgo(-30 * time.Minute)}}}, nil
}

func (srv *fakeServer) DeleteNodeToken(context.Context, *pb.DeleteNodeTokenRequest) (*pb.DeleteNodeTokenResponse, error) {
	return &pb.DeleteNodeTokenResponse{}, nil
}

func (srv *fakeServer) ListNodes(context.Context, *pb.ListNodesRequest) (*pb.ListNodesResponse, error) {
	return &pb.ListNodesResponse{Nodes: srv.nodes}, nil
}

func (srv *fakeServer) findNode(key string) (*pb.Node, error) {
	return findByNameOrID(srv.nodes, "node", key, (*pb.Node).GetId)
}

func (srv *fakeServer) GetNode(_ context.Context, in *pb.GetNodeRequest) (*pb.GetNodeResponse, error) {
	node, err := srv.findNode(in.GetNode())
	return &pb.GetNodeResponse{Node: node, Pools: srv.pools[:1]}, err
}

func (srv *fakeServer) DrainNode(_ context.Context, in *pb.DrainNodeRequest) (*pb.DrainNodeResponse, error) {
	return withLock(srv, func() (*pb.DrainNodeResponse, error) {
		node, err := srv.findNode(in.GetNode())
		if err != nil {
			return nil, err
		}
		if !in.GetMutation().GetDryRun() {
			srv.applyNextStateChange(node.GetId())
		}
		node.Draining = !in.GetUndo()
		return &pb.DrainNodeResponse{Node: node, Shares: srv.sharesOnNode, Staying: srv.drainBlockers}, nil
	})
}

func (srv *fakeServer) RemoveNode(_ context.Context, in *pb.RemoveNodeRequest) (*pb.RemoveNodeResponse, error) {
	return withLock(srv, func() (*pb.RemoveNodeResponse, error) {
		if len(srv.sharesOnNode) > 0 && !in.GetForce() {
			return nil, errs.ToStatus(fmt.Errorf("node n1: has the only replica of default/docs: %w", cairn.ErrInUse))
		}
		return &pb.RemoveNodeResponse{LostShares: srv.sharesOnNode, Notes: []string{"warning: two nodes remain"}}, nil
	})
}

func (srv *fakeServer) CheckNodeStop(_ context.Context, in *pb.CheckNodeStopRequest) (*pb.CheckNodeStopResponse, error) {
	if in.GetNode() == "n1" {
		return &pb.CheckNodeStopResponse{Reasons: []string{"1 of 2 voters would be left: no quorum", "share docs would not be served"}}, nil
	}
	return &pb.CheckNodeStopResponse{Ok: true}, nil
}

func (srv *fakeServer) ListPools(context.Context, *pb.ListPoolsRequest) (*pb.ListPoolsResponse, error) {
	return &pb.ListPoolsResponse{Pools: srv.pools}, nil
}

func (srv *fakeServer) GetPool(_ context.Context, in *pb.GetPoolRequest) (*pb.GetPoolResponse, error) {
	pool, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName)
	return &pb.GetPoolResponse{Pool: pool}, err
}

func (srv *fakeServer) FreezePool(_ context.Context, in *pb.FreezePoolRequest) (*pb.FreezePoolResponse, error) {
	pool, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName)
	if err != nil {
		return nil, err
	}
	pool.Frozen = !in.GetThaw()
	return &pb.FreezePoolResponse{Pool: pool}, nil
}

func (srv *fakeServer) AddPool(_ context.Context, in *pb.AddPoolRequest) (*pb.AddPoolResponse, error) {
	if pool, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName); err == nil {
		return &pb.AddPoolResponse{Pool: pool, Unchanged: true}, nil
	}
	return &pb.AddPoolResponse{Pool: &pb.Pool{Name: in.GetPool(), Driver: "dir", Location: in.GetLocation(), Added: true}}, nil
}

func (srv *fakeServer) RemovePool(_ context.Context, in *pb.RemovePoolRequest) (*pb.RemovePoolResponse, error) {
	pool, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName)
	return &pb.RemovePoolResponse{Pool: pool}, err
}

func (srv *fakeServer) ReplacePool(_ context.Context, in *pb.ReplacePoolRequest) (*pb.ReplacePoolResponse, error) {
	pool, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName)
	if err != nil {
		return nil, err
	}
	return &pb.ReplacePoolResponse{Pool: pool, LostShares: []string{"default/scratch", "default/db"}, RecoverableShares: []string{"default/db"}, TakenOver: []string{"default/docs", "default/media"}, Refetched: 3}, nil
}

// ListPoolObjects returns two pages of objects for n1/data, and none for other pools.
func (srv *fakeServer) ListPoolObjects(_ context.Context, in *pb.ListPoolObjectsRequest) (*pb.ListPoolObjectsResponse, error) {
	if _, err := findByNameOrID(srv.pools, "pool", in.GetPool(), (*pb.Pool).GetName); err != nil {
		return nil, err
	}
	switch {
	case in.GetPool() != "n1/data":
		return &pb.ListPoolObjectsResponse{}, nil
	case in.GetPageToken() == "":
		return &pb.ListPoolObjectsResponse{NextPageToken: "more", Objects: []*pb.PoolObject{
			{Name: "db disk", Format: "block", Size: 20 << 30}, {Name: "odd", Format: "block", Size: 1 << 30 / 3}, {Name: "it's $HOME", Format: "files", Size: 5},
		}}, nil
	}
	return &pb.ListPoolObjectsResponse{Objects: []*pb.PoolObject{
		{Name: "large", Format: "files", Size: -1}, {Name: "zvol", Format: "block", Size: 1 << 30, Unfit: "is a zvol"},
		{Name: "daily_00:00", Format: "files", Size: 1 << 20, Share: "docs", Project: "default"},
		newOrphanShare(), {Name: lostVolumeID, Format: "block", Size: 20 << 30, Orphan: &pb.Orphan{}},
		{Name: oldCopyID, Format: "files", Size: 1 << 30, Orphan: &pb.Orphan{CopyOf: "default/docs"}},
	}}, nil
}

const (
	lostShareID  = "01990000-0000-7000-8000-0000000000a1"
	lostVolumeID = "01990000-0000-7000-8000-0000000000a2"
	oldCopyID    = "01990000-0000-7000-8000-0000000000a3"
)

func newOrphanShare() *pb.PoolObject {
	return &pb.PoolObject{Name: lostShareID, Format: "files", Size: 1 << 30, Pool: "n1/data", Orphan: &pb.Orphan{
		FormerShare: "team-a/plans", Snapshots: 2, CreatedAt: timestampAgo(48 * time.Hour), NewestSnapshotAt: timestampAgo(time.Hour),
	}}
}

func (srv *fakeServer) DeletePoolObject(_ context.Context, in *pb.DeletePoolObjectRequest) (*pb.DeletePoolObjectResponse, error) {
	if in.GetObject() != lostShareID {
		return nil, errs.ToStatus(fmt.Errorf("pool %s: has no orphan %s: %w", in.GetPool(), in.GetObject(), cairn.ErrNotFound))
	}
	return &pb.DeletePoolObjectResponse{Object: newOrphanShare(), Id: "gone", Event: srv.lastEventSeq()}, nil
}

func newTestShareType() *pb.ShareType {
	return &pb.ShareType{
		Name: "default", Description: "what every cluster begins with", Format: "files", CreatedAt: timestampAgo(400 * 24 * time.Hour),
		Specs: map[string]string{"snapshot_support": "true", "driver": "dir"},
	}
}

func (srv *fakeServer) CreateType(_ context.Context, in *pb.CreateTypeRequest) (*pb.CreateTypeResponse, error) {
	created := proto.Clone(in.GetType()).(*pb.ShareType)
	created.CreatedAt = timestampAgo(0)
	return &pb.CreateTypeResponse{Type: created}, nil
}

func (srv *fakeServer) ListTypes(_ context.Context, in *pb.ListTypesRequest) (*pb.ListTypesResponse, error) {
	listed := newTestShareType()
	if in.GetIncludeCapacity() {
		listed.Capacity = &pb.GetCapacityResponse{Available: 20 << 30, Largest: 10<<30 - 1, Replicas: 1, Protection: "1 replica: the data is lost with its disk"}
	}
	return &pb.ListTypesResponse{Types: []*pb.ShareType{listed}, ProtectingTypes: map[string]string{"webdav": "replicated", "nbd": "mirrored"}}, nil
}

func (srv *fakeServer) GetType(_ context.Context, in *pb.GetTypeRequest) (*pb.GetTypeResponse, error) {
	if in.GetName() == "replicated" {
		return &pb.GetTypeResponse{Type: &pb.ShareType{Name: in.GetName(), Specs: map[string]string{"failover": "auto", "replication_type": "dr"}}}, nil
	}
	return &pb.GetTypeResponse{Type: newTestShareType()}, nil
}

func (srv *fakeServer) UpdateType(context.Context, *pb.UpdateTypeRequest) (*pb.UpdateTypeResponse, error) {
	return &pb.UpdateTypeResponse{Type: newTestShareType()}, nil
}

func (srv *fakeServer) DeleteType(context.Context, *pb.DeleteTypeRequest) (*pb.DeleteTypeResponse, error) {
	return &pb.DeleteTypeResponse{}, nil
}

func newTestQuota() *pb.Quota {
	return &pb.Quota{
		Project: "team-a", Limits: &pb.Amounts{Shares: 10, Bytes: 1 << 40, Snapshots: -1, SnapshotBytes: -1},
		Usage:        &pb.Amounts{Shares: 2, Bytes: 2560 << 20, Snapshots: 1, SnapshotBytes: 1 << 30},
		VolumeLimits: &pb.VolumeLimits{Volumes: proto.Int64(5)}, VolumeUsage: &pb.Amounts{Shares: 3, Bytes: 3 << 30},
		FootprintLimits: &pb.Footprint{Records: 100_000, MetadataBytes: 32 << 20}, Footprint: &pb.Footprint{Records: 8, MetadataBytes: 2048},
	}
}

func (srv *fakeServer) GetQuota(_ context.Context, req *pb.GetQuotaRequest) (*pb.GetQuotaResponse, error) {
	quota := newTestQuota()
	if req.GetProject() == "scoped" {
		quota.ScopedLimits = newTestLimits()
	}
	return &pb.GetQuotaResponse{Quota: quota}, nil
}

func (srv *fakeServer) SetQuota(context.Context, *pb.SetQuotaRequest) (*pb.SetQuotaResponse, error) {
	return &pb.SetQuotaResponse{Quota: newTestQuota()}, nil
}

func newTestLimits() []*pb.Limit {
	return []*pb.Limit{
		{Resource: "snapshots", Limit: 50, Used: 1},
		{Resource: "logical-size", Limit: -1, Used: 2560 << 20},
		{Resource: "shares", TypeId: "t1", Type: "gold", Limit: 5, Used: 1, Own: true},
		{Resource: "size", User: "ann", Limit: 10 << 30, Used: 1 << 30, Own: true},
	}
}

func (srv *fakeServer) ListLimits(context.Context, *pb.ListLimitsRequest) (*pb.ListLimitsResponse, error) {
	return &pb.ListLimitsResponse{Limits: newTestLimits()}, nil
}

func (srv *fakeServer) SetLimits(context.Context, *pb.SetLimitsRequest) (*pb.SetLimitsResponse, error) {
	return &pb.SetLimitsResponse{Limits: newTestLimits()}, nil
}

func (srv *fakeServer) ListQuotas(context.Context, *pb.ListQuotasRequest) (*pb.ListQuotasResponse, error) {
	return &pb.ListQuotasResponse{Quotas: []*pb.Quota{newTestQuota()}}, nil
}

// ListTasks returns two pages of one task each.
func (srv *fakeServer) ListTasks(_ context.Context, in *pb.ListTasksRequest) (*pb.ListTasksResponse, error) {
	if in.GetPageToken() == "" {
		return &pb.ListTasksResponse{Tasks: []*pb.Task{newDegradedTestShare().GetTask()}, NextPageToken: "more"}, nil
	}
	return &pb.ListTasksResponse{Tasks: []*pb.Task{{
		Id: taskID + "9", Share: docsID, Kind: "revert", State: "succeeded", Snapshot: beforeID, StartedAt: timestampAgo(time.Hour), EndedAt: timestampAgo(time.Hour - 1500*time.Millisecond),
	}}}, nil
}

func (srv *fakeServer) GetTask(context.Context, *pb.GetTaskRequest) (*pb.GetTaskResponse, error) {
	return &pb.GetTaskResponse{Task: newDegradedTestShare().GetTask()}, nil
}

// WaitTask reports progress on the first call and success on the next.
func (srv *fakeServer) WaitTask(_ context.Context, in *pb.WaitTaskRequest) (*pb.WaitTaskResponse, error) {
	task := newDegradedTestShare().GetTask()
	task.Fault, task.Step, task.Received, task.Total, task.Etag = nil, "copying", 1<<20, 1<<30, "1"
	if in.GetEtag() != "" {
		task = &pb.Task{Id: task.GetId(), Share: task.GetShare(), Kind: task.GetKind(), State: "succeeded", Warnings: []string{"a file was skipped"}}
	}
	return &pb.WaitTaskResponse{Task: task}, nil
}

func (srv *fakeServer) CancelTask(context.Context, *pb.CancelTaskRequest) (*pb.CancelTaskResponse, error) {
	task := newDegradedTestShare().GetTask()
	task.State, task.EndedAt = "cancelled", timestampAgo(0)
	return &pb.CancelTaskResponse{Task: task}, nil
}

func (srv *fakeServer) CreateUser(_ context.Context, in *pb.CreateUserRequest) (*pb.CreateUserResponse, error) {
	user := proto.Clone(in.GetUser()).(*pb.User)
	user.ExpiresAt = timestampAgo(-time.Duration(in.GetTtlDays()) * 24 * time.Hour)
	return &pb.CreateUserResponse{User: user, Certificate: "the certificate\n", Ca: "the CA\n"}, nil
}

func (srv *fakeServer) ListUsers(context.Context, *pb.ListUsersRequest) (*pb.ListUsersResponse, error) {
	return &pb.ListUsersResponse{Users: []*pb.User{
		{Name: "admin", Role: "admin", ExpiresAt: timestampAgo(-365 * 24 * time.Hour)}, {Name: "ann", Role: "member", Project: "team-a", ExpiresAt: timestampAgo(-3 * time.Hour)},
		{Name: "bob", Roles: []*pb.Grant{{Role: "member", Project: "team-a"}, {Role: "reader", Project: "team-b"}}},
	}}, nil
}

func (srv *fakeServer) CreateLogin(context.Context, *pb.CreateLoginRequest) (*pb.CreateLoginResponse, error) {
	return &pb.CreateLoginResponse{Url: "https://10.0.0.1:7452/console/#login=n1.SECRET", ExpiresAt: timestampAgo(-time.Minute)}, nil
}

func (srv *fakeServer) DeleteUser(context.Context, *pb.DeleteUserRequest) (*pb.DeleteUserResponse, error) {
	return &pb.DeleteUserResponse{}, nil
}
