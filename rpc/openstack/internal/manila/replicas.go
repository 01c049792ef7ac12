package manila

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func replicaRoutes() []rest.Route {
	const action = "POST /share-replicas/{replica}/action"
	routes := []rest.Route{
		{Pattern: "GET /share-replicas", Handle: listReplicas("id", "share_id", "status", "replica_state")},
		{Pattern: "GET /share-replicas/detail", Handle: listReplicas()},
		{Pattern: "POST /share-replicas", Handle: createReplica},
		{Pattern: "GET /share-replicas/{replica}", Handle: withReplica(showReplica)},
		{Pattern: "DELETE /share-replicas/{replica}", Handle: withReplica(deleteReplica)},
		{Pattern: action, Action: "promote", Handle: withReplica(promoteReplica)},
		{Pattern: action, Action: "resync", Admin: true, Handle: withReplica(resyncReplica)},
		{Pattern: action, Action: "force_delete", Admin: true, Handle: withReplica(deleteReplica)},
		{Pattern: action, Action: "reset_status", Admin: true, Handle: resetShareInstanceStatus},
		{Pattern: action, Action: "reset_replica_state", Admin: true, Handle: withReplica(resetReplicaState)},
		{Pattern: "GET /share-replicas/{replica}/export-locations", Since: 47, Handle: withReplica(serveReplicaLocations)},
		{Pattern: "GET /share-replicas/{replica}/export-locations/{location}", Since: 47, Handle: withReplica(serveReplicaLocations)},
	}
	for i := range routes {
		routes[i].Since, routes[i].ExperimentalBefore = max(routes[i].Since, 11), 56
	}
	return routes
}

// isReplica reports whether Manila calls the instance a replica. A share whose type offers no
// replicas has none, and the target of a move is not one yet. t is nil if the caller cannot see the
// share's type.
func (i shareInstance) isReplica(t *pb.ShareType) bool {
	return (t.GetSpecs()["replication_type"] != "" || shareHasReplicas(i.share)) && !i.isMoveTarget()
}

// withReplica returns a handler that first finds the replica of the route.
func withReplica(handle func(*rest.Request, *pb.Share, *pb.Replica) (rest.Response, error)) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		i, err := findShareInstance(r)
		if err != nil {
			return rest.Response{}, err
		}
		switch t, err := typeOfShare(r, i.share); {
		case err != nil:
			return rest.Response{}, err
		case !i.isReplica(t):
			return rest.Response{}, rest.NotFound("share replica %s: %w", i.GetId(), cairn.ErrNotFound)
		}
		return handle(r, i.share, i.Replica)
	}
}

func isActiveReplica(replica *pb.Replica) bool {
	return replica.GetState() == string(cairn.ReplicaActive)
}

// isBeingPromoted reports whether a promotion of the replica is running.
func isBeingPromoted(share *pb.Share, replica *pb.Replica) bool {
	task := share.GetTask()
	return task.GetKind() == string(cairn.TaskPromote) && task.GetState() == string(cairn.TaskRunning) && task.GetReplica() == replica.GetId()
}

func standbyDisplay(share *pb.Share, replica *pb.Replica) resource.Display {
	status := replica.GetStatus()
	switch {
	case replica.GetFault() != nil && status == string(cairn.StatusDeleting):
		status = "error_deleting"
	case replica.GetFault() != nil:
		status = "error"
	case isBeingPromoted(share, replica):
		status = "replication_change"
	}
	return resource.Display{Field: "status", Real: status, Basis: strconv.FormatUint(replica.GetEpoch(), 10)}
}

// replicaStatus returns the status that clients see. The active replica has the share's status.
func replicaStatus(share *pb.Share, replica *pb.Replica) string {
	if isActiveReplica(replica) {
		return shareStatus(share)
	}
	return standbyDisplay(share, replica).Value(replica.GetAnnotations())
}

func replicaStateDisplay(share *pb.Share, replica *pb.Replica) resource.Display {
	state := replica.GetState()
	if isActiveMirror(replica) {
		state = string(cairn.ReplicaActive)
	}
	// Clients take "active" for the end of a promotion, but the role changes before the share is
	// served again.
	if isBeingPromoted(share, replica) {
		state = string(cairn.ReplicaInSync)
	}
	return resource.Display{Field: "replica_state", Real: state, Basis: strconv.FormatUint(replica.GetEpoch(), 10)}
}

// replicaState returns the replica_state that clients see.
func replicaState(share *pb.Share, replica *pb.Replica) string {
	return replicaStateDisplay(share, replica).Value(replica.GetAnnotations())
}

type replicaView struct {
	ID               string        `json:"id"`
	ShareID          string        `json:"share_id"`
	Status           string        `json:"status"`
	State            string        `json:"replica_state"`
	AvailabilityZone string        `json:"availability_zone"`
	ShareNetworkID   rest.Nullable `json:"share_network_id"`
	CreatedAt        rest.Time     `json:"created_at"`
	UpdatedAt        rest.Time     `json:"updated_at"`
	Host             string        `json:"host" admin:"true"`
	ShareServerID    rest.Nullable `json:"share_server_id" admin:"true"`
	RulesAreReadOnly bool          `json:"cast_rules_to_readonly" since:"30" admin:"true"`
	// Mirrors have one age, and clients take the first replica of a new share for the active one.
	IsActive bool `key:"tiebreak"`
}

