package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// addNightlySnapshots adds three daily snapshots to the share "docs". It also adds an older
// snapshot that is marked as diverged, meaning that it holds writes lost in a failover.
func (srv *fakeServer) addNightlySnapshots() {
	srv.snapshots = append(srv.snapshots, &pb.Snapshot{
		Id: "01990000-0000-7000-8000-000000000109", ShareName: "docs", Name: "diverged", Status: "available", Diverged: true, CreatedAt: timestampAgo(9 * 24 * time.Hour),
	})
	for day := range 3 {
		id := fmt.Sprintf("01990000-0000-7000-8000-00000000010%d", day)
		srv.snapshots = append(srv.snapshots, &pb.Snapshot{
			Id: id, ShareName: "docs", Name: fmt.Sprint("night", day), Size: 1 << 30, Status: "available", CreatedAt: timestampAgo(time.Duration(4-day) * 24 * time.Hour),
		})
	}
}

// SetSchedule accepts any schedule and echoes it without storing it.
func (srv *fakeServer) SetSchedule(_ context.Context, in *pb.SetScheduleRequest) (*pb.SetScheduleResponse, error) {
	return withLock(srv, func() (*pb.SetScheduleResponse, error) {
		if in.GetWhen() == "" {
			return &pb.SetScheduleResponse{}, nil
		}
		target := in.GetTarget()
		if !strings.Contains(target, "/") {
			if _, err := srv.findShare(target); err != nil {
				return nil, err
			}
			target = "share/" + target
		}
		return &pb.SetScheduleResponse{Schedule: &pb.Schedule{Target: target, When: in.GetWhen(), Keep: in.GetKeep(), NextAt: timestampAgo(0)}}, nil
	})
}

func (srv *fakeServer) ListSchedules(_ context.Context, in *pb.ListSchedulesRequest) (*pb.ListSchedulesResponse, error) {
	return withLock(srv, func() (*pb.ListSchedulesResponse, error) {
		ofType := &pb.Schedule{Target: "type/default", When: "1d", Keep: "7"}
		docs := &pb.Schedule{Target: "share/docs", Project: "default", When: "1h", Keep: "24x1h,14x1d", LastAt: timestampAgo(20 * time.Minute), NextAt: timestampAgo(-40 * time.Minute)}
		switch in.GetShare() {
		case "":
			return &pb.ListSchedulesResponse{Schedules: []*pb.Schedule{ofType, docs}}, nil
		case "group/shop":
			return &pb.ListSchedulesResponse{Schedules: []*pb.Schedule{{Target: "group/shop", Project: "default", When: "1h", Keep: "24x1h", LastAt: timestampAgo(20 * time.Minute), NextAt: timestampAgo(-40 * time.Minute)}}}, nil
		case "docs":
			return &pb.ListSchedulesResponse{Schedules: []*pb.Schedule{docs}}, nil
		}
		return &pb.ListSchedulesResponse{}, nil
	})
}
