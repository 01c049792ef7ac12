package manila

import (
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func shareInstanceRoutes() []rest.Route {
	const action = "POST /share_instances/{replica}/action"
	return slices.Concat([]rest.Route{
		{Pattern: "GET /share_instances", Since: 3, Admin: true, Handle: listShareInstances},
		{Pattern: "GET /share_instances/{replica}", Since: 3, Admin: true, Handle: showShareInstance},
		{Pattern: "GET /shares/{share}/instances", Since: 3, Admin: true, Handle: listInstancesOfShare},
	},
		withLegacyAction(rest.Route{Pattern: action, Action: "reset_status", Since: 3, Admin: true, Handle: resetShareInstanceStatus}),
		withLegacyAction(rest.Route{Pattern: action, Action: "force_delete", Since: 3, Admin: true, Handle: forceDeleteShareInstance}),
	)
}

// shareInstance is a replica with its share.
type shareInstance struct {
	*pb.Replica
	share *pb.Share
}

func instancesOfShare(s *pb.Share) (instances []shareInstance) {
	for _, replica := range s.GetReplicas() {
		instances = append(instances, shareInstance{replica, s})
	}
	return instances
}

func findShareInstance(r *rest.Request) (shareInstance, error) {
	id := r.Param("replica")
	if resource.IsID(id) {
		response, err := r.Replicas.GetReplica(r.Context(), &pb.GetReplicaRequest{Replica: id})
		if s := response.GetShare(); err != nil || resource.FormatOf(s.GetProtocol()) == cairn.FormatFiles && (s.GetStatus() != "deleted" || isSoftDeleted(s)) {
			return shareInstance{response.GetReplica(), s}, err
		}
	}
	return shareInstance{}, rest.NotFound("share instance %.60q: %w", id, cairn.ErrNotFound)
}

func (i shareInstance) isActive() bool { return isActiveReplica(i.Replica) }

func (i shareInstance) isMoveTarget() bool {
	return isMoving(i.share) && i.share.GetMove().GetReplica() == i.GetId() && !i.isActive()
}

// server returns the instance's share server. A standby has none, unless it is writable.
func (i shareInstance) server() rest.Nullable {
	if i.isActive() || isWritable(i.Replica) {
		return rest.Nullable(i.share.GetServerId())
	}
	return ""
}

func (i shareInstance) locations() []*pb.ExportLocation {
	switch {
	case isWritable(i.Replica):
		return stableLocations(i.share, i.GetLocations())
	case i.isActive():
		return stableLocations(i.share, i.share.GetLocations())
	}
	return i.GetLocations()
}

type shareInstanceView struct {
	ID           string        `json:"id"`
	Share        string        `json:"share_id"`
	Zone         string        `json:"availability_zone"`
	CreatedAt    rest.Time     `json:"created_at"`
	Host         string        `json:"host"`
	Status       string        `json:"status"`
	Network      rest.Nullable `json:"share_network_id"`
	Server       rest.Nullable `json:"share_server_id"`
	Location     rest.Nullable `json:"export_location" before:"9"`
	Locations    []string      `json:"export_locations" before:"9"`
	AccessStatus string        `json:"access_rules_status" since:"10"`
	State        rest.Nullable `json:"replica_state" since:"11"`
	Type         string        `json:"share_type_id" since:"22"`
	ReadOnly     bool          `json:"cast_rules_to_readonly" since:"30"`
	Progress     string        `json:"progress" since:"54"`
	UpdatedAt    rest.Time     `json:"updated_at" since:"71"`
	IsActive     bool          `key:"tiebreak"` // as in replicaView
}

func (i shareInstance) view(r *rest.Request, t *pb.ShareType) shareInstanceView {
	v := shareInstanceView{
		ID: i.GetId(), Share: i.share.GetId(), Zone: resource.AvailabilityZone(i.GetZone()), Host: resource.Host(i.GetNode(), i.GetPool()),
		CreatedAt: rest.TimeOf(i.GetCreatedAt()), UpdatedAt: rest.TimeOf(i.GetCreatedAt()), Status: replicaStatus(i.share, i.Replica),
		AccessStatus: shareAccessStatus(r, i.share), Type: i.share.GetTypeId(), Progress: shareProgress(i.GetStatus()),
		Network: rest.Nullable(i.share.GetNetworkId()), Server: i.server(), IsActive: i.isActive(),
	}
	if i.isMoveTarget() && i.GetFault() == nil {
		v.Status = "migrating_to"
	}
	if replication := t.GetSpecs()["replication_type"]; replication != "" && !i.isMoveTarget() {
		v.State, v.ReadOnly = rest.Nullable(replicaState(i.share, i.Replica)), !i.isActive() && replication == string(cairn.ReplicationReadable)
	}
	v.Location, v.Locations = sharePaths(i.locations())
	return v
}

func listShareInstances(r *rest.Request) (rest.Response, error) {
	shares, err := listVisibleShares(r, &pb.ListSharesRequest{Project: rest.AllProjects})
	if err != nil {
		return rest.Response{}, err
	}
	return respondWithInstances(r, shares...)
}

func listInstancesOfShare(r *rest.Request) (rest.Response, error) {
	s, err := findVisibleShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	return respondWithInstances(r, s)
}

func respondWithInstances(r *rest.Request, shares ...*pb.Share) (rest.Response, error) {
	types, err := shareTypes(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []shareInstanceView
	for _, s := range shares {
		for _, i := range instancesOfShare(s) {
			if matchesLocationFilter(r, i.locations()) {
				views = append(views, i.view(r, types[s.GetTypeId()]))
			}
		}
	}
	return rest.Respond(r, rest.List{Name: "share_instances", Sorts: []string{"id", "created_at", "share_id", "host", "status"}}, views)
}

func showShareInstance(r *rest.Request) (rest.Response, error) {
	i, err := findShareInstance(r)
	if err != nil {
		return rest.Response{}, err
	}
	t, err := typeOfShare(r, i.share)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_instance", i.view(r, t))
}

func resetShareInstanceStatus(r *rest.Request) (rest.Response, error) {
	status, err := decodeShareStatus(r)
	if err != nil {
		return rest.Response{}, err
	}
	switch i, err := findShareInstance(r); {
	case err != nil:
		return rest.Response{}, err
	case i.isActive():
		return rest.Empty(http.StatusAccepted, shareStatusDisplay(i.share).ResetShare(r, i.share, status))
	default:
		return rest.Empty(http.StatusAccepted, standbyDisplay(i.share, i.Replica).Reset(r, i.GetId(), status))
	}
}

// forceDeleteShareInstance removes a standby, or the share with its last replica.
func forceDeleteShareInstance(r *rest.Request) (rest.Response, error) {
	i, err := findShareInstance(r)
	switch {
	case err != nil:
	case i.isActive() && !slices.ContainsFunc(i.share.GetReplicas(), isActiveMirror):
		err = removeShare(r, i.share)
	default:
		return deleteReplica(r, i.share, i.Replica)
	}
	return rest.Empty(http.StatusAccepted, err)
}
