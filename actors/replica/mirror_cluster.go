package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/policy"
)

// mirrorCallTimeout bounds a proposal. Hosts may be waiting, and a new leader answers a retry sooner
// than a dead one.
const mirrorCallTimeout = 2 * time.Second

var errNotPrimary = fmt.Errorf("is no longer the primary: %w", cairn.ErrStale)

// mirrorCluster implements mirror.Cluster for the active replica in one epoch.
type mirrorCluster struct {
	*Actor
	id    cairn.ReplicaID
	epoch uint64
}

func (c mirrorCluster) Claim(ctx context.Context) (mirror.Set, error) {
	// Check the local view first, because even a rejected command is a log entry.
	if !c.canLead(c.cfg.Viewer.View()) {
		return mirror.Set{}, errNotPrimary
	}
	view, rejection, err := c.proposeAndRead(ctx, &fsm.ClaimMirrors{Node: c.cfg.Node, Replica: c.id, Epoch: c.epoch})
	if err != nil {
		return mirror.Set{}, err
	}
	// After a failover, the view's term belongs to another primary.
	if rejection != nil || !c.canLead(view) {
		return mirror.Set{}, errors.Join(errNotPrimary, rejection)
	}
	set, err := readMirrorSet(view, c.id)
	set.Snapshots = mirroredSnapshots(view, view.Replica(c.id).Share)
	if task := view.RunningRevert(view.Replica(c.id).Share); task != nil {
		set.RevertedTo = task.Snapshot
	}
	return set, err
}

func (c mirrorCluster) canLead(view *fsm.View) bool {
	row := view.Replica(c.id)
	return row != nil && row.Epoch == c.epoch && view.MirrorSet(row.Share) != nil && view.CanLead(row)
}

func (c mirrorCluster) Change(ctx context.Context, change mirror.Change) (mirror.Set, error) {
	// A rejection needs no handling, because the set shows that nothing has changed.
	view, _, err := c.proposeAndRead(ctx, &fsm.ChangeMirrors{
		Node: c.cfg.Node, Replica: c.id, Version: change.Version, Mirrors: change.Mirrors, Reason: strings.ToValidUTF8(change.Reason, "?"),
		Disqualify: change.Disqualify, IsLoss: change.IsLoss, IsRescanned: change.IsRescanned, Successor: change.Successor,
		IsFlushed: c.isFlushed(ctx, change),
	})
	if err != nil {
		return mirror.Set{}, err
	}
	return readMirrorSet(view, c.id)
}

// proposeAndRead proposes a command, and returns a view that includes it.
func (c mirrorCluster) proposeAndRead(ctx context.Context, command fsm.Command) (view *fsm.View, rejection, err error) {
	proposal, cancel := context.WithTimeout(ctx, mirrorCallTimeout*time.Duration(c.cfg.Patience))
	defer cancel()
	result, err := c.cfg.Applier.Apply(proposal, c.commandMeta(), command)
	if err != nil {
		return nil, nil, err
	}
	// The read takes several round trips on a slow link. It has its own deadline, and follows a change
	// of the leader.
	if view = c.cfg.Viewer.View(); view.Index() < result.Index || result.Index == 0 {
		view, err = c.cfg.Viewer.ReadView(ctx)
	}
	return view, result.Err, err
}

func (c mirrorCluster) ChooseSuccessor(replicas []cairn.ReplicaID, isCutOff bool) cairn.ReplicaID {
	view, why := c.cfg.Viewer.View(), policy.WorseData
	row := view.Replica(c.id)
	if row == nil {
		return ""
	}
	if isCutOff {
		why = policy.CutOff
	}
	return c.roles(view).Successor(view.Share(row.Share), why, replicas)
}

func (a *Actor) roles(view *fsm.View) policy.Roles {
	return policy.Roles{View: view, Now: a.cfg.Now(), Scale: a.cfg.Patience}
}

func (c mirrorCluster) Dial(ctx context.Context, peer mirror.Peer) (net.Conn, error) {
	return c.cfg.DialMirror(ctx, peer.Node)
}

// readMirrorSet returns the set as one of its replicas sees it, without the snapshots.
func readMirrorSet(v *fsm.View, self cairn.ReplicaID) (mirror.Set, error) {
	row := v.Replica(self)
	// A primary that a conversion has replaced must not take the new volume for its mirror.
	if row == nil || row.Role != cairn.RoleActive && row.Want.Presence != cairn.Present {
		return mirror.Set{}, errNotPrimary
	}
	if ended := v.EndedMirrorSet(row.Share); ended != nil {
		// The primary serves alone until the actor has closed it.
		return mirror.Set{Term: ended.Term, Version: ended.Version, MinCopies: 1, Losses: ended.CacheLosses()}, nil
	}
	stored := v.MirrorSet(row.Share)
	if stored == nil {
		return mirror.Set{}, errNotPrimary
	}
	set := mirror.Set{Term: stored.Term, Version: stored.Version, MinCopies: int(stored.MinCopies), Losses: stored.CacheLosses(), NeedsRescan: stored.NeedsRescan, Size: row.Want.Size, StoredTerm: stored.StoredTerm}
	for r := range v.ReplicasOf(row.Share) {
		if r.ID == self || r.Want.Presence != cairn.Present || r.Want.IsConversionTarget {
			continue
		}
		set.Peers = append(set.Peers, mirror.Peer{
			Replica: r.ID, Node: r.Node, IsMember: slices.Contains(stored.Members, r.ID), IsEligible: slices.Contains(stored.Eligible, r.ID),
			IsReady: isReadyToMirror(v, r), IsAdmissible: v.CanAdmit(r), IsAsync: r.IsAsync,
			WasMember: r.OutOfSyncAt != 0 && !r.IsAsync && r.Have.Fault.Code != cairn.FaultMissing && r.Want.Keep == (cairn.Divergence{}),
		})
	}
	return set, nil
}

func isReadyToMirror(v *fsm.View, r *cairn.Replica) bool {
	node := v.Node(r.Node)
	return node != nil && node.State == cairn.NodeUp && r.Have.Presence == cairn.Present && r.Have.Fault.Healthy() && r.Want.Keep == (cairn.Divergence{})
}

// mirroredSnapshots returns the snapshots that all replicas of a volume should have, oldest first.
func mirroredSnapshots(v *fsm.View, share cairn.ShareID) (ids []cairn.SnapshotID) {
	for snap := range v.SnapshotsOf(share) {
		if isMirroredSnapshot(snap) {
			ids = append(ids, snap.ID)
		}
	}
	return ids
}

// isMirroredSnapshot returns false for a temporary snapshot, which has no row.
func isMirroredSnapshot(snap *cairn.Snapshot) bool {
	return snap != nil && !snap.Diverged && snap.Status != cairn.StatusDeleting
}
