package cinder

import (
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestSynchronousTypeKeepsItsDefaultReplicas(t *testing.T) {
	for replication, want := range map[string]int32{"dr": 2, "sync": 0} {
		kind := &pb.ShareType{
			Format: "block", Specs: map[string]string{"replication_type": replication},
			Annotations: map[string]string{"openstack/spec/replication_enabled": "<is> True"},
		}
		request := &pb.CreateShareRequest{}
		if err := applyVolumeType(kind, "", request); err != nil || request.GetReplicas() != want {
			t.Errorf("replication_type=%s: %d replicas, %v; want %d", replication, request.GetReplicas(), err, want)
		}
	}
}
