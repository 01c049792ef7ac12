package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPanicFailsOnlyOneCall(t *testing.T) {
	c := newTestCluster(t, 1)
	c.nodeByName("n1").server.cfg.PoolFree = func(cairn.PoolID) int64 { panic("a bug") }
	api := c.adminClient()
	_, err := api.Pools().ListPools(t.Context(), &pb.ListPoolsRequest{})
	if status.Code(err) != codes.Internal || strings.Contains(err.Error(), "a bug") {
		t.Errorf("got %v, want an internal error without details", err)
	}
	if line := c.awaitLog("panicked"); !strings.Contains(line, "a bug") || !strings.Contains(line, "interceptors_test.go") {
		t.Errorf("the log has no stack: %s", line)
	}
	if _, err := api.Types().ListTypes(t.Context(), &pb.ListTypesRequest{}); err != nil {
		t.Errorf("call after the panic: %v", err)
	}
}

func TestFailedAndSlowCallsAreLogged(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	_, _ = api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "nothing"})
	if line := c.awaitLog("nothing"); !strings.Contains(line, "level=INFO") || !strings.Contains(line, "user/admin") || !strings.Contains(line, "GetShare") {
		t.Errorf("a failed call: %s", line)
	}
	c.nodeByName("n1").server.timeouts.slowCall = 0
	_, _ = api.Types().ListTypes(t.Context(), &pb.ListTypesRequest{})
	if line := c.awaitLog("slow"); !strings.Contains(line, "ListTypes") {
		t.Errorf("a slow call: %s", line)
	}
}

// TestEveryCallHasADeadline checks that a call without a deadline gets the default one, and that a
// caller's own deadline is preserved.
func TestEveryCallHasADeadline(t *testing.T) {
	s := New(Config{})
	s.timeouts.request = time.Millisecond
	_, err := s.addDefaultDeadline(context.Background(), nil, nil, func(ctx context.Context, _ any) (any, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	want, _ := ctx.Deadline()
	_, _ = s.addDefaultDeadline(ctx, nil, nil, func(ctx context.Context, _ any) (any, error) {
		if got, _ := ctx.Deadline(); !got.Equal(want) {
			t.Errorf("the caller's deadline %v became %v", want, got)
		}
		return nil, nil
	})
}

func TestGRPCHealthIsNotServingWithoutLeader(t *testing.T) {
	c := newTestCluster(t, 1)
	health := healthpb.NewHealthClient(c.dialRaw(c.nodeByName("n1").cert, "n1"))
	stream, err := health.Watch(t.Context(), &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	expect := func(want healthpb.HealthCheckResponse_ServingStatus) {
		t.Helper()
		if got, err := stream.Recv(); err != nil || got.GetStatus() != want {
			t.Errorf("watch: %v, %v; want %v", got, err, want)
		}
		if got, err := health.Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil || got.GetStatus() != want {
			t.Errorf("check: %v, %v; want %v", got, err, want)
		}
	}
	expect(healthpb.HealthCheckResponse_SERVING)
	c.mu.Lock()
	c.leader = ""
	c.mu.Unlock()
	expect(healthpb.HealthCheckResponse_NOT_SERVING)
	if _, err := health.Check(t.Context(), &healthpb.HealthCheckRequest{Service: "x"}); status.Code(err) != codes.NotFound {
		t.Errorf("an unknown service: %v", err)
	}
}

// TestPaginationListsEachShareOnce checks that every share is listed once and in order, even if
// shares are deleted between pages.
func TestPaginationListsEachShareOnce(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	const shares = 25
	for i := range shares {
		c.mustApply(&fsm.CreateShare{
			Share: cairn.Share{ID: cairn.ShareID(testID(500 + i)), Project: cairn.ProjectID(fmt.Sprintf("p%d", i%3)), Name: fmt.Sprintf("s%d", i),
				Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "default", Size: 1},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(testID(600 + i)), Pool: cairn.MakePoolID(c.nodeByName("n1").id, "data")}},
		})
	}
	seen := map[string]int{}
	last := ""
	for token, pages := "", 0; ; pages++ {
		list, err := api.Shares().ListShares(t.Context(), &pb.ListSharesRequest{Project: "*", PageSize: 7, PageToken: token})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range list.GetShares() {
			if key := s.GetProject() + "\x00" + s.GetName(); key > last {
				last = key
			} else {
				t.Errorf("%q comes after %q", key, last)
			}
			seen[s.GetId()]++
		}
		if pages == 1 { // Deleting a share between pages must not skip or repeat another.
			c.mustApply(&fsm.DeleteShare{ID: cairn.ShareID(list.GetShares()[6].GetId())})
			c.reportDeletedReplicas()
		}
		if token = list.GetNextPageToken(); token == "" {
			break
		}
	}
	if len(seen) != shares {
		t.Errorf("%d of %d shares were listed", len(seen), shares)
	}
	for id, n := range seen {
		if n != 1 {
			t.Errorf("share %s was listed %d times", id, n)
		}
	}
}

// reportDeletedReplicas simulates the nodes reporting that they have deleted the replicas marked
// for deletion.
func (c *testCluster) reportDeletedReplicas() {
	for r := range c.machine.View().Replicas() {
		if r.Want.Presence == cairn.Absent {
			c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Absent}})
		}
	}
}

func TestExtraSpecsRoundTrip(t *testing.T) {
	requested := &pb.ShareType{Name: "t", Description: "d", Format: "files", Specs: map[string]string{
		"driver": "zfs", "replication_type": "dr", "failover": "auto", "snapshot_support": "<is> True", "create_share_from_snapshot_support": "true",
		"revert_to_snapshot_support": "1", "mount_snapshot_support": "false", "zfs:compression": "lz4",
	}}
	row, err := parseShareType(requested)
	if err != nil {
		t.Fatal(err)
	}
	if !row.Snapshots || !row.Clone || !row.Revert || row.MountSnapshots || row.Driver != "zfs" || row.Replication != cairn.ReplicationDR ||
		row.Failover != cairn.FailoverAuto || len(row.Specs) != 1 {
		t.Errorf("parsed as %+v", row)
	}
	again, err := parseShareType(typePB(fsm.New().View(), &row))
	if err != nil || fmt.Sprint(again) != fmt.Sprint(row) {
		t.Errorf("rendered and parsed again: %+v, %v; want %+v", again, err, row)
	}
}

// TestEveryServiceIsRegistered catches a service that is defined in a proto file but not
// implemented.
func TestEveryServiceIsRegistered(t *testing.T) {
	g := grpc.NewServer()
	New(Config{}).Register(g)
	registered, services := g.GetServiceInfo(), 0
	protoregistry.GlobalFiles.RangeFilesByPackage("cairn.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			services++
			if name := string(file.Services().Get(i).FullName()); registered[name].Methods == nil {
				t.Errorf("%s is not registered", name)
			}
		}
		return true
	})
	if services == 0 {
		t.Error("no services found")
	}
}
