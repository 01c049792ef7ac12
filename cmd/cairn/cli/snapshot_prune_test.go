package cli

import (
	"testing"
	"time"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

func TestPruneIgnoresSnapshotsDatedInTheFuture(t *testing.T) {
	keep, err := schedule.ParseKeep("1")
	if err != nil {
		t.Fatal(err)
	}
	all := []*pb.Snapshot{{Status: "available", CreatedAt: "2027-02-01T00:00:00Z"}, {Status: "available", CreatedAt: "2027-01-01T00:00:00Z"}}
	if expired, err := selectExpiredSnapshots(keep, all, time.Date(2027, 1, 2, 0, 0, 0, 0, time.UTC)); len(expired) > 0 || err != nil {
		t.Errorf("expired %v, error %v", expired, err)
	}
}
