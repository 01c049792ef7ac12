package cli

import (
	"context"
	"sync"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fakeNetworks serves the share network "office", with the share server "files" and the security
// service "corp". Each read of the server returns its next state; the last one repeats.
type fakeNetworks struct {
	pb.UnimplementedNetworkServiceServer
	pb.UnimplementedSecurityServiceServiceServer
	pb.UnimplementedShareServerServiceServer

	mu     sync.Mutex
	states []string // keys of newTestServer; none means "active"
}

func (f *fakeNetworks) register(server *grpc.Server) {
	pb.RegisterNetworkServiceServer(server, f)
	pb.RegisterSecurityServiceServiceServer(server, f)
	pb.RegisterShareServerServiceServer(server, f)
}

func newTestServer(state string) *pb.ShareServer {
	s := &pb.ShareServer{
		Id: "id-files", Name: "files", Network: "office", Node: "n1", Status: "active", Health: "healthy", Addresses: []string{"10.0.0.5/24"},
		Shares: []*pb.ServedShare{{Name: "docs"}, {Name: "old", Deleted: true}}, CreatedAt: timestampAgo(0),
	}
	move, fault := &pb.ServerMove{Id: "id-move", Target: "n2", State: "running", Step: "copying", Percent: 40}, &pb.Fault{Code: "export", Message: "wrong password"}
	switch state {
	case "error", "updating":
		s.Status, s.Fault = state, fault
	case "deleting":
		s.Status = state
	case "copying":
		s.Move = move
	case "held":
		s.Move, move.Step, move.Percent = move, "in sync", 100
	case "failed":
		s.Move, move.State, move.Fault = move, "failed", &pb.Fault{Message: "share/docs was not promoted"}
	case "handover":
		s.Move, move.State, s.Node, s.PreviousNode, s.Status = move, "succeeded", "n2", "n1", "starting"
	case "moved":
		s.Move, move.State, s.Node = move, "succeeded", "n2"
	}
	return s
}

func (f *fakeNetworks) GetShareServer(context.Context, *pb.GetShareServerRequest) (*pb.GetShareServerResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	state := "active"
	if len(f.states) > 0 {
		state, f.states = f.states[0], f.states[min(1, len(f.states)-1):]
	}
	if state == "gone" {
		return nil, errs.ToStatus(cairn.ErrNotFound)
	}
	return &pb.GetShareServerResponse{Server: newTestServer(state)}, nil
}

func (*fakeNetworks) ListShareServers(context.Context, *pb.ListShareServersRequest) (*pb.ListShareServersResponse, error) {
	return &pb.ListShareServersResponse{Servers: []*pb.ShareServer{newTestServer("updating")}}, nil
}

func (*fakeNetworks) MoveShareServer(context.Context, *pb.MoveShareServerRequest) (*pb.MoveShareServerResponse, error) {
	return &pb.MoveShareServerResponse{Server: newTestServer("copying"), Node: "n2", Copies: []*pb.ShareCopy{{Share: "docs", Pool: "n2/data", Size: 1 << 30}}}, nil
}

func (*fakeNetworks) DeleteShareServer(context.Context, *pb.DeleteShareServerRequest) (*pb.DeleteShareServerResponse, error) {
	return &pb.DeleteShareServerResponse{Id: "id-files"}, nil
}

func (*fakeNetworks) CreateShareNetwork(_ context.Context, in *pb.CreateShareNetworkRequest) (*pb.CreateShareNetworkResponse, error) {
	return &pb.CreateShareNetworkResponse{Network: &pb.ShareNetwork{Name: in.GetName(), Status: "active", Subnets: in.GetSubnets()}}, nil
}

func (*fakeNetworks) GetShareNetwork(context.Context, *pb.GetShareNetworkRequest) (*pb.GetShareNetworkResponse, error) {
	return &pb.GetShareNetworkResponse{Network: &pb.ShareNetwork{Id: "id-office", Name: "office"}}, nil
}

func (*fakeNetworks) CreateSecurityService(_ context.Context, in *pb.CreateSecurityServiceRequest) (*pb.CreateSecurityServiceResponse, error) {
	return &pb.CreateSecurityServiceResponse{Service: &pb.SecurityService{Name: in.GetName(), Kind: in.GetKind(), Directory: in.GetDirectory()}}, nil
}

func (*fakeNetworks) UpdateSecurityService(context.Context, *pb.UpdateSecurityServiceRequest) (*pb.UpdateSecurityServiceResponse, error) {
	return &pb.UpdateSecurityServiceResponse{Service: &pb.SecurityService{Name: "corp", Networks: []string{"office"}, NetworkIds: []string{"id-office"}}}, nil
}
