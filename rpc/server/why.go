package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nodeQueryTimeout limits how long a request waits for the nodes that host its replicas.
const nodeQueryTimeout = 2 * time.Second

// Why explains the state of a resource. Operators need it during outages, so it falls back to the
// node's local state if there is no quorum.
func (s *clusterService) Why(ctx context.Context, req *pb.WhyRequest) (*pb.WhyResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	var outdated error
	if err != nil {
		if !isQuorumError(err) {
			return nil, err
		}
		outdated, v = err, s.cfg.State.View()
	}
	about, err := callerOf(ctx).findResource(v, req.GetResource(), req.GetProject())
	if err != nil {
		return nil, err
	}
	awaitsFailover := about.share != nil && unreachableActiveReplica(v, about.share) != nil
	if awaitsFailover && outdated == nil && !s.cfg.Leadership.IsLeader() {
		// Only the leader knows why a failover waits. Without it, the rest is still useful.
		if response, err := s.sendToLeader(ctx, req, &grpc.UnaryServerInfo{FullMethod: pb.ClusterService_Why_FullMethodName}, forwardedRead, "true"); err == nil {
			return response.(*pb.WhyResponse), nil
		}
	}
	q := &explainer{view: v, now: s.cfg.Now(), raft: s.cfg.Membership.Status(), actors: s.fetchReconcileStatuses(ctx, v, about)}
	q.sync = s.fetchSyncStates(ctx, v, append(about.replicasToQuery(v), about.serverMoveTargets(v)...))
	if awaitsFailover {
		q.failoverWait = s.cfg.Replication.Waits(about.share.ID)
	}
	response := q.explainResource(about)
	if outdated != nil {
		response.Lines = append(response.Lines, &pb.WhyLine{Topic: "note", Text: fmt.Sprintf(
			"this is the last known state of node %s, which may be outdated: %v", nodeName(v, s.cfg.Self), outdated)})
	}
	return response, nil
}

// subject is the resource that a request is about. Exactly one field is set.
type subject struct {
	share    *cairn.Share
	snapshot *cairn.Snapshot
	replica  *cairn.Replica
	node     *cairn.Node
	pool     *cairn.Pool
	network  *cairn.ShareNetwork
	server   *cairn.ShareServer
}

// findResource finds the resource given as kind/name or kind/ID.
func (c *caller) findResource(v *fsm.View, resource, project string) (about subject, err error) {
	kind, name, _ := strings.Cut(resource, "/")
	switch cairn.Kind(kind) {
	case cairn.KindShare, cairn.KindVolume:
		about.share, err = c.findShare(v, kind+"/"+name, project)
	case cairn.KindSnapshot:
		at := strings.LastIndex(name, "/") // Split at the last slash, because the share may be volume/NAME.
		about.snapshot, err = c.findSnapshot(v, name[at+1:], name[:max(at, 0)], project)
	case cairn.KindGroupSnapshot:
		group, snapshotName, _ := strings.Cut(name, "/")
		about.snapshot, err = c.findPendingMemberSnapshot(v, snapshotName, group, project)
	case cairn.KindReplica:
		about.replica, err = c.findReplica(v, name)
	case cairn.KindTask:
		about.share, err = c.findTaskShare(v, name, project)
	case cairn.KindShareNetwork:
		about.network, err = c.findShareNetwork(v, name, project)
	case cairn.KindShareServer:
		about.server, err = c.findShareServer(v, name)
	case cairn.KindNode, cairn.KindPool:
		if c.boundProject() != "" {
			return about, fmt.Errorf("%s: user %s is bound to project %s: %w", quoteTruncated(resource), c.user.Name, c.boundProject(), cairn.ErrDenied)
		}
		if cairn.Kind(kind) == cairn.KindNode {
			about.node, err = findNode(v, name)
		} else {
			about.pool, err = findPool(v, name)
		}
	default:
		err = fmt.Errorf("resource %s: want share/NAME, volume/NAME, snapshot/SHARE/NAME, groupsnapshot/GROUP/NAME, replica/ID, task/SHARE, "+
			"share-network/NAME, share-server/NAME, node/NAME or pool/NODE/NAME: %w",
			quoteTruncated(resource), cairn.ErrInvalid)
	}
	return about, err
}

func (c *caller) findReplica(v *fsm.View, id string) (*cairn.Replica, error) {
	r := v.Replica(cairn.ReplicaID(strings.ToLower(id)))
	if r != nil {
		if share := v.Share(r.Share); share != nil && c.canSee(share.Project) {
			return r, nil
		}
	}
	return nil, fmt.Errorf("replica %s: %w", quoteTruncated(id), cairn.ErrNotFound)
}

// findTaskShare finds a task's share, given the task's ID or the share's name or ID.
func (c *caller) findTaskShare(v *fsm.View, text, project string) (*cairn.Share, error) {
	for task := range v.Tasks(c.soleVisibleProject()) {
		if string(task.ID) == text && c.canSee(task.Project) {
			return v.Share(task.Share), nil
		}
	}
	return c.findShare(v, text, project)
}

// actorReport is the status of a replica's reconcile loop as its node reported it, or the error of
// that query.
type actorReport struct {
	status ActorStatus
	err    error
}

// fetchReconcileStatuses asks the nodes for the reconciliation status of the resource's replicas.
// It skips nodes that are down.
func (s *Server) fetchReconcileStatuses(ctx context.Context, v *fsm.View, about subject) map[cairn.ReplicaID]actorReport {
	ctx, cancel := context.WithTimeout(ctx, nodeQueryTimeout)
	defer cancel()
	reports := map[cairn.ReplicaID]actorReport{}
	for _, r := range about.replicasToQuery(v) {
		if n := v.Node(r.Node); n != nil && n.State == cairn.NodeUp {
			status, err := s.cfg.Explain(ctx, r.Node, r.ID)
			reports[r.ID] = actorReport{status, err}
		}
	}
	return reports
}

// replicasToQuery returns the replicas whose reconciliation status helps to explain the resource.
func (about subject) replicasToQuery(v *fsm.View) (all []*cairn.Replica) {
	share := cairn.ShareID("")
	switch {
	case about.replica != nil:
		return []*cairn.Replica{about.replica}
	case about.share != nil:
		share = about.share.ID
	case about.snapshot != nil:
		share = about.snapshot.Share
	}
	for r := range v.ReplicasOf(share) {
		all = append(all, r)
	}
	return all
}

// serverMoveTargets returns the replicas that the resource's moving share servers wait for.
func (about subject) serverMoveTargets(v *fsm.View) (all []*cairn.Replica) {
	switch {
	case about.server != nil:
		return moveTargets(v, about.server)
	case about.share != nil && about.share.Server != "":
		return moveTargets(v, v.ShareServer(about.share.Server))
	case about.network != nil:
		for server := range v.ShareServersIn(about.network.ID) {
			all = append(all, moveTargets(v, server)...)
		}
	}
	return all
}

// isQuorumError reports whether err means that the cluster cannot respond now, rather than that the
// request is invalid.
func isQuorumError(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, cairn.ErrUnknownOutcome)
}
