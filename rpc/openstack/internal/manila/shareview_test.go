package manila

import (
	"fmt"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestOnlyAddedReplicasCount(t *testing.T) {
	withSpecs := func(replication, replicas string) *pb.ShareType {
		return &pb.ShareType{Specs: map[string]string{"replication_type": replication, "default_replicas": replicas}}
	}
	for name, test := range map[string]struct {
		shareType                    *pb.ShareType
		replicas, desired, minCopies int32
		want                         bool
	}{
		"mirrors of the type":       {withSpecs("sync", ""), 3, 3, 2, false},
		"a mirror is replaced":      {withSpecs("sync", ""), 4, 3, 2, false},
		"added mirror":              {withSpecs("sync", ""), 4, 4, 2, true},
		"mirrors of a hidden type":  {nil, 3, 3, 2, false},
		"standby of the type":       {withSpecs("dr", "2"), 2, 2, 0, false},
		"added standby":             {withSpecs("dr", ""), 2, 2, 0, true},
		"mirror of a default share": {withSpecs("dr", ""), 2, 2, 1, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := &pb.Share{DesiredReplicas: test.desired, MinCopies: test.minCopies}
			for i := range test.replicas {
				s.Replicas = append(s.Replicas, &pb.Replica{Id: fmt.Sprint(i)})
			}
			if got := hasAddedReplicas(s, test.shareType); got != test.want {
				t.Errorf("got %t, want %t", got, test.want)
			}
		})
	}
}