func newReplicaView(share *pb.Share, replica *pb.Replica) replicaView {
	return replicaView{
		ID: replica.GetId(), ShareID: share.GetId(), Status: replicaStatus(share, replica), State: replicaState(share, replica),
		AvailabilityZone: resource.AvailabilityZone(replica.GetZone()), CreatedAt: rest.TimeOf(replica.GetCreatedAt()),
		Host: resource.Host(replica.GetNode(), replica.GetPool()), RulesAreReadOnly: len(replica.GetLocations()) > 0 && !isWritable(replica),
		ShareNetworkID: rest.Nullable(share.GetNetworkId()), ShareServerID: shareInstance{replica, share}.server(), IsActive: isActiveReplica(replica),
	}
}

// findSharesOfReplicas returns the shares whose replicas a list request selects.
func findSharesOfReplicas(r *rest.Request) ([]*pb.Share, error) {
	id := r.Query.Get("share_id")
	if id == "" {
		return resource.ListShares(r, &pb.ListSharesRequest{Project: resource.VisibleProjects(r), Format: string(cairn.FormatFiles)})
	}
	// A filter by another project's public share selects nothing.
	share, err := findOwnShare(r, id)
	if status := rest.StatusOf(err); status == http.StatusNotFound || status == http.StatusForbidden {
		return nil, nil
	}
	return []*pb.Share{share}, err
}

func listReplicas(summary ...string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		shares, err := findSharesOfReplicas(r)
		if err != nil {
			return rest.Response{}, err
		}
		types, err := shareTypes(r)
		if err != nil {
			return rest.Response{}, err
		}
		var views []replicaView
		for _, share := range shares {
			for _, i := range instancesOfShare(share) {
				if i.isReplica(types[share.GetTypeId()]) {
					views = append(views, newReplicaView(share, i.Replica))
				}
			}
		}
		return rest.Respond(r, rest.List{Name: "share_replicas", Summary: summary}, views)
	}
}

func showReplica(_ *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	return rest.OK("share_replica", newReplicaView(share, replica))
}

type replicaBody struct {
	ShareID          string            `json:"share_id"`
	AvailabilityZone string            `json:"availability_zone"`
	ShareNetworkID   string            `json:"share_network_id"`
	Hints            map[string]string `json:"scheduler_hints"`
}

// pool returns the pool that the hint only_host selects, or "". Like Manila, it ignores the hint of
// a caller who is not an administrator.
func (b replicaBody) pool(r *rest.Request) (string, error) {
	if r.Version < 67 || len(b.Hints) == 0 {
		return "", nil
	}
	host, ok := b.Hints["only_host"]
	if !ok || len(b.Hints) > 1 {
		return "", rest.BadRequest("scheduler_hints: a replica supports only the key only_host")
	}
	if !r.Caller.Admin {
		return "", nil
	}
	node, pool, ok := resource.ParseHost(host)
	if !ok {
		return "", rest.BadRequest("only_host %.80q: want NODE@POOL#POOL", host)
	}
	return node + "/" + pool, nil
}

func (b replicaBody) checkNetwork(r *rest.Request, share *pb.Share) error {
	switch id := share.GetNetworkId(); {
	case b.ShareNetworkID != "" && b.ShareNetworkID != id:
		return rest.BadRequest("share_network_id %.60q: all replicas are in the share network of their share", b.ShareNetworkID)
	case id == "":
		return nil
	}
	n, err := findShareNetwork(r, share.GetNetworkId())
	return cmp.Or(err, checkNetworkNotReset(n), checkNetworkServes(n, rest.Nullable(b.AvailabilityZone)))
}

func createReplica(r *rest.Request) (rest.Response, error) {
	var body replicaBody
	switch err := r.DecodeKey("share_replica", &body); {
	case err != nil:
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusUnprocessableEntity)
	case body.ShareID == "":
		return rest.Response{}, rest.BadRequest("share_replica.share_id: is missing")
	}
	share, err := findShare(r, body.ShareID)
	if err != nil {
		return rest.Response{}, err
	}
	t, err := typeOfShare(r, share)
	if err := cmp.Or(err, checkShareStatus(share, http.StatusBadRequest, "available"), checkShareZone(t, body.AvailabilityZone), body.checkNetwork(r, share)); err != nil {
		return rest.Response{}, err
	}
	request := &pb.AddReplicaRequest{Share: share.GetId(), RetainOnFailure: true} // Clients wait for "error".
	if request.Pool, err = body.pool(r); err != nil {
		return rest.Response{}, err
	}
	var response *pb.AddReplicaResponse
	if request.Zone, err = resource.FindZone(r, body.AvailabilityZone); err == nil {
		response, err = addReplica(r, request)
	}
	if err != nil {
		return rest.Response{}, rest.Remap(rest.Remap(err, http.StatusNotFound, http.StatusBadRequest), http.StatusConflict, http.StatusBadRequest)
	}
	return rest.Reply(http.StatusAccepted, "share_replica", newReplicaView(share, response.GetReplica()))
}

