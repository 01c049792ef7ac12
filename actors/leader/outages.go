package leader

import (
	"cmp"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// restartWindow is how long before its node registers a standby has left if the node has crashed.
const restartWindow = time.Minute

// outages measures for the repair policy how long faults have lasted during this term.
type outages struct {
	lostSince map[cairn.ReplicaID]time.Time
	fullSince map[cairn.ShareID]time.Time
	pools     map[cairn.PoolID]poolFailures
}

// poolFailures counts the failures of a pool since it last worked for policy.StableTime.
type poolFailures struct {
	count       int
	first, last time.Time
	// These are the previous observation.
	node   *cairn.Node
	isDown bool
}

// observe returns the current outages. downSince is when a node that is down went away.
func (o *outages) observe(view *fsm.View, downSince func(cairn.NodeID) time.Time) policy.Outages {
	now, before := time.Now(), *o
	*o = outages{make(map[cairn.ReplicaID]time.Time), make(map[cairn.ShareID]time.Time), make(map[cairn.PoolID]poolFailures)}
	report := policy.Outages{
		DownFor: make(map[cairn.NodeID]time.Duration), LostFor: make(map[cairn.ReplicaID]time.Duration),
		FullFor: make(map[cairn.ShareID]time.Duration), FailingFor: make(map[cairn.PoolID]time.Duration),
	}
	for node := range view.StorageNodes() {
		if report.Nodes++; node.State == cairn.NodeDown {
			report.DownFor[node.ID] = now.Sub(downSince(node.ID))
		}
	}
	_, lost := view.SharesToRepair()
	for _, r := range lost {
		o.lostSince[r.ID] = cmp.Or(before.lostSince[r.ID], now)
		report.LostFor[r.ID] = now.Sub(o.lostSince[r.ID])
	}
	for pool := range view.Pools() {
		f := before.pools[pool.ID].next(view, pool, now)
		if o.pools[pool.ID] = f; f.count >= policy.RepeatedFailures {
			report.FailingFor[pool.ID] = f.last.Sub(f.first)
		}
		if !policy.IsPoolFull(pool) {
			continue
		}
		for r := range view.ReplicasIn(pool.ID) {
			if s := view.Share(r.Share); !s.Deleted() && policy.FindFullReplica(view, s) != nil {
				o.fullSince[s.ID] = cmp.Or(before.fullSince[s.ID], now)
				report.FullFor[s.ID] = now.Sub(o.fullSince[s.ID])
			}
		}
	}
	return report
}

// next adds an observation. A clean stop or a maintenance window announces an outage, which then is
// no failure.
func (f poolFailures) next(view *fsm.View, pool *cairn.Pool, now time.Time) poolFailures {
	node := view.Node(pool.Node)
	isDown := node.State == cairn.NodeDown || node.Network.IsBlamed || !pool.Fault.Healthy()
	isAnnounced := node.IsStopping || node.MaintenanceUntil != 0 || f.node != nil && f.node.IsStopping
	hasFailed := !f.isDown && (isDown || f.node != nil && hasRestarted(view, pool, f.node.RegisteredAt))
	if now.Sub(f.last) >= policy.StableTime {
		f.count = 0
	}
	switch {
	case isAnnounced:
	case hasFailed && f.count == 0:
		f.count, f.first, f.last = 1, now, now
	case hasFailed:
		f.count, f.last = f.count+1, now
	case isDown:
		f.last = now
	}
	f.node, f.isDown = node, isDown
	return f
}

// hasRestarted reports whether the pool's node has come back before it was declared down. A node also
// registers when its pools change, but its standbys then stay in sync.
func hasRestarted(view *fsm.View, pool *cairn.Pool, registeredBefore int64) bool {
	registered := view.Node(pool.Node).RegisteredAt
	if registered == registeredBefore {
		return false
	}
	for r := range view.ReplicasIn(pool.ID) {
		isBehind := r.OutOfSyncAt != 0 && r.DisplayState() == cairn.ReplicaOutOfSync
		if isBehind || r.OutOfSyncAt > max(registeredBefore, registered-int64(restartWindow)) {
			return true
		}
	}
	return false
}
