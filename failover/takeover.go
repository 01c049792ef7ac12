package failover

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// stranded is a share whose active replica is on a node that is down, or in a pool that is missing on a node that is up.
type stranded struct {
	share    *cairn.Share
	from     *cairn.Replica
	node     *cairn.Node
	kind     *cairn.ShareType
	standbys []standby
	missing  bool
}

// strandedShares returns the shares that have to fail over. Nothing but the committed state of a node or a pool counts.
func strandedShares(view *fsm.View) (out []stranded) {
	add := func(node *cairn.Node, from *cairn.Replica, missing bool) {
		share := view.Share(from.Share)
		if share.Active != from.ID || share.Status != cairn.StatusAvailable {
			return
		}
		if standbys := standbysOf(view, share); len(standbys) > 0 {
			out = append(out, stranded{share, from, node, view.Type(share.Type), standbys, missing})
		}
	}
	for node := range view.Nodes() {
		if node.State == cairn.NodeDown {
			for from := range view.ReplicasOn(node.ID) {
				add(node, from, false)
			}
		}
	}
	for pool := range view.Pools() {
		if node := view.Node(pool.Node); pool.Fault.Code == cairn.FaultPool && node.State != cairn.NodeDown {
			for from := range view.ReplicasIn(pool.ID) {
				add(node, from, true)
			}
		}
	}
	return out
}

// lastWrite is the latest moment at which the active one can have written, or why nobody may take over yet.
func (t *term) lastWrite(view *fsm.View, s *stranded) (time.Time, reason) {
	if !s.missing {
		return t.watch.lastWrite(s.node.ID), reason{}
	}
	since, lost := t.watch.missingSince(s.from.Pool)
	switch {
	case view.CommandVersion() < fsm.MissingPoolVersion:
		return since, reason{Cause: "some nodes have to be upgraded first", Text: "its pool is missing, and other replicas take over when all nodes are upgraded"}
	case !lost:
		return since, reason{Text: "its pool is missing, and may come back in a moment"}
	}
	return since, reason{}
}

// takeover is a decision.
type takeover struct {
	part    fsm.Failover
	attempt handover.Attempt
}

// failOver decides for every stranded share, and adds to found why it cannot.
func (t *term) failOver(ctx context.Context, view *fsm.View, found map[cairn.ShareID]reason) {
	shares := strandedShares(view)
	ask(ctx, t.Config, candidates(shares))
	var decided []takeover
	for i := range shares {
		s := &shares[i]
		last, why := t.lastWrite(view, s)
		if why != (reason{}) {
			found[s.share.ID] = why
			continue
		}
		best, window, why := choose(s.kind, s.standbys, last)
		if best == nil {
			found[s.share.ID] = why
			continue
		}
		next := takeover{
			fsm.Failover{
				Share: s.share.ID, Replica: best.Row.ID, Epoch: s.from.Epoch, Snapshot: best.newest, Window: int64(window), Missing: s.missing,
				Back: cairn.Keep{Base: groupPoint(view, s.share)},
			},
			handover.Attempt{
				Share: s.share, Task: view.Task(s.share.ID), Type: s.kind, From: s.from, To: best.Row, FromNode: s.node, ToNode: best.Node, SyncPoint: best.newest,
			},
		}
		if old := t.reasons.Of(s.share.ID); old.Rejected.Equal(next.attempt) {
			found[s.share.ID] = old
			continue
		}
		decided = append(decided, next)
	}
	t.commit(ctx, decided, found)
}

// groupPoint returns the share's part in the newest snapshot of its group, if members are to go on from that; else "". While one of them is lost there is no
// newer one, so those that are lost together go on from the same.
func groupPoint(view *fsm.View, share *cairn.Share) (part cairn.SnapshotID) {
	if g := view.Group(share.Group); g == nil || g.Failover != cairn.GroupFailoverSnapshot {
		return ""
	}
	newest := int64(0)
	for of := range view.GroupSnapshots(share.Group) {
		if of.State != cairn.GroupSnapshotAvailable || of.CreatedAt <= newest {
			continue
		}
		newest, part = of.CreatedAt, ""
		for _, id := range of.Snapshots {
			if snap := view.Snapshot(id); snap != nil && snap.Share == share.ID && snap.GroupSnapshot == of.ID && !snap.Diverged {
				part = id
			}
		}
	}
	return part
}

// candidates are the standbys whose nodes are asked.
func candidates(shares []stranded) (out []*standby) {
	for _, s := range shares {
		if s.kind.Failover != cairn.FailoverAuto {
			continue
		}
		for i := range s.standbys {
			if s.standbys[i].IsReady() {
				out = append(out, &s.standbys[i])
			}
		}
	}
	return out
}

// commit proposes the decisions. After one whose outcome is not known it stops: the next pass reads what has become of it.
func (t *term) commit(ctx context.Context, decided []takeover, found map[cairn.ShareID]reason) {
	began, done := time.Now(), 0
	for len(decided) > 0 {
		some := decided[:min(batch, len(decided))]
		// failpoint: taking-over
		result, err := t.propose(ctx, command(some))
		// failpoint: taken-over
		if err == nil {
			err = result.Err
		}
		if err != nil {
			for _, d := range decided {
				found[d.part.Share] = handover.Undecided(err)
			}
			break
		}
		decided = decided[len(some):]
		for i, refusal := range result.Each {
			if refusal != nil {
				found[some[i].part.Share] = some[i].attempt.Reject(refusal)
			} else {
				done++
			}
		}
	}
	t.failedOver.Add(uint64(done))
	if done > 0 {
		t.Logger.Warn("failover: standbys took over", "shares", done, "commit", time.Since(began).Round(time.Millisecond))
	}
}

func command(some []takeover) *fsm.FailoverShares {
	c := &fsm.FailoverShares{Failovers: make([]fsm.Failover, len(some))}
	for i := range some {
		c.Failovers[i] = some[i].part
		c.Failovers[i].Keep = cairn.SnapshotID(newID())
		if c.Failovers[i].Back.Base != "" {
			c.Failovers[i].Back.Snapshot = cairn.SnapshotID(newID())
		}
	}
	return c
}

func newID() string { return uuid.Must(uuid.NewV7()).String() }
