package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// KindComparison is the kind of the Comparer's actors. Their passes are separate from those of
// cairn.KindReplica, so that a standby stays in sync while it is compared.
const KindComparison cairn.Kind = "comparison"

const (
	// maxComparisons limits how many standbys of a node are read concurrently.
	maxComparisons = 2
	// comparisonPollInterval is how soon a comparison notices a free slot, or that it is obsolete.
	comparisonPollInterval = time.Second
	// maxComparedSnapshotBytes limits the total size of the snapshots that are compared. Each is read
	// completely, so a move of 4 TiB with 31 snapshots would otherwise take days.
	maxComparedSnapshotBytes = 1 << 40
	// A failure is reported from this many in a row, because a sync point can expire at any time.
	comparisonFailuresToReport = 3
)

// Comparer compares the standbys of this node with their active replicas before they are discarded.
// Each pass compares one snapshot. See cairn.Verification.
type Comparer struct {
	Actor *Actor
	// Digest returns the digest of a snapshot of a replica on any node, including this one.
	Digest func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error)

	mu       sync.Mutex
	running  int
	failures map[cairn.ReplicaID]int
}

// ComparisonKeysToWake yields the keys of the node's comparisons that the changes affect. nil changes
// mean that anything may have changed.
func ComparisonKeysToWake(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		wake := func(r *cairn.Replica) bool {
			return r == nil || r.Node != node || r.Verification.StartedAt == 0 || yield(actors.Key{Kind: KindComparison, ID: string(r.ID)})
		}
		if changes == nil {
			v.ReplicasOn(node)(wake)
		}
		for _, change := range changes {
			if change.Table == fsm.TableReplicas && !wake(v.Replica(cairn.ReplicaID(change.Key))) {
				return
			}
		}
	}
}

// Reconcile implements actors.Actor.
func (c *Comparer) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	view := c.Actor.cfg.Viewer.View()
	row := view.Replica(cairn.ReplicaID(id))
	switch {
	case row == nil || row.Verification.StartedAt == 0 || row.Want.Presence != cairn.Present:
		c.countFailure(cairn.ReplicaID(id), nil)
		return actors.Outcome{}, nil
	case !view.IsComparing(row): // A failover, or the return of a pool, can change that.
		return actors.Outcome{Again: c.Actor.cfg.Recheck}, nil
	case !c.acquireSlot():
		return actors.Outcome{Again: comparisonPollInterval}, nil
	}
	defer c.releaseSlot()
	report := &fsm.ReportComparison{Node: row.Node, Replica: row.ID, StartedAt: row.Verification.StartedAt, Against: view.Share(row.Share).Active}
	err := c.compareNextSnapshot(ctx, view, report)
	if errors.Is(err, errReplicaChanged) {
		return actors.Outcome{Again: comparisonPollInterval}, nil
	}
	if failures := c.countFailure(row.ID, err); err != nil {
		// Texts that differ in each attempt must not fill the log.
		if failures < comparisonFailuresToReport || row.Verification.Obstacle != "" {
			return actors.Outcome{}, err
		}
		report.Snapshot, report.Obstacle = "", strings.ToValidUTF8(err.Error(), "?")
	}
	// The report must be in the local view, or the next pass would read the snapshot again.
	_, rejection, failure := mirrorCluster{Actor: c.Actor}.proposeAndRead(context.WithoutCancel(ctx), report)
	if errors.Is(rejection, cairn.ErrStale) {
		return actors.Outcome{Again: comparisonPollInterval}, nil
	}
	return actors.Outcome{}, cmp.Or(err, failure, rejection)
}

func (c *Comparer) acquireSlot() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running == maxComparisons {
		return false
	}
	c.running++
	return true
}

func (c *Comparer) releaseSlot() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
}

// countFailure returns how many passes in a row have failed.
func (c *Comparer) countFailure(id cairn.ReplicaID, err error) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		delete(c.failures, id)
		return 0
	}
	if c.failures == nil {
		c.failures = make(map[cairn.ReplicaID]int)
	}
	c.failures[id]++
	return c.failures[id]
}

