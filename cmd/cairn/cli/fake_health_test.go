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
	case "many":
		return healthOfManyVolumes(in), nil
	case "small":
		return &pb.GetHealthResponse{Scope: "cluster/lab", Health: "healthy", Notes: []string{"the cluster has two voters"}}, nil
	case "shop":
		return &pb.GetHealthResponse{Scope: "project/shop", Health: "degraded", Conditions: []*pb.Condition{{
			Resource: "volume/db", Id: "s2", Project: "shop", Health: "degraded", Reason: "standby_out_of_sync", Message: "the standby is not in sync yet", NextStep: "wait",
		}}}, nil
	}
	return &pb.GetHealthResponse{Scope: "cluster/lab", Health: "healthy"}, nil
}

// healthOfManyVolumes has the causes of 301 conditions, or one condition on each of two pages.
func healthOfManyVolumes(in *pb.GetHealthRequest) *pb.GetHealthResponse {
	condition := func(name, message string) *pb.Condition {
		return &pb.Condition{Resource: "volume/" + name, Id: name, Project: "many", Health: "at_risk", Message: message, NextStep: "start the node"}
	}
	resp := &pb.GetHealthResponse{Scope: "project/many", Health: "at_risk", Conditions: []*pb.Condition{condition("a", "node n2 is down")}}
	switch {
	case in.GetPageToken() == "after-a":
		resp.Conditions[0] = condition("b", "node n2 is down")
	case in.GetPageSize() > 0:
		resp.NextPageToken = "after-a"
	default:
		resp.Omitted, resp.Causes = 300, []*pb.HealthCause{
			{First: resp.GetConditions()[0], Count: 300, Examples: []string{"a", "b", "c", "d", "e"}},
			{First: condition("z", "a backup fails"), Count: 1, Examples: []string{"z"}},
		}
	}
	return resp
}

// RemoveReplica fakes the removal of the last spare replica.
func (srv *fakeServer) RemoveReplica(context.Context, *pb.RemoveReplicaRequest) (*pb.RemoveReplicaResponse, error) {
	return &pb.RemoveReplicaResponse{Id: "r2", Notes: []string{"warning: no replica to spare"}}, nil
}
