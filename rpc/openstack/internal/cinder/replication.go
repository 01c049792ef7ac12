package cinder

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// failedOverKey is the annotation that names the back end to which a failback returns a volume.
	failedOverKey = "openstack/failed-over-from"
	// failbackID is the backend_id that requests a failback.
	failbackID = "default"
)

// standbysOf omits the target of a move, which exists only until the move ends.
func standbysOf(volume *pb.Share) []*pb.Replica {
	replicas := volume.GetReplicas()
	if len(replicas) < 2 || len(replicas) == 2 && volume.GetMove().GetState() == string(cairn.TaskRunning) {
		return nil
	}
	return replicas[1:]
}

// failbackTarget returns the back end that the volume has left in a failover, or "" unless it has a
// standby there.
func failbackTarget(volume *pb.Share) string {
	home := volume.GetAnnotations()[failedOverKey]
	if !slices.ContainsFunc(standbysOf(volume), func(s *pb.Replica) bool { return backendOf(s) == home }) {
		return ""
	}
	return home
}

// replicationStatus is "enabled" or "failed-over" only if every standby could take over.
func replicationStatus(volume *pb.Share, t *pb.ShareType) rest.Nullable {
	if len(standbysOf(volume)) == 0 {
		if volume.GetStatus() == string(cairn.StatusAvailable) && needsStandby(t) {
			return "error"
		}
		return ""
	}
	status := rest.Nullable("enabled")
	if failbackTarget(volume) != "" {
		status = "failed-over"
	}
	for _, c := range volume.GetConditions() {
		switch cairn.Reason(c.GetReason()) {
		case cairn.ReasonStandbyDown, cairn.ReasonStandbyFault, cairn.ReasonStandbyStale, cairn.ReasonTooFewCopies, cairn.ReasonReplicasDiffer, cairn.LoopReplication.Reason():
			return "error"
		case cairn.ReasonStandbyOutOfSync:
			if c.GetHealth() != string(cairn.HealthDegraded) {
				return "error"
			}
			status = "enabling"
		}
	}
	return status
}

func (state backendState) replicationStatus(p *pb.Pool) string {
	if !slices.Contains(p.GetCapabilities(), string(cairn.CapReplicate)) {
		return "disabled"
	}
	return cmp.Or(state.Replication, "enabled")
}

// backendFailover promotes standbys of the volumes of one back end. It keeps no progress, because a
// repeated request finds the volumes that remain.
type backendFailover struct {
	Host   string          `json:"host"`
	Target string          `json:"backend_id"` // a back end, failbackID, or "" for any
	isUp   map[string]bool // by back end
}

func failOverBackend(r *rest.Request) (rest.Response, error) {
	var f backendFailover
	if err := r.Decode(&f); err != nil {
		return rest.Response{}, err
	}
	services, err := resource.ListServices(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	f.isUp = map[string]bool{}
	for _, s := range services {
		if s.Pool != nil {
			f.isUp[s.Host] = s.IsUp()
		}
	}
	if _, exists := f.isUp[f.Host]; !exists {
		return rest.Response{}, rest.BadRequest("host %.80q: want a back end, as NODE@POOL", f.Host)
	}
	if f.Target != "" && f.Target != failbackID && (!f.isUp[f.Target] || f.Target == f.Host) {
		return rest.Response{}, rest.BadRequest("backend_id %.80q: want another back end that is up, or %s to fail back", f.Target, failbackID)
	}
	failure := f.promoteAll(r)
	err = updateBackendState(r, f.Host, func(state *backendState) {
		switch {
		case failure != nil:
			state.Replication = "failover-error"
		case f.Target == failbackID:
			state.Replication, state.Target = "", ""
		default:
			state.Replication, state.Target = "failed-over", f.Target
		}
	})
	return rest.Empty(http.StatusAccepted, firstError(failure, err))
}

// promoteAll continues after a failure, so that one volume does not keep the others unavailable.
func (f backendFailover) promoteAll(r *rest.Request) error {
	volumes, err := resource.ListShares(r, &pb.ListSharesRequest{Project: rest.AllProjects, Format: string(cairn.FormatBlock)})
	if err != nil {
		return err
	}
	var failures []error
	for _, volume := range volumes {
		if err := f.applyTo(r, volume); err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		return rest.Errorf(rest.StatusOf(failures[0]), "back end %s: %d of its volumes did not switch; fix the cause and repeat the request: %w", f.Host, len(failures), failures[0])
	}
	return nil
}

func (f backendFailover) applyTo(r *rest.Request, volume *pb.Share) error {
	if len(standbysOf(volume)) == 0 {
		return nil
	}
	switch {
	case f.Target == failbackID && failbackTarget(volume) == f.Host:
		// The annotation stays, so that the request can be repeated if the promotion is rolled back.
		return f.promote(r, volume, f.Host)
	case f.Target != failbackID && backendOf(volume.GetReplicas()[0]) == f.Host:
		if err := resource.AnnotateShare(r, volume, map[string]string{failedOverKey: f.Host}); err != nil {
			return err
		}
		return f.promote(r, volume, f.Target)
	}
	return nil
}

// promote activates a standby on the target, or on any back end if the target is "".
func (f backendFailover) promote(r *rest.Request, volume *pb.Share, target string) error {
	standbys := standbysOf(volume)
	at := slices.IndexFunc(standbys, func(s *pb.Replica) bool {
		return s.GetState() == string(cairn.ReplicaInSync) && !s.GetAsync() && f.isUp[backendOf(s)] && (target == "" || target == backendOf(s))
	})
	switch pinned := checkNotPinned(volume); {
	case at < 0:
		return rest.BadRequest("volume %s: has no standby that is up and in sync on %s", volume.GetId(), cmp.Or(target, "any back end"))
	case pinned != nil && f.isUp[backendOf(volume.GetReplicas()[0])]:
		return pinned
	}
	request := &pb.PromoteShareRequest{Share: volume.GetId(), Replica: standbys[at].GetId()}
	_, err := r.Replicas.PromoteShare(r.Context(), request)
	// Never force a failback: the administrator has not declared the other back end lost.
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNeedsForce && f.Target != failbackID {
		request.Force = true
		_, err = r.Replicas.PromoteShare(r.Context(), request)
	}
	return err
}