// addReplica reports an exceeded quota before a full zone, as Manila does. Cairn checks the quota
// only for a replica that it has placed.
func addReplica(r *rest.Request, request *pb.AddReplicaRequest) (*pb.AddReplicaResponse, error) {
	response, err := r.Replicas.AddReplica(r.Context(), request)
	if rest.IsPlacementError(err) {
		anywhere := &pb.AddReplicaRequest{Mutation: &pb.Mutation{DryRun: true}, Share: request.GetShare()}
		if _, err := r.Replicas.AddReplica(r.Context(), anywhere); errors.Is(err, cairn.ErrQuota) {
			return nil, err
		}
	}
	return response, err
}

func deleteReplica(r *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	if isActiveReplica(replica) && isWritable(replica) {
		if err := handOverPrimary(r, share, replica); err != nil {
			return rest.Response{}, err
		}
	}
	_, err := r.Replicas.RemoveReplica(r.Context(), &pb.RemoveReplicaRequest{Share: share.GetId(), Replica: replica.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func promoteReplica(r *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	switch view := newReplicaView(share, replica); {
	case isActiveReplica(replica) && !isBeingPromoted(share, replica):
		return rest.Empty(http.StatusOK, nil)
	case view.Status != "available":
		return rest.Response{}, rest.BadRequest("share replica %s: is %s, not available", view.ID, view.Status)
	case isActiveMirror(replica) && share.GetFault() == nil: // Moving the primary would only pause the clients.
		return rest.Reply(http.StatusAccepted, "share_replica", view)
	case view.State != string(cairn.ReplicaInSync) && !isActiveMirror(replica) && !r.Caller.Admin:
		return rest.Response{}, rest.Forbidden("share replica %s: is %s; promoting it needs the role admin", view.ID, view.State)
	}
	request := &pb.PromoteShareRequest{Share: share.GetId(), Replica: replica.GetId()}
	response, err := r.Replicas.PromoteShare(r.Context(), request)
	// Manila has no other call for a failover. A forced promotion preserves the writes that only
	// the old active replica has.
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNeedsForce && r.Caller.Admin {
		request.Force = true
		response, err = r.Replicas.PromoteShare(r.Context(), request)
	}
	if err != nil {
		return rest.Response{}, err
	}
	for _, promoted := range response.GetShare().GetReplicas() {
		if promoted.GetId() == replica.GetId() {
			share, replica = response.GetShare(), promoted
		}
	}
	return rest.Reply(http.StatusAccepted, "share_replica", newReplicaView(share, replica))
}

func resyncReplica(r *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	if isActiveReplica(replica) {
		return rest.Empty(http.StatusOK, nil)
	}
	_, err := r.Replicas.ResyncReplica(r.Context(), &pb.ResyncReplicaRequest{Share: share.GetId(), Replica: replica.GetId()})
	// Clients request a resync before a promotion. A mirror needs none, because it catches up by itself.
	if replica.GetMirror() != nil && errors.Is(err, cairn.ErrNotSupported) {
		err = nil
	}
	if display := replicaStateDisplay(share, replica); err == nil && replica.GetAnnotations()[display.Key()] != "" {
		err = display.Reset(r, replica.GetId(), display.Real)
	}
	return rest.Empty(http.StatusAccepted, err)
}

func resetReplicaState(r *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	var body struct {
		State string `json:"replica_state"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if !slices.Contains([]string{"active", "in_sync", "out_of_sync", "error"}, body.State) {
		return rest.Response{}, rest.BadRequest("replica_state %.40q: want active, in_sync, out_of_sync or error", body.State)
	}
	display := replicaStateDisplay(share, replica)
	if body.State == string(cairn.ReplicaActive) && isWritable(replica) && display.Real != body.State {
		return rest.Response{}, rest.BadRequest("share replica %s: is %s; it becomes active when it has caught up", replica.GetId(), display.Real)
	}
	return rest.Empty(http.StatusAccepted, display.Reset(r, replica.GetId(), body.State))
}

type replicaLocationView struct {
	shareLocationView
	State string `json:"replica_state"`
	Zone  string `json:"availability_zone"`
}

// serveReplicaLocations responds with the location that the path names, or else with all of them.
func serveReplicaLocations(r *rest.Request, share *pb.Share, replica *pb.Replica) (rest.Response, error) {
	var views []replicaLocationView
	id := r.Param("location")
	for _, l := range (shareInstance{replica, share}).locationViews() {
		view := replicaLocationView{l, replicaState(share, replica), resource.AvailabilityZone(replica.GetZone())}
		if id != "" && l.ID == id {
			return rest.OK("export_location", view)
		}
		view.CreatedAt, view.UpdatedAt = "", ""
		views = append(views, view)
	}
	if id != "" {
		return rest.Response{}, rest.NotFound("export location %.60q: %w", id, cairn.ErrNotFound)
	}
	return rest.OK("export_locations", views)
}
