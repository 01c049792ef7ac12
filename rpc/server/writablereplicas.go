package server

import (
	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// describeWritableReplica gives a replica the locations of its share, if they follow the primary.
func describeWritableReplica(v *fsm.View, r *cairn.Replica, out *pb.Replica) {
	share := v.Share(r.Share)
	if share == nil || !v.HasWritableReplicas(share) || r.IsAsync || r.Want.IsConversionTarget || out.GetStatus() == string(cairn.StatusDeleting) {
		return
	}
	// Clients take an available replica for a complete one, so its creation includes the first copy.
	if r.State == cairn.ReplicaOutOfSync && r.OutOfSyncAt == 0 {
		out.Status = string(cairn.StatusCreating)
	}
	if active := v.Replica(share.Active); active != nil {
		out.Locations = exportLocationsPB(activeExportLocations(active))
	}
	// Manila lists the locations of all replicas together, and finds one by its ID.
	for _, l := range out.GetLocations() {
		l.Id = uuid.NewSHA1(uuid.NameSpaceURL, []byte(l.GetUrl()+"#"+string(r.ID))).String()
	}
}
