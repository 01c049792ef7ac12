package loops

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	reportInterval = time.Second
	// grace is how long a loop may fail before the failure is reported. Most errors disappear on a
	// retry, and replication retries only once per interval, 10 s by default.
	grace       = 15 * time.Second
	backupGrace = 5 * time.Second
	// pathGrace covers two of Linux's attempts to reconnect, which are 10 s apart by default.
	pathGrace = 30 * time.Second
	// resendInterval limits how often one failure is written to the Raft log, because its message
	// may differ each time.
	resendInterval = time.Minute
	// startTimeout is how long after a restart the node waits for a previously failing loop to run
	// again. After that, it clears the loop's recorded failure.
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

// Reporter copies the failures of the node's background loops from its Tracker to the replicated
// state. It compares the two on every tick, so it recovers by itself from a lost command or a
// restart.
type Reporter struct {
	Node    cairn.NodeID
	Tracker *Tracker
	Cluster Cluster
	Logger  *slog.Logger
	// TimeoutScale multiplies the grace periods, as it does the cluster's other timeouts.
	TimeoutScale int
	// Slowdown multiplies the remaining intervals. Only simulations set it.
	Slowdown int

	started time.Time
	offline time.Time // when the node was last seen without a lease
	sent    map[cairn.LoopID]time.Time
}

// Run reports loop failures and recoveries to the cluster until ctx is cancelled.
func (r *Reporter) Run(ctx context.Context) {
	r.started, r.sent = time.Now(), make(map[cairn.LoopID]time.Time)
	tick := time.NewTicker(r.slow(reportInterval))
	defer tick.Stop()
	for pruned, warned := r.started, false; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		view, now := r.Cluster.View(), time.Now()
		if now.Sub(pruned) >= r.slow(pruneInterval) {
			failing := r.Tracker.failingLoops(now)
			r.Tracker.removeLoopsIf(func(id cairn.LoopID) bool {
				_, isFailing := failing[id]
				return r.resourceDependingOnLoop(view, id) == "" || isCleanup(view, id) && !isFailing
			})
			pruned = now
		}
		err := r.reportFailuresAndRecoveries(ctx, view, now)
		if err != nil && !warned && ctx.Err() == nil {
			r.Logger.Warn("cannot report failing background loops; retrying", "error", err)
		}
		// Back off after an error, to avoid flooding the Raft log. If this node cannot apply the
		// log, its commands appear to fail although they are committed, so each retry adds an
		// entry.
		if warned = err != nil; warned {
			tick.Reset(r.slow(resendInterval / 2))
		} else {
			tick.Reset(r.slow(reportInterval))
		}
	}
}

func (r *Reporter) reportFailuresAndRecoveries(ctx context.Context, view *fsm.View, now time.Time) error {
	if !r.Cluster.LeaseValid() {
		r.offline = now
		return nil
	}
	c := &fsm.ReportLoops{Node: r.Node, Recovered: r.recoveredLoops(view, now), Failing: r.unreportedFailures(view, now)}
	if len(c.Failing)+len(c.Recovered) == 0 || view.CommandVersion() < fsm.Version(c) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.scaleTimeout(callTimeout))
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

func (r *Reporter) scaleTimeout(d time.Duration) time.Duration {
	return d * time.Duration(max(1, r.TimeoutScale))
}

func (r *Reporter) slow(d time.Duration) time.Duration { return d * time.Duration(max(1, r.Slowdown)) }

// unreportedFailures returns the failures that are missing from the replicated state or have a
// different message there.
func (r *Reporter) unreportedFailures(view *fsm.View, now time.Time) (rows []cairn.LoopFailure) {
	failing := r.Tracker.failingLoops(now)
	for id := range r.sent {
		if _, ok := failing[id]; !ok {
			delete(r.sent, id)
		}
	}
	for id, s := range failing {
		since, message := s.currentFailure(now)
		if now.Sub(since) < r.gracePeriod(id.Loop) || now.Sub(r.sent[id]) < r.slow(resendInterval) || len(rows) == maxChanges {
			continue
		}
		// Delay reporting a failure that began while the node had no leader, because nearly every
		// loop fails then.
		if !isConclusive(id.Loop) && since.Before(r.offline.Add(r.scaleTimeout(callTimeout))) && now.Sub(r.offline) < r.recoveryTime(id.Loop) {
			continue
		}
		owner := r.resourceDependingOnLoop(view, id)
		if owner == "" {
			r.Tracker.removeLoop(id)
			continue
		}
		if old := view.LoopFailure(r.Node, id); old != nil && old.Message == message || isAlreadyReportedAsFault(view, id, owner, message) {
			continue
		}
		row := cairn.LoopFailure{Node: r.Node, ID: id, Owner: owner, Message: message, Since: since.UnixNano()}
		// Omit the time of the backup loop's last success. Most runs succeed without making a
		// backup, so users would mistake it for the time of the last backup.
		if !s.lastSuccess.IsZero() && id.Loop != cairn.LoopBackup {
			row.LastSuccess = s.lastSuccess.UnixNano()
		}
		rows = append(rows, row)
	}
	return rows
}

// recoveryTime returns how soon a loop succeeds again after an election. Actors retry within a minute.
func (r *Reporter) recoveryTime(loop cairn.Loop) time.Duration {
	if loop == cairn.LoopPath {
		return pathGrace
	}
	return r.slow(time.Minute) + r.scaleTimeout(grace)
}

