package cluster

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/downtime"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Downtime returns for how long between from and to no client can have written to a pool's shares with
// automatic failover: the cluster had no quorum, the node was down, or the pool was missing. The result
// is a lower bound, and 0 unless this node is the leader.
func (n *Node) Downtime(pool cairn.PoolID, from, to time.Time) time.Duration {
	t := n.term.Load()
	if t == nil || n.View().CommandVersion() < fsm.DowntimeVersion {
		return 0
	}
	node, _ := pool.Split()
	return downtime.Between(append(t.reports.absences(), n.downtime.Outages(string(node), string(pool))...), from, to)
}

func listOutages(view *fsm.View) (outages []downtime.OutageID) {
	for node := range view.Nodes() {
		if node.State == cairn.NodeDown && node.DownAt != 0 {
			outages = append(outages, downtime.OutageID{Subject: string(node.ID), Since: node.DownAt})
		}
	}
	for pool := range view.Pools() {
		if pool.Fault.Code == cairn.FaultPool {
			outages = append(outages, downtime.OutageID{Subject: string(pool.ID), Since: pool.Fault.At})
		}
	}
	return outages
}

// recordOutages confirms the outages with the leader, because in an outdated state one would outlast
// its end. Without a leader there is nothing to record.
func (n *Node) recordOutages() {
	if len(listOutages(n.View())) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(n.life.ctx, n.downtime.Lease)
	defer cancel()
	start := time.Now()
	if view, err := n.ReadView(ctx); err == nil {
		n.downtime.RecordOutages(start, time.Now(), listOutages(view))
	}
}

func newDowntimeRecorder(config Config) *downtime.Recorder {
	lease := config.Timing.Lease.TTL + config.Timing.Lease.Margin
	return &downtime.Recorder{Path: filepath.Join(config.DataDir, "downtime.json"), Lease: lease, Interval: 2 * lease}
}

// recordDowntime notes when this node has a leader, until the node stops. Another goroutine saves the
// record, because a wait for the disk would look like an absence.
func (n *Node) recordDowntime(isStored bool) {
	due := make(chan struct{}, 1)
	defer close(due)
	n.life.running.Go(func() {
		for range due {
			if isStored = n.saveDowntime(isStored); isStored {
				n.recordOutages()
			}
		}
	})
	var last time.Time
	wasRolledBack := false
	runEvery(n.life.ctx, n.config.Timing.Heartbeat, func() {
		// LastContact reveals a leader that has come and gone since the last call.
		contact := n.engine.Raft().LastContact()
		if leader, _ := n.engine.Leader(); leader == "" && contact.Equal(last) {
			return
		}
		last = contact
		isSaveDue := n.downtime.RecordContact(time.Now(), n.ownVoters())
		if !wasRolledBack && n.engine.WasRolledBack() {
			wasRolledBack, isSaveDue = true, true
			n.downtime.ForgetAbsences()
		}
		if isSaveDue {
			select {
			case due <- struct{}{}:
			default:
			}
		}
	})
}

// ownVoters returns the zero value if this node is not a voter.
func (n *Node) ownVoters() downtime.Voters {
	ids := n.engine.Voters()
	if !slices.Contains(ids, raft.ServerID(n.identity.Node)) {
		return downtime.Voters{}
	}
	voters := downtime.Voters{Count: len(ids)}
	for _, id := range ids {
		voters.Hash ^= xxhash.Sum64String(string(id))
	}
	return voters
}

// saveDowntime stores the record if a failover could need it, and reports whether it does. Without a
// lease the state may be outdated, so the last decision stands.
func (n *Node) saveDowntime(wasNeeded bool) (isNeeded bool) {
	if isNeeded = wasNeeded; n.LeaseValid() {
		view := n.View()
		// An earlier release would leave the file behind after a rollback, and so outdate it.
		isNeeded = view.CommandVersion() >= fsm.DowntimeVersion && n.ownVoters().Count > 0 && mayFailOverAsync(view)
	}
	if isNeeded {
		n.config.SavedDowntime(n.downtime.Save(time.Now()))
	} else {
		n.config.SavedDowntime(n.downtime.Remove())
	}
	return isNeeded
}

// mayFailOverAsync assumes that a large cluster has such a share, because a scan of all would cost more
// than the write that it avoids.
func mayFailOverAsync(view *fsm.View) bool {
	const maxScanned = 1000
	scanned := 0
	for share := range view.Shares("") {
		if scanned++; scanned > maxScanned || view.FailsOverAsync(share) {
			return true
		}
	}
	return false
}

func absencesToPB(absences []downtime.Absence) (out []*peerv1.Absence) {
	for _, a := range absences {
		out = append(out, &peerv1.Absence{
			StartAgeNanos: int64(time.Since(a.From)), EndAgeNanos: int64(time.Since(a.To)), VotersHash: a.Voters.Hash, Voters: int32(a.Voters.Count),
		})
	}
	return out
}

func absencesFromPB(absences []*peerv1.Absence) (out []downtime.Absence) {
	now := time.Now()
	for _, a := range absences {
		out = append(out, downtime.Absence{
			From: now.Add(-time.Duration(a.GetStartAgeNanos())), To: now.Add(-time.Duration(a.GetEndAgeNanos())),
			Voters: downtime.Voters{Hash: a.GetVotersHash(), Count: int(a.GetVoters())},
		})
	}
	return out
}
