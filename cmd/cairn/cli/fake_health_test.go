package cli

import (
	"context"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// GetHealth returns a different health status for each project.
func (srv *fakeServer) GetHealth(_ context.Context, in *pb.GetHealthRequest) (*pb.GetHealthResponse, error) {
	switch in.GetProject() {
	case "web":
		return &pb.GetHealthResponse{Scope: "project/web", Health: "at_risk", Omitted: 3, Conditions: []*pb.Condition{{
			Resource: "share/docs", Id: "s1", Project: "web", Health: "at_risk", Reason: "backup_failing", Message: "backup fails on node n1: two\nlines",
			Since: "2026-03-02T01:00:04.5Z", LastSuccess: "2026-03-02T00:54:01Z", NextStep: "repair the repository",
		}}}, nil
	case "shop":
		return &pb.GetHealthResponse{Scope: "project/shop", Health: "degraded", Conditions: []*pb.Condition{{
			Resource: "volume/db", Id: "s2", Project: "shop", Health: "degraded", Reason: "standby_out_of_sync", Message: "the standby is not in sync yet", NextStep: "wait",
		}}}, nil
	}
	return &pb.GetHealthResponse{Scope: "cluster/lab", Health: "healthy"}, nil
}
