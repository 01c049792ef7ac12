package cluster

import (
	"maps"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/downtime"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/cluster/lease"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// heartbeatReports holds the latest heartbeat of each node in this term, in the leader's memory
// only. The values are not replicated, so a command that depends on them must carry a copy.
type heartbeatReports struct {
	clock lease.Clock

	mu    sync.Mutex
	nodes map[cairn.NodeID]heartbeatReport
	pools map[cairn.PoolID]*peerv1.PoolTelemetry
}

type heartbeatReport struct {
	at       time.Duration
	skew     time.Duration // offset of the node's wall clock; positive means ahead
	lastLog  uint64
	lastTerm uint64
	applied  uint64
	diverged uint64
	version  string // version of the node's binary
	logError string // error that prevents the node from writing its log
	links    []reach.Link
	paths    []cairn.PathFault
	absences []downtime.Absence
}

func newHeartbeatReports(clock lease.Clock) *heartbeatReports {
	return &heartbeatReports{clock: clock, nodes: make(map[cairn.NodeID]heartbeatReport), pools: make(map[cairn.PoolID]*peerv1.PoolTelemetry)}
}

// recordHeartbeat stores a heartbeat. It ignores pools of other nodes, and forgets pools that the
// node omits because they are unresponsive.
func (r *heartbeatReports) recordHeartbeat(node cairn.NodeID, request *peerv1.HeartbeatRequest, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodes[node] = heartbeatReport{
		at: r.clock(), skew: time.Duration(request.GetWallTime() - now.UnixNano()),
		lastLog: request.GetLastLogIndex(), lastTerm: request.GetLastLogTerm(),
		applied: request.GetAppliedIndex(), diverged: request.GetDivergedAt(), version: request.GetVersion(), logError: request.GetLogError(),
		links: linksFromPB(request.GetLinks()), absences: absencesFromPB(request.GetAbsences()), paths: pathFaultsFromPB(request.GetPathFaults()),
	}
	owned := func(id cairn.PoolID) bool { owner, _ := id.Split(); return owner == node }
	maps.DeleteFunc(r.pools, func(id cairn.PoolID, _ *peerv1.PoolTelemetry) bool { return owned(id) })
	for _, pool := range request.GetPools() {
		if id := cairn.PoolID(pool.GetPoolId()); owned(id) {
			r.pools[id] = pool
		}
	}
}

// freeBytes returns a pool's reported free space, or -1 if there is no report for it in this term.
func (r *heartbeatReports) freeBytes(pool cairn.PoolID) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if report, ok := r.pools[pool]; ok {
		return report.GetFreeBytes()
	}
	return -1
}

// PoolLatency returns a pool's latency from the latest heartbeat. Only the leader knows it.
func (n *Node) PoolLatency(pool cairn.PoolID) cairn.DiskLatency {
	if t := n.term.Load(); t != nil {
		return t.reports.latency(pool)
	}
	return cairn.DiskLatency{}
}

func (r *heartbeatReports) latency(pool cairn.PoolID) cairn.DiskLatency {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := r.pools[pool]
	return cairn.DiskLatency{Typical: time.Duration(report.GetTypicalLatencyNanos()), Sustained: time.Duration(report.GetSustainedLatencyNanos())}
}

// latestReport returns a node's latest heartbeat report and its age, and whether there is one.
func (r *heartbeatReports) latestReport(node cairn.NodeID) (heartbeatReport, time.Duration, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	newest, ok := r.nodes[node]
	return newest, r.clock() - newest.at, ok
}

// absences returns the absences that all nodes have reported.
func (r *heartbeatReports) absences() (all []downtime.Absence) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, report := range r.nodes {
		all = append(all, report.absences...)
	}
	return all
}
