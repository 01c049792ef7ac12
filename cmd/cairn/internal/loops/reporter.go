package loops

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	reportInterval = time.Second
	// grace is how long a loop may fail before that is reported. Most errors go away with a retry,
	// and replication retries only once in its interval, 10 s by default.
	grace       = 15 * time.Second
	backupGrace = 5 * time.Second
	// resendInterval limits the log entries of one failure, whose message may differ each time.
	resendInterval = time.Minute
	// startTimeout is how long a failure from before a restart waits for its loop to run again.
	startTimeout  = time.Minute
	pruneInterval = 10 * time.Minute
	callTimeout   = 10 * time.Second
	// maxChanges bounds the size of one command; the next tick sends the rest.
	maxChanges = 256
)

// Cluster is the node's access to the replicated state.
type Cluster interface {
	View() *fsm.View
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
	// LeaseValid reports whether the node is in contact with a leader.
	LeaseValid() bool
}

// Reporter keeps the node's rows of loop failures equal to what its Tracker has recorded. It
// compares both on every tick, so a lost command or a restart needs no other recovery.
type Reporter struct {
	Node    cairn.NodeID
	Tracker *Tracker
	Cluster Cluster
	Logger  *slog.Logger
	// TimeoutScale multiplies the grace periods, as it does the cluster's other timeouts.
	TimeoutScale int

	started time.Time
	offline time.Time // when the node was last seen without a lease
	sent    map[cairn.LoopID]time.Time
}

// Run reports until the context is cancelled.
func (r *Reporter) Run(ctx context.Context) {
	r.started, r.sent = time.Now(), make(map[cairn.LoopID]time.Time)
	tick := time.NewTicker(reportInterval)
	defer tick.Stop()
	for pruned, warned := r.started, false; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		view, now := r.Cluster.View(), time.Now()
		if now.Sub(pruned) >= pruneInterval {
			r.Tracker.forget(func(id cairn.LoopID) bool { return r.owner(view, id) == "" })
			pruned = now
		}
		err := r.report(ctx, view, now)
		if err != nil && !warned && ctx.Err() == nil {
			r.Logger.Warn("cannot report failing background loops; retrying", "error", err)
		}
		// A node that cannot apply the log gets an error although its command was committed.
		if warned = err != nil; warned {
			tick.Reset(resendInterval / 2)
		} else {
			tick.Reset(reportInterval)
		}
	}
}

func (r *Reporter) report(ctx context.Context, view *fsm.View, now time.Time) error {
	if !r.Cluster.LeaseValid() {
		r.offline = now
		return nil
	}
	c := &fsm.ReportLoops{Node: r.Node, Recovered: r.recovered(view, now), Failing: r.failing(view, now)}
	if len(c.Failing)+len(c.Recovered) == 0 || view.CommandVersion() < fsm.Version(c) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.scaled(callTimeout))
	defer cancel()
	result, err := r.Cluster.Apply(ctx, fsm.Meta{At: now.UnixNano(), Actor: "node/" + string(r.Node)}, c)
	if err := cmp.Or(err, result.Err); err != nil {
		return err
	}
	for _, f := range c.Failing {
		r.sent[f.ID] = now
	}
	return nil
}

func (r *Reporter) scaled(d time.Duration) time.Duration {
	return d * time.Duration(max(1, r.TimeoutScale))
}