// isConclusive reports whether a loop records only failures that it has confirmed.
func isConclusive(loop cairn.Loop) bool {
	return loop.ChecksService() || loop == cairn.LoopFlush || loop == cairn.LoopSync || loop == cairn.LoopSpace || loop == cairn.LoopLastSpace
}

func (r *Reporter) gracePeriod(loop cairn.Loop) time.Duration {
	switch {
	case isConclusive(loop):
		return 0
	case loop == cairn.LoopBackup:
		return r.scaleTimeout(backupGrace)
	case loop == cairn.LoopPath:
		return pathGrace // The cluster's patience does not slow a host down.
	}
	return r.scaleTimeout(grace)
}

// recoveredLoops returns the loops that the replicated state lists as failing, but that no longer
// fail.
func (r *Reporter) recoveredLoops(view *fsm.View, now time.Time) (ids []cairn.LoopID) {
	for row := range view.LoopFailuresOn(r.Node) {
		s, known := r.Tracker.getLoopState(row.ID)
		_, message := s.currentFailure(now)
		succeeded := message == "" && !s.lastSuccess.IsZero()
		// A loop that has not run since the restart is assumed to be gone, for example because its
		// webhook was removed.
		stopped := !known && now.Sub(r.started) > r.scaleTimeout(startTimeout)
		if succeeded || stopped || r.resourceDependingOnLoop(view, row.ID) == "" {
			ids = append(ids, row.ID)
		}
		if len(ids) == maxChanges {
			break
		}
	}
	return ids
}

// resourceDependingOnLoop returns the ID of the resource that depends on a loop, or "" if this node
// no longer needs to run the loop.
func (r *Reporter) resourceDependingOnLoop(view *fsm.View, id cairn.LoopID) string {
	switch id.Loop {
	case cairn.LoopReconcile, cairn.LoopReplication, cairn.LoopFlush:
		if replica := view.Replica(cairn.ReplicaID(id.Instance)); replica != nil {
			return string(replica.Share)
		}
		if isCleanup(view, id) && !r.hasPoolFault(view) { // A faulty pool fails every cleanup.
			return string(r.Node)
		}
	case cairn.LoopBackup, cairn.LoopBackupCheck:
		s := view.Share(cairn.ShareID(id.Instance))
		if s != nil && !s.Deleted() && view.BackupPlanOf(s) != (cairn.BackupPlan{}) && view.Replica(s.Active).Node == r.Node {
			return id.Instance
		}
	case cairn.LoopPermissions, cairn.LoopRecycle, cairn.LoopSync, cairn.LoopReservations:
		if replica := view.Replica(cairn.ReplicaID(id.Instance)); replica != nil && replica.Role == cairn.RoleActive {
			return string(replica.Share)
		}
	case cairn.LoopPath:
		if rule := view.Rule(cairn.RuleID(id.Instance)); rule != nil && slices.Contains(view.ExpectedPaths(rule), r.Node) {
			return string(rule.Share)
		}
	case cairn.LoopSpace, cairn.LoopLastSpace:
		if replica := view.Replica(cairn.ReplicaID(id.Instance)); replica != nil && hasSpaceCheck(view.Share(replica.Share), replica) {
			return string(replica.Share)
		}
	case cairn.LoopAddress:
		if id.Instance == FileServers {
			return string(r.Node)
		}
		if s := view.Share(cairn.ShareID(id.Instance)); s != nil && view.ServiceAddress(s.ID).IsValid() && !s.Deleted() && view.Replica(s.Active).Node == r.Node {
			return id.Instance
		}
	case cairn.LoopScrub:
		if s := view.Share(cairn.ShareID(id.Instance)); s != nil && view.CheckCanScrub(s) == nil && view.Replica(s.Active).Node == r.Node {
			return id.Instance
		}
	case cairn.LoopSchedule, cairn.LoopSweep, cairn.LoopCapacity, cairn.LoopPoolCheck, cairn.LoopUsage:
		if _, _, exists := view.ResourceByID(id.Instance); exists {
			return id.Instance
		}
	case cairn.LoopDomain, cairn.LoopDiscovery:
		if id.Instance == "" {
			return string(r.Node)
		}
		server, _, _ := strings.Cut(id.Instance, "/") // The name of a program may follow.
		if s := view.ShareServer(cairn.ShareServerID(server)); s != nil && s.RunsOn(r.Node) {
			return server
		}
	default:
		return string(r.Node)
	}
	return ""
}

// FileServers is the instance of cairn.LoopAddress in which a node probes the file servers of the others.
const FileServers = "file servers"

// isCleanup reports whether a loop removes what is left of a replica that no longer has a row.
func isCleanup(view *fsm.View, id cairn.LoopID) bool {
	return id.Loop == cairn.LoopReconcile && view.Replica(cairn.ReplicaID(id.Instance)) == nil
}

func (r *Reporter) hasPoolFault(view *fsm.View) bool {
	for pool := range view.PoolsOf(r.Node) {
		if !pool.Fault.Healthy() {
			return true
		}
	}
	return false
}

// isAlreadyReportedAsFault reports whether the replicated state already shows this loop failure as
// a fault of the affected pool or share. The caller skips such failures. Otherwise one missing disk
// would cause an event for each of its shares.
func isAlreadyReportedAsFault(view *fsm.View, id cairn.LoopID, owner, message string) bool {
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
		// The fault of a standby that is being removed does not count, because it is not shown as a
		// health condition.
		return r.Role == cairn.RoleActive || r.Want.Presence == cairn.Present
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
