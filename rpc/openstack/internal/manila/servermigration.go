package manila

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func serverMigrationRoutes() []rest.Route {
	routes := []rest.Route{
		{Action: "migration_check", Handle: rest.With("server", findServer, checkServerMigration)},
		{Action: "migration_start", Handle: rest.With("server", findServer, startServerMigration)},
		{Action: "migration_get_progress", Handle: showServerMigrationProgress},
		{Action: "migration_complete", Handle: rest.With("server", findServer, completeServerMigration)},
		{Action: "migration_cancel", Handle: rest.With("server", findServer, cancelServerMigration)},
		{Action: "reset_task_state", Handle: rest.With("server", findServer, resetServerTaskState)},
	}
	for i := range routes {
		routes[i].Pattern, routes[i].Since, routes[i].ExperimentalBefore, routes[i].Admin = serverAction, 57, rest.Always, true
	}
	return routes
}

func isServerMoving(s *pb.ShareServer) bool {
	return s.GetMove().GetState() == string(cairn.TaskRunning)
}

// isServerMigrating reports whether a move that this API started is running. See migrationKey.
func isServerMigrating(s *pb.ShareServer) bool {
	return isServerMoving(s) && s.GetAnnotations()[migrationKey] == s.GetMove().GetId()
}

// findSharesOfMigratingServers returns the IDs of a project's shares whose server is migrating.
func findSharesOfMigratingServers(r *rest.Request, project string) (map[string]bool, error) {
	// The caller's previous read has already brought this node up to date.
	servers, err := findServers(r, &pb.ListShareServersRequest{Project: project, Read: &pb.Read{Stale: true}})
	ids := map[string]bool{}
	for _, s := range servers {
		if isServerMigrating(s) {
			for _, share := range s.GetShares() {
				ids[share.GetId()] = true
			}
		}
	}
	return ids, err
}

func serverTaskStateDisplay(s *pb.ShareServer) resource.Display {
	move := s.GetMove()
	return resource.Display{Field: "task_state", Real: migrationTaskState(move.GetState(), move.GetStep(), false), Basis: move.GetId()}
}

func serverTaskState(s *pb.ShareServer) string {
	return serverTaskStateDisplay(s).Value(s.GetAnnotations())
}

// destinationView shows the target of a migration as the second server that Manila lists. It has
// the move's ID and ends with it, because the server retains its own ID.
func (names serverNames) destinationView(s *pb.ShareServer) serverView {
	v, move := names.view(s), s.GetMove()
	v.ID, v.Source, v.Status, v.Host = move.GetId(), rest.Nullable(s.GetId()), "server_migrating_to", names.host(move.GetTarget())
	v.CreatedAt, v.details["node"] = rest.TimeOf(move.GetStartedAt()), move.GetTarget()
	return v
}

// serverMigration is the body of migration_check and migration_start. Every move retains the
// addresses and snapshots, and the shares stay writable until the cutover.
type serverMigration struct {
	Host              string     `json:"host"`
	Writable          *rest.Bool `json:"writable"`
	Nondisruptive     *rest.Bool `json:"nondisruptive"`
	PreserveSnapshots *rest.Bool `json:"preserve_snapshots"`
	Network           string     `json:"new_share_network_id"`
}

// decodeServerMigration returns the body, and the request for its move. It applies Manila's
// conditions, and leaves the rest to Cairn.
func decodeServerMigration(r *rest.Request, s *pb.ShareServer) (m serverMigration, _ *pb.MoveShareServerRequest, _ error) {
	if err := r.DecodeKey(r.Action, &m); err != nil {
		return m, nil, err
	}
	if m.Host == "" || m.Writable == nil || m.Nondisruptive == nil || m.PreserveSnapshots == nil {
		return m, nil, rest.BadRequest("%s: want host, writable, nondisruptive and preserve_snapshots", r.Action)
	}
	n, err := findReferencedNetwork(r, cmp.Or(m.Network, s.GetNetworkId()))
	if err = cmp.Or(err, checkNetworkNotReset(n), checkServerStatus(s, http.StatusConflict, "active")); err != nil {
		return m, nil, err
	}
	target, err := findServerBackend(r, m.Host)
	if err != nil {
		return m, nil, err
	}
	node := target.Node.GetName()
	if node == s.GetNode() {
		return m, nil, rest.Conflict("share server %s: is already on node %s", s.GetId(), node)
	}
	shares, err := findSharesOfServer(r, s)
	for _, share := range shares {
		err = cmp.Or(err, checkNoAddedReplicas(r, share), checkShareStatus(share, http.StatusConflict, "available"))
	}
	return m, &pb.MoveShareServerRequest{Server: s.GetId(), Node: node, Pool: target.Pool.GetName(), Hold: true}, err
}

