package manila

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func migrationRoutes() []rest.Route {
	action := func(name string, since rest.Version, handle func(*rest.Request, *pb.Share) (rest.Response, error)) rest.Route {
		return rest.Route{Pattern: shareAction, Action: name, Since: since, ExperimentalBefore: rest.Always, Admin: true, Handle: func(r *rest.Request) (rest.Response, error) {
			s, err := findShare(r, r.Param("share"))
			if err != nil {
				return rest.Response{}, err
			}
			return handle(r, s)
		}}
	}
	return []rest.Route{
		action("migration_start", 29, startMigration),
		action("migration_get_progress", 22, showMigrationProgress),
		action("migration_complete", 22, completeMigration),
		action("migration_cancel", 22, cancelMigration),
		action("reset_task_state", 22, resetShareTaskState),
	}
}

// migrationKey holds the ID of the newest move that this API started. For a share, hostAssisted or
// withServer follows if the client asked for that kind. Cairn's own moves, as in a drain, must not
// lock users out with the status "migrating".
const (
	migrationKey = "openstack/migration"
	hostAssisted = " host-assisted"
	withServer   = " with-server"
)

func isMoving(s *pb.Share) bool { return s.GetMove().GetState() == string(cairn.TaskRunning) }

func isMigrating(s *pb.Share) bool {
	return isMoving(s) && strings.HasPrefix(s.GetAnnotations()[migrationKey], s.GetMove().GetId())
}

// migrationStatus returns the status of a migrating share, given the one that it would have.
func migrationStatus(s *pb.Share, otherwise string) string {
	switch {
	case !strings.HasSuffix(s.GetAnnotations()[migrationKey], withServer):
		return "migrating"
	case s.GetReplicas()[0].GetId() == s.GetMove().GetReplica() && otherwise == "available":
		return otherwise // The server's move ends before the share has removed its old replica.
	}
	return "server_migrating"
}

// migrationTaskState converts the state and step of a move. Both are empty if there is none.
func migrationTaskState(state, step string, isHostAssisted bool) string {
	copying, copied := "migration_driver_in_progress", "migration_driver_phase1_done"
	if isHostAssisted {
		copying, copied = "data_copying_in_progress", "data_copying_completed"
	}
	switch state := cairn.TaskState(state); {
	case state == "":
		return ""
	case state == cairn.TaskSucceeded:
		return "migration_success"
	case state == cairn.TaskFailed:
		return "migration_error"
	case state == cairn.TaskCancelled:
		return "migration_cancelled"
	case step == "copying":
		return copying
	case step == "in sync":
		return copied
	}
	return "migration_completing"
}

func shareTaskStateDisplay(s *pb.Share) resource.Display {
	move := s.GetMove()
	state := migrationTaskState(move.GetState(), move.GetStep(), s.GetAnnotations()[migrationKey] == move.GetId()+hostAssisted)
	return resource.Display{Field: "task_state", Real: state, Basis: move.GetId()}
}

func shareTaskState(s *pb.Share) string { return shareTaskStateDisplay(s).Value(s.GetAnnotations()) }

// migration is the body of migration_start. Every move retains metadata and snapshots, and the
// share stays writable until the cut-over.
type migration struct {
	Host              string     `json:"host"`
	HostAssisted      rest.Bool  `json:"force_host_assisted_migration"`
	Writable          *rest.Bool `json:"writable"`
	Nondisruptive     *rest.Bool `json:"nondisruptive"`
	PreserveMetadata  *rest.Bool `json:"preserve_metadata"`
	PreserveSnapshots *rest.Bool `json:"preserve_snapshots"`
	Network           string     `json:"new_share_network_id"`
	Type              string     `json:"new_share_type_id"`
}

func (m *migration) validate() error {
	for _, option := range []*rest.Bool{m.Writable, m.Nondisruptive, m.PreserveMetadata, m.PreserveSnapshots} {
		switch {
		case option == nil || m.Host == "":
			return rest.BadRequest("migration_start: want host, writable, nondisruptive, preserve_metadata and preserve_snapshots")
		case bool(*option && m.HostAssisted):
			return rest.BadRequest("force_host_assisted_migration: cannot be combined with writable, nondisruptive, preserve_metadata or preserve_snapshots")
		}
	}
	return nil
}

