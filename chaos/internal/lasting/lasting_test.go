package lasting

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fakeCluster loses n1 at the start, serves again after 3 s, and has rebuilt after 12 s, unless it
// has a defect.
type fakeCluster struct {
	pb.ClusterServiceClient
	pb.ShareServiceClient
	defect    string
	began     time.Time
	isCreated bool
}

func (f *fakeCluster) Cluster() pb.ClusterServiceClient { return f }
func (f *fakeCluster) Shares() pb.ShareServiceClient    { return f }

func (f *fakeCluster) isAfter(seconds time.Duration) bool {
	return time.Since(f.began) >= seconds*time.Second
}

func (f *fakeCluster) write(ctx context.Context) error {
	switch {
	case f.defect == "stops later" && f.isAfter(20):
		return errors.New("refused")
	case !f.isAfter(3):
		<-ctx.Done()
	}
	return ctx.Err()
}

func (f *fakeCluster) GetHealth(context.Context, *pb.GetHealthRequest, ...grpc.CallOption) (*pb.GetHealthResponse, error) {
	all := []*pb.Condition{{Resource: "node/n1", Reason: string(cairn.ReasonNodeDown)}}
	switch {
	case !f.isAfter(2):
		all = nil
	case f.defect == "names it only in a share":
		all = []*pb.Condition{{Resource: "volume/data", Project: "default", Message: "node n1 is down"}}
	case f.defect == "blames another for a moment" && !f.isAfter(4):
		all = append(all, &pb.Condition{Resource: "pool/n2/data"})
	}
	return &pb.GetHealthResponse{Conditions: all}, nil
}

func (f *fakeCluster) GetShare(_ context.Context, q *pb.GetShareRequest, _ ...grpc.CallOption) (*pb.GetShareResponse, error) {
	if q.GetShare() != "data" && !f.isCreated {
		return nil, cairn.ErrNotFound
	}
	active, standby := "n1", "n2"
	if f.isAfter(3) {
		active, standby = "n2", "n1"
	}
	if f.isAfter(12) && f.defect != "does not rebuild" {
		standby = "n3"
	}
	if f.defect == "goes back and forth" && f.isAfter(20) && !f.isAfter(25) {
		active, standby = standby, active
	}
	return &pb.GetShareResponse{Share: &pb.Share{
		Name: "data", Status: string(cairn.StatusAvailable), Replicas: []*pb.Replica{{Node: active, State: "active"}, {Node: standby, State: "in_sync"}},
	}}, nil
}

func (f *fakeCluster) UpdateShare(context.Context, *pb.UpdateShareRequest, ...grpc.CallOption) (*pb.UpdateShareResponse, error) {
	return nil, nil
}

func (f *fakeCluster) CreateShare(context.Context, *pb.CreateShareRequest, ...grpc.CallOption) (*pb.CreateShareResponse, error) {
	f.isCreated = f.defect != "does not create"
	return nil, nil
}

func (f *fakeCluster) DeleteShare(context.Context, *pb.DeleteShareRequest, ...grpc.CallOption) (*pb.DeleteShareResponse, error) {
	return nil, nil
}

func TestEachCheckCanFail(t *testing.T) {
	for _, c := range []struct {
		defect string
		nodes  int
		want   string // the start of the only violation
	}{
		{"none", 3, ""},
		{"stops later", 3, "served again: host: has not been served"},
		{"names it only in a share", 3, "status is right: n1: is not named"},
		{"blames another for a moment", 3, "status is right: pool/n2/data: is healthy"},
		{"does not rebuild", 3, "redundant again: replicas: data has 1 of 2"},
		{"does not rebuild", 2, ""},
		{"goes back and forth", 3, "roles are stable: data: its active replica has changed 3 times"},
		{"does not create", 3, "creation works: "},
	} {
		t.Run(fmt.Sprint(c.defect, " with ", c.nodes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fake := &fakeCluster{defect: c.defect, began: time.Now()}
				cluster := &Cluster{
					API: fake, Nodes: c.nodes, Scale: 1, Deadline: time.Minute, Replicas: map[string]int{"data": 2},
					Clients: map[string]func(context.Context) error{"host": fake.write},
				}
				outcome, err := cluster.Watch(t.Context(), Fault{Victims: []string{"n1"}, LosesReplicas: true}, func() error { return nil })
				got := strings.Join(outcome.Violations(), "\n")
				if err != nil || !strings.HasPrefix(got, c.want) || (got == "") != (c.want == "") || strings.Contains(got, "\n") {
					t.Errorf("violations %q, error %v; want %q", got, err, c.want)
				}
				const times = "served again: API 0.2s, host 3.0s; named by status: 2.0s; redundant again: 12.0s; changes of role: 1"
				if c.defect == "none" && outcome.String() != times {
					t.Errorf("got %q, want %q", outcome, times)
				}
			})
		})
	}
}