func findSharesOfServer(r *rest.Request, s *pb.ShareServer) ([]*pb.Share, error) {
	shares, err := resource.ListShares(r, &pb.ListSharesRequest{Network: s.GetNetworkId()})
	return slices.DeleteFunc(shares, func(share *pb.Share) bool { return share.GetServerId() != s.GetId() }), err
}

func (m serverMigration) move(r *rest.Request, s *pb.ShareServer, request *pb.MoveShareServerRequest) (*pb.ShareServer, error) {
	if m.Network != "" && m.Network != s.GetNetworkId() {
		return nil, fmt.Errorf("share server %s: cannot change its share network: %w", s.GetId(), cairn.ErrNotSupported)
	}
	response, err := r.Servers.MoveShareServer(r.Context(), request)
	return response.GetServer(), err
}

func checkServerMigration(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	m, request, err := decodeServerMigration(r, s)
	if err != nil {
		return rest.Response{}, err
	}
	request.Mutation = &pb.Mutation{DryRun: true}
	if _, err = m.move(r, s, request); err != nil && rest.StatusOf(err) != http.StatusBadRequest {
		return rest.Response{}, err
	}
	ok := err == nil
	return rest.Response{Status: http.StatusOK, Body: rest.Object{
		"compatible": ok,
		"requested_capabilities": rest.Object{
			"writable": m.Writable, "nondisruptive": m.Nondisruptive, "preserve_snapshots": m.PreserveSnapshots, "share_network_id": rest.Nullable(m.Network), "host": m.Host,
		},
		"supported_capabilities": rest.Object{
			"writable": ok, "nondisruptive": ok, "preserve_snapshots": ok, "migration_cancel": ok, "migration_get_progress": ok, "share_network_id": s.GetNetworkId(),
		},
	}}, nil
}

func startServerMigration(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	m, request, err := decodeServerMigration(r, s)
	if err != nil {
		return rest.Response{}, err
	}
	if s, err = m.move(r, s, request); err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
	}
	if _, err := r.Annotations.Annotate(r.Context(), &pb.AnnotateRequest{Id: s.GetId(), Set: map[string]string{migrationKey: s.GetMove().GetId()}}); err != nil {
		return rest.Response{}, err
	}
	shares, err := findSharesOfServer(r, s)
	for _, share := range shares {
		if err == nil && isMoving(share) {
			err = resource.AnnotateShare(r, share, map[string]string{migrationKey: share.GetMove().GetId() + withServer})
		}
	}
	return rest.Empty(http.StatusAccepted, err)
}

func noServerMigrationError(id string) error {
	return rest.BadRequest("share server %.60q: is not being migrated", id)
}

func showServerMigrationProgress(r *rest.Request) (rest.Response, error) {
	s, err := findServer(r, r.Param("server"))
	switch {
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return rest.Response{}, err
	case !isServerMoving(s) && s.GetMove().GetState() != string(cairn.TaskSucceeded):
		return rest.Response{}, noServerMigrationError(r.Param("server"))
	}
	percent := s.GetMove().GetPercent()
	if !isServerMoving(s) {
		percent = 100
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"total_progress": percent, "task_state": rest.Nullable(serverTaskState(s)), "destination_share_server_id": s.GetId()}}, nil
}

func completeServerMigration(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	if !isServerMoving(s) {
		return rest.Response{}, noServerMigrationError(s.GetId())
	}
	if step := s.GetMove().GetStep(); step != "in sync" {
		return rest.Response{}, rest.BadRequest("share server %s: its migration is not waiting for completion, but is %s", s.GetId(), step)
	}
	if _, err := r.Servers.CutOverShareServer(r.Context(), &pb.CutOverShareServerRequest{Server: s.GetId()}); err != nil {
		return rest.Response{}, err
	}
	return rest.OK("destination_share_server_id", s.GetId())
}

func cancelServerMigration(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	_, err := r.Servers.CancelShareServerMove(r.Context(), &pb.CancelShareServerMoveRequest{Server: s.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func resetServerTaskState(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	state, err := decodeTaskState(r, "migration_cancel_in_progress")
	if err == nil {
		err = serverTaskStateDisplay(s).Reset(r, s.GetId(), state)
	}
	return rest.Empty(http.StatusAccepted, err)
}
