package cli

import (
	"slices"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestChooseNewestBackup(t *testing.T) {
	of := func(share, year string) *pb.Backup {
		return &pb.Backup{Id: "backup-of-" + year, ShareId: share, CreatedAt: year + "-01-01T00:00:00Z"}
	}
	for name, test := range map[string]struct {
		found []*pb.Backup
		want  int // the index, or -1 for an error
	}{
		"the newest":             {[]*pb.Backup{of("a", "2020"), of("a", "2021")}, 1},
		"one is in the future":   {[]*pb.Backup{of("a", "2020"), of("a", "2021"), of("a", "2200")}, 1},
		"all are in the future":  {[]*pb.Backup{of("a", "2200"), of("a", "2201")}, 1},
		"two shares of one name": {[]*pb.Backup{of("a", "2020"), of("b", "2021")}, -1},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := chooseNewestBackup(test.found, "docs")
			if slices.Index(test.found, got) != test.want || (err != nil) != (test.want < 0) {
				t.Errorf("got %v, %v; want number %d", got, err, test.want)
			}
		})
	}
}