func (m *migration) checkShare(r *rest.Request, s *pb.Share) error {
	if err := checkNoAddedReplicas(r, s); err != nil {
		return err
	}
	if err := checkShareStatus(s, http.StatusBadRequest, "available"); err != nil {
		return err
	}
	if s.GetGroupId() != "" {
		return rest.BadRequest("share %s: is in a group, and cannot be migrated", s.GetId())
	}
	if !m.HostAssisted {
		return nil
	}
	snapshots, err := resource.ListSnapshots(r, cairn.FormatFiles, &pb.ListSnapshotsRequest{Share: s.GetId(), Project: s.GetProject()})
	if err == nil && len(snapshots) > 0 {
		return rest.Conflict("share %s: has snapshots; migrate it without force_host_assisted_migration", s.GetId())
	}
	return err
}

// findType returns the type that the share has after the migration.
func (m *migration) findType(r *rest.Request, s *pb.Share, target resource.Service) (*pb.ShareType, error) {
	t, err := resource.GetType(r, cairn.FormatFiles, cmp.Or(m.Type, s.GetTypeId()))
	if err != nil {
		return nil, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	if err := m.resolveNetwork(r, s, t); err != nil {
		return nil, err
	}
	if err := checkShareZone(t, resource.AvailabilityZone(target.Node.GetZone())); err != nil {
		return nil, err
	}
	return t, resource.CheckTypeSize(t, s.GetSize())
}

// resolveNetwork sets Network to the network that the share is to have with the type.
func (m *migration) resolveNetwork(r *rest.Request, s *pb.Share, t *pb.ShareType) error {
	if m.Network != "" {
		if _, err := findReferencedNetwork(r, m.Network); err != nil {
			return err
		}
	} else if needsShareServer(t) || t.GetId() == s.GetTypeId() {
		m.Network = s.GetNetworkId()
	}
	// Cairn's API gives a network to shares of any type.
	if t.GetId() == s.GetTypeId() && m.Network == s.GetNetworkId() {
		return nil
	}
	return checkTypeMatches(t, "new_share_network_id", m.Network)
}

// findShareBackend returns the service of a host such as "n1@data#data".
func findShareBackend(r *rest.Request, host string) (resource.Service, error) {
	node, pool, ok := resource.ParseHost(host)
	if !ok {
		return resource.Service{}, rest.NotFound("host %.100q: %w; want node@pool#pool", host, cairn.ErrNotFound)
	}
	service, err := resource.FindService(r, cairn.FormatFiles, resource.Backend(node, pool), "manila-share")
	if err == nil && !service.IsUp() {
		err = rest.BadRequest("host %s: is down", host)
	}
	return service, err
}

func startMigration(r *rest.Request, s *pb.Share) (rest.Response, error) {
	var m migration
	if err := r.DecodeKey(r.Action, &m); err != nil {
		return rest.Response{}, err
	}
	if err := m.validate(); err != nil {
		return rest.Response{}, err
	}
	if err := m.checkShare(r, s); err != nil {
		return rest.Response{}, err
	}
	target, err := findShareBackend(r, m.Host)
	if err != nil {
		return rest.Response{}, err
	}
	t, err := m.findType(r, s, target)
	if err != nil {
		return rest.Response{}, err
	}
	node, pool := target.Node.GetName(), resource.PoolName(target.Pool)
	if resource.Host(node, pool) == shareHost(s) && m.Network == s.GetNetworkId() {
		return retypeShareInPlace(r, s, t)
	}
	moving, err := m.start(r, s, t, node+"/"+pool)
	switch {
	case rest.IsPlacementError(err) || errors.Is(err, cairn.ErrNotSupported):
		if err = resource.ReportRejection(r, s, fmt.Errorf("migration to %s: %w", m.Host, err)); err == nil {
			err = shareTaskStateDisplay(s).ResetShare(r, s, "migration_error")
		}
	case err == nil:
		mark := moving.GetMove().GetId()
		if m.HostAssisted {
			mark += hostAssisted
		}
		err = resource.AnnotateShare(r, s, map[string]string{migrationKey: mark})
	}
	return rest.Empty(http.StatusAccepted, err)
}

// retypeShareInPlace needs no second phase, because no data is copied.
func retypeShareInPlace(r *rest.Request, s *pb.Share, t *pb.ShareType) (rest.Response, error) {
	status := http.StatusOK
	if t.GetId() != s.GetTypeId() {
		if _, err := r.Shares.RetypeShare(r.Context(), &pb.RetypeShareRequest{Share: s.GetId(), Type: t.GetName(), Stay: true}); err != nil {
			return rest.Response{}, err
		}
		status = http.StatusAccepted
	}
	return rest.Empty(status, shareTaskStateDisplay(s).ResetShare(r, s, "migration_success"))
}

// start starts a move that waits for migration_complete.
func (m *migration) start(r *rest.Request, s *pb.Share, t *pb.ShareType, pool string) (*pb.Share, error) {
	switch {
	case m.Network != s.GetNetworkId():
		return nil, fmt.Errorf("a share cannot change its share network: %w", cairn.ErrNotSupported)
	case bool(*m.Nondisruptive) && !cairn.Protocol(s.GetProtocol()).Traits().Relayed && s.GetServiceAddress() == "":
		return nil, fmt.Errorf("nondisruptive: the export location would change: %w", cairn.ErrNotSupported)
	case t.GetId() == s.GetTypeId():
		response, err := r.Shares.MoveShare(r.Context(), &pb.MoveShareRequest{Share: s.GetId(), Pool: pool, Hold: true})
		return response.GetShare(), err
	}
	response, err := r.Shares.RetypeShare(r.Context(), &pb.RetypeShareRequest{Share: s.GetId(), Type: t.GetName(), Pool: pool, Hold: true})
	return response.GetShare(), err
}

func noMigrationError(s *pb.Share) error {
	return rest.BadRequest("share %s: is not being migrated", s.GetId())
}

func showMigrationProgress(r *rest.Request, s *pb.Share) (rest.Response, error) {
	view := struct {
		Percent   int64            `json:"total_progress"`
		TaskState string           `json:"task_state"`
		Details   map[string]int64 `json:"details" since:"59"`
	}{Percent: 100, TaskState: shareTaskState(s)}
	switch {
	case view.TaskState == "":
		return rest.Response{}, noMigrationError(s)
	case s.GetMove().GetStep() == "copying":
		response, err := r.Tasks.GetTask(r.Context(), &pb.GetTaskRequest{Id: s.GetMove().GetId()})
		if err != nil {
			return rest.Response{}, err
		}
		received, total := response.GetTask().GetReceived(), response.GetTask().GetTotal()
		// The total is an estimate.
		view.Percent, view.Details = min(99, received/(total/100+1)), map[string]int64{"received_bytes": received, "total_bytes": total}
	case strings.HasSuffix(view.TaskState, "_starting") || strings.HasSuffix(view.TaskState, "_in_progress"):
		view.Percent = 0
	}
	return rest.Response{Status: http.StatusOK, Body: view}, nil
}

func completeMigration(r *rest.Request, s *pb.Share) (rest.Response, error) {
	if !isMoving(s) {
		return rest.Response{}, noMigrationError(s)
	}
	if s.GetMove().GetStep() != "in sync" {
		return rest.Response{}, rest.BadRequest("share %s: its migration is not waiting for completion, but is %s", s.GetId(), s.GetMove().GetStep())
	}
	_, err := r.Shares.CutOverShare(r.Context(), &pb.CutOverShareRequest{Share: s.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func cancelMigration(r *rest.Request, s *pb.Share) (rest.Response, error) {
	if !isMoving(s) {
		return rest.Response{}, noMigrationError(s)
	}
	_, err := r.Tasks.CancelTask(r.Context(), &pb.CancelTaskRequest{Id: s.GetMove().GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

// decodeTaskState parses the action reset_task_state. others are the states that only this kind of
// resource has.
func decodeTaskState(r *rest.Request, others ...string) (string, error) {
	var body struct {
		State rest.Optional[string] `json:"task_state"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return "", err
	}
	allowed := append([]string{
		"migration_starting", "migration_in_progress", "migration_completing", "migration_success", "migration_error", "migration_cancelled",
		"migration_driver_in_progress", "migration_driver_phase1_done",
	}, others...)
	if !body.State.Null && !slices.Contains(allowed, body.State.Value) {
		return "", rest.BadRequest("task_state %.40q: want null or one of %s", body.State.Value, strings.Join(allowed, ", "))
	}
	return body.State.Value, nil
}

func resetShareTaskState(r *rest.Request, s *pb.Share) (rest.Response, error) {
	state, err := decodeTaskState(r,
		"data_copying_starting", "data_copying_in_progress", "data_copying_completing", "data_copying_completed", "data_copying_cancelled", "data_copying_error")
	if err == nil {
		err = shareTaskStateDisplay(s).ResetShare(r, s, state)
	}
	return rest.Empty(http.StatusAccepted, err)
}
