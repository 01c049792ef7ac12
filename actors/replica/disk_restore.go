package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// An active replica loses recent data when its machine or disk is restored from an older image.
// Sync points reveal the loss, because an active replica never prunes a standby's newest sync
// point. If the active replica lacks that sync point, the standby has data that the active replica
// has lost or never received.

// SyncStateClient queries a node for the replication progress of its standbys.
type SyncStateClient interface {
	SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]SyncState, error)
}

// standbyQueryTimeout and startupGracePeriod are multiplied by the timeout scale factor,
// Config.Patience.
const (
	// standbyQueryTimeout bounds one query to a standby's node.
	standbyQueryTimeout = 500 * time.Millisecond
	// startupGracePeriod is how long a new process waits for standbys that do not respond. Within
	// that time the cluster detects nodes that are down, and their standbys are no longer queried.
	startupGracePeriod = 5 * time.Second
)

// activation prevents an active replica from being exported with outdated data.
type activation struct {
	*subject
	syncPoints         syncPointManager
	hasQueriedStandbys *bool // The standbys were already queried for newer data in this pass.
}

// failOverIfStandbyIsNewer hands the active role to a standby that has newer data. It runs before
// an active replica is first exported by this process. Once the replica is exported, there is no
// handover: a standby that finds itself ahead preserves its data instead.
func (a activation) failOverIfStandbyIsNewer(ctx context.Context) error {
	row := a.want.Replica
	_, isServed := a.have.findExport("")
	isLost := !a.have.isReady() && row.Have.Presence == cairn.Present
	if a.cfg.Asker == nil || *a.hasQueriedStandbys || isServed || !isLost && !(a.want.shouldExport() && a.want.hasPublishedLocations()) {
		return nil
	}
	newest, err := a.findNewerStandby(ctx)
	inGracePeriod := a.cfg.Now().Sub(a.startedAt) < startupGracePeriod*time.Duration(a.cfg.Patience)
	if newest.Replica != "" && (err == nil || !inGracePeriod) {
		err = a.proposeFailoverToStandby(ctx, newest)
	}
	if err != nil && (inGracePeriod || errors.Is(err, cairn.ErrStale)) {
		return err
	}
	if *a.hasQueriedStandbys = true; err != nil {
		a.cfg.Logger.Warn("cannot confirm that no standby has newer data; exporting the share anyway", "replica", a.id, "share", row.Share, "error", err)
	}
	return nil
}

// findNewerStandby queries the standbys on live nodes and returns the state of the one that is
// furthest ahead of this active replica, or the zero value if none is. An error means that a
// standby did not respond.
//
// A standby does not count as ahead if the active replica's newest sync point has a later timestamp
// than the standby's. Such an active replica has been serving clients since its disk was restored.
// Clocks thus decide only which data is served, never which data is preserved.
func (a activation) findNewerStandby(ctx context.Context) (best SyncState, err error) {
	newest := cairn.SnapshotID("")
	if a.have.isReady() {
		newest = a.have.newestSyncPoint()
	}
	own, _ := ParseSyncPoint(newest)
	for _, standby := range a.want.Standbys {
		node := a.view.Node(standby.Node)
		if standby.Have.Presence != cairn.Present || standby.Want.Presence != cairn.Present || !standby.Corrupt.Healthy() || standby.Want.Discard || node == nil || node.State != cairn.NodeUp {
			continue
		}
		state, queryErr := a.queryStandby(ctx, standby)
		point, _ := ParseSyncPoint(state.Newest)
		switch {
		case queryErr != nil:
			err = fmt.Errorf("node %s: did not report whether it has newer data: %w", node.Name, queryErr)
		case point.Epoch == a.want.Replica.Epoch && state.Newest > newest && !point.At.Before(own.At):
			best, newest = state, state.Newest
		}
	}
	return best, err
}

func (a activation) queryStandby(ctx context.Context, standby *cairn.Replica) (SyncState, error) {
	ctx, cancel := context.WithTimeout(ctx, standbyQueryTimeout*time.Duration(a.cfg.Patience))
	defer cancel()
	states, err := a.cfg.Asker.SyncStates(ctx, standby.Node, []cairn.ReplicaID{standby.ID})
	switch {
	case err != nil:
		return SyncState{}, err
	case len(states) == 0:
		return SyncState{}, fmt.Errorf("its process has just started: %w", cairn.ErrUnavailable)
	}
	return states[0], nil
}

// proposeFailoverToStandby asks the state machine to make the given standby active.
func (a activation) proposeFailoverToStandby(ctx context.Context, to SyncState) error {
	row := a.want.Replica
	c := &fsm.GiveWay{Node: a.cfg.Node, To: fsm.Failover{Share: row.Share, Replica: to.Replica, Epoch: row.Epoch, Snapshot: to.Newest}}
	if a.have.isReady() {
		// Name the snapshot that saves this replica's old data with the suffix "@older". The ID
		// without the suffix must stay free: this replica may later receive the sync point
		// to.Newest and have to save that as well.
		c.To.Keep = divergedSnapshotID(a.id, to.Newest+"@older")
	}
	if err := a.propose(ctx, c); err != nil {
		return fmt.Errorf("replica %s has newer data and cannot take over: %w", to.Replica, err)
	}
	a.cfg.Logger.Warn("this node went back to older data, as after a restore from a backup; a standby with newer data takes over",
		"replica", a.id, "share", row.Share, "standby", to.Replica, "sync_point", to.Newest)
	// Return ErrStale to restart reconciliation, now that this replica is a standby.
	return fmt.Errorf("replica %s has newer data: %w", to.Replica, cairn.ErrStale)
}