// compareNextSnapshot adds the result for the next snapshot to the report. The newest sync point
// comes last, so that it has as many writes as possible.
func (c *Comparer) compareNextSnapshot(ctx context.Context, view *fsm.View, report *fsm.ReportComparison) (err error) {
	standby, active := view.Replica(report.Replica), view.Replica(report.Against)
	next, name := findNextSnapshotToCompare(view, standby, active), "the current data"
	var id cairn.SnapshotID
	if next != nil {
		id, name = next.ID, "snapshot "+next.Name
	} else if id, err = c.findNewestSyncPoint(ctx, standby); err != nil || id == "" {
		return err
	}
	actors.SetStep(ctx, "compare "+name)
	// An open snapshot would delay its own deletion, or that of the replica, for hours.
	ctx, stop := c.cancelWhen(ctx, func(v *fsm.View) bool {
		r := v.Replica(standby.ID)
		return r == nil || !v.IsComparing(r) || r.Verification.StartedAt != report.StartedAt || v.Share(r.Share).Active != active.ID ||
			next != nil && !isOnBoth(v, next.ID, standby, active)
	})
	defer stop()
	difference, err := c.compare(ctx, standby, active, id)
	switch {
	case errors.Is(context.Cause(ctx), errReplicaChanged):
		return errReplicaChanged
	case err != nil:
		return fmt.Errorf("%s: %w", name, err)
	case difference != "":
		report.Difference = strings.ToValidUTF8(name+" "+difference, "?")
	case next != nil:
		report.Snapshot = next.ID
	}
	return nil
}

// findNextSnapshotToCompare returns nil after the last one.
func findNextSnapshotToCompare(v *fsm.View, standby, active *cairn.Replica) *cairn.Snapshot {
	var last cairn.SnapshotID
	if standby.Verification.Against == active.ID {
		last = standby.Verification.Snapshot
	}
	shared := slices.DeleteFunc(slices.Collect(v.SnapshotsOf(standby.Share)), func(s *cairn.Snapshot) bool {
		return s.Order >= standby.Verification.NextOrder || !isOnBoth(v, s.ID, standby, active)
	})
	pending := slices.DeleteFunc(newestWithin(shared, maxComparedSnapshotBytes), func(s *cairn.Snapshot) bool { return s.ID <= last })
	if len(pending) == 0 {
		return nil
	}
	return slices.MinFunc(pending, func(a, b *cairn.Snapshot) int { return cmp.Compare(a.ID, b.ID) })
}

// newestWithin returns the newest snapshots whose sizes add up to at most limit.
func newestWithin(snapshots []*cairn.Snapshot, limit int64) []*cairn.Snapshot {
	slices.SortFunc(snapshots, func(a, b *cairn.Snapshot) int { return cmp.Compare(b.Order, a.Order) })
	for i, s := range snapshots {
		if limit -= s.Size; limit < 0 {
			return snapshots[:i]
		}
	}
	return snapshots
}

func isOnBoth(v *fsm.View, snap cairn.SnapshotID, a, b *cairn.Replica) bool {
	has := func(r *cairn.Replica) bool {
		i := v.Instance(snap, r.ID)
		return i != nil && i.Want == cairn.Present && i.Have == cairn.Present && i.Fault.Healthy()
	}
	return has(a) && has(b)
}

func (c *Comparer) findNewestSyncPoint(ctx context.Context, standby *cairn.Replica) (cairn.SnapshotID, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Actor.cfg.StepTimeout)
	defer cancel()
	pool := c.Actor.pools()[standby.Pool]
	if pool == nil {
		return "", errPool
	}
	object, err := pool.Stat(ctx, standby.ID)
	if err != nil {
		return "", wrapPoolError("stat", err)
	}
	return newestSyncPoint(readySnapshotIDs(object.Snapshots)), nil
}

// cancelWhen returns a context that ends with errReplicaChanged once the view is obsolete.
func (c *Comparer) cancelWhen(ctx context.Context, isObsolete func(*fsm.View) bool) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for !isObsolete(c.Actor.cfg.Viewer.View()) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(comparisonPollInterval):
			}
		}
		cancel(errReplicaChanged)
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// compare reads a snapshot on both replicas, and describes a difference. Both reads start together,
// because a replica retains an old sync point only while it is being read.
func (c *Comparer) compare(ctx context.Context, standby, active *cairn.Replica, snap cairn.SnapshotID) (difference string, err error) {
	var contents [2]Content
	var damage [2]error
	reading, ctx := errgroup.WithContext(ctx)
	for i, r := range []*cairn.Replica{active, standby} {
		reading.Go(func() (err error) {
			if contents[i], err = c.Digest(ctx, r.Node, r.ID, snap); isCorruptionError(err) {
				damage[i], err = err, nil
			}
			return wrapError("replica "+string(r.ID), err)
		})
	}
	switch err := reading.Wait(); {
	case err != nil:
		return "", err
	case damage[0] != nil:
		return fmt.Sprintf("is unreadable on the active replica (%v)", damage[0]), nil
	case damage[1] != nil: // The standby is no good copy, so nothing is lost with it.
		c.Actor.cfg.Logger.Warn("a standby that is being removed is damaged", "replica", standby.ID, "snapshot", snap, "error", damage[1])
	case contents[0].SHA256 != contents[1].SHA256:
		return "has other content", nil
	}
	return "", nil
}