// failing returns the failures that the state lacks, or has with another message.
func (r *Reporter) failing(view *fsm.View, now time.Time) (rows []cairn.LoopFailure) {
	failing := r.Tracker.failing(now)
	for id := range r.sent {
		if _, ok := failing[id]; !ok {
			delete(r.sent, id)
		}
	}
	for id, s := range failing {
		since, message := s.failure(now)
		if now.Sub(since) < r.grace(id.Loop) || now.Sub(r.sent[id]) < resendInterval || len(rows) == maxChanges {
			continue
		}
		// Without a leader nearly every loop fails. Actors retry within a minute after it is back.
		if since.Before(r.offline.Add(r.scaled(callTimeout))) && now.Sub(r.offline) < time.Minute+r.scaled(grace) {
			continue
		}
		owner := r.owner(view, id)
		if owner == "" {
			r.Tracker.drop(id)
			continue
		}
		if old := view.LoopFailure(r.Node, id); old != nil && old.Message == message || isExplained(view, id, owner, message) {
			continue
		}
		row := cairn.LoopFailure{Node: r.Node, ID: id, Owner: owner, Message: message, Since: since.UnixNano()}
		// Most runs of the backup loop find nothing due, and their time would pass for that of a backup.
		if !s.lastSuccess.IsZero() && id.Loop != cairn.LoopBackup {
			row.LastSuccess = s.lastSuccess.UnixNano()
		}
		rows = append(rows, row)
	}
	return rows
}

func (r *Reporter) grace(loop cairn.Loop) time.Duration {
	if loop == cairn.LoopBackup {
		return r.scaled(backupGrace)
	}
	return r.scaled(grace)
}

// recovered returns the failures in the state that are over.
func (r *Reporter) recovered(view *fsm.View, now time.Time) (ids []cairn.LoopID) {
	for row := range view.LoopFailuresOn(r.Node) {
		s, known := r.Tracker.get(row.ID)
		_, message := s.failure(now)
		succeeded := message == "" && !s.lastSuccess.IsZero()
		stopped := !known && now.Sub(r.started) > r.scaled(startTimeout) // such as a removed webhook
		if succeeded || stopped || r.owner(view, row.ID) == "" {
			ids = append(ids, row.ID)
		}
		if len(ids) == maxChanges {
			break
		}
	}
	return ids
}

// owner returns the ID of the resource that depends on a loop, or "" if the loop's work is no
// longer wanted on this node.
func (r *Reporter) owner(view *fsm.View, id cairn.LoopID) string {
	switch id.Loop {
	case cairn.LoopReconcile, cairn.LoopReplication:
		if replica := view.Replica(cairn.ReplicaID(id.Instance)); replica != nil {
			return string(replica.Share)
		}
	case cairn.LoopBackup:
		s := view.Share(cairn.ShareID(id.Instance))
		if s != nil && !s.Deleted() && s.Backups != (cairn.BackupPlan{}) && view.Replica(s.Active).Node == r.Node {
			return id.Instance
		}
	case cairn.LoopSchedule, cairn.LoopSweep, cairn.LoopCapacity, cairn.LoopPoolCheck, cairn.LoopUsage:
		if _, _, exists := view.LoopOwner(id.Instance); exists {
			return id.Instance
		}
	default:
		return string(r.Node)
	}
	return ""
}

// isExplained reports whether a fault in the state already gives the owner a condition for this
// failure. One missing disk must not cause an event for each of its shares.
func isExplained(view *fsm.View, id cairn.LoopID, owner, message string) bool {
	if pool := view.Pool(cairn.PoolID(owner)); pool != nil {
		return !pool.Fault.Healthy()
	}
	share := view.Share(cairn.ShareID(owner))
	if share == nil {
		return false
	}
	if id.Loop != cairn.LoopReconcile && id.Loop != cairn.LoopReplication {
		return false
	}
	if r := view.Replica(cairn.ReplicaID(id.Instance)); !r.Have.Fault.Healthy() {
		return r.Role == cairn.RoleActive || r.Want.Presence == cairn.Present // a standby that is being removed has no condition
	}
	for _, c := range view.ShareConditions(share) {
		if c.Health == cairn.HealthUnavailable {
			return true
		}
	}
	for snap := range view.SnapshotsOf(share.ID) {
		if !snap.Fault.Healthy() && strings.Contains(message, snap.Fault.Message) {
			return true
		}
	}
	return false
}
