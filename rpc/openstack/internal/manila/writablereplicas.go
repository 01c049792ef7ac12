package manila

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// isWritable reports whether clients can write through the replica's own locations. Only the
// replicas of a type with replication_type=writable have such locations.
func isWritable(replica *pb.Replica) bool {
	return slices.ContainsFunc(replica.GetLocations(), func(l *pb.ExportLocation) bool { return !l.GetReadOnly() })
}

// isActiveMirror reports whether Manila calls a replica active although it is not the primary.
func isActiveMirror(replica *pb.Replica) bool {
	return isWritable(replica) && replica.GetState() == string(cairn.ReplicaInSync) && replica.GetFault() == nil
}

// handOverPrimary promotes a mirror, so that a writable primary can be deleted like any other active
// replica. If the deletion then fails, only the primary has changed, which Manila does not show.
func handOverPrimary(r *rest.Request, share *pb.Share, primary *pb.Replica) error {
	var mirrors []*pb.Replica
	for _, replica := range share.GetReplicas() {
		if isActiveMirror(replica) {
			mirrors = append(mirrors, replica)
		}
	}
	if needed := int(share.GetMinCopies()); len(mirrors) < needed {
		return rest.BadRequest("share replica %s: its share would keep %d active replicas, but needs %d; add another one first", primary.GetId(), len(mirrors), needed)
	}
	response, err := r.Replicas.PromoteShare(r.Context(), &pb.PromoteShareRequest{Share: share.GetId()})
	if err != nil {
		return err
	}
	task, err := resource.Wait(r, response.GetTask())
	if err == nil && task.GetState() != string(cairn.TaskSucceeded) {
		return rest.Conflict("share replica %s: serves the share, and no other replica has taken over yet; try again", primary.GetId())
	}
	return err
}
