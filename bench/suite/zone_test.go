package suite

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

// inSyncStandbys stands in for the nodes of a generated state, which do not run. It immediately
// reports every standby as fully synced.
type inSyncStandbys struct{}

// SyncStates reports that each standby has a current sync point.
func (inSyncStandbys) SyncStates(_ context.Context, _ cairn.NodeID, standbys []cairn.ReplicaID) (states []replica.SyncState, _ error) {
	point := replica.SyncPoint{Epoch: 1, Seq: 1, At: time.Now()}
	for _, id := range standbys {
		states = append(states, replica.SyncState{Replica: id, Newest: point.ID(), AsOf: point.At})
	}
	return states, nil
}

// benchZoneFailure measures how long the leader takes to commit the failovers when 50 of 200 nodes
// with 100,000 shares fail.
func (r *report) benchZoneFailure(b *testing.B) {
	const shares = 100_000
	l := startSingleVoter(b, shares)
	decider := failover.New(failover.Config{Viewer: l, Applier: l, Asker: inSyncStandbys{}, Changes: l.machine, Logger: slog.New(slog.DiscardHandler)})
	var running sync.WaitGroup
	running.Go(func() { decider.Run(b.Context()) })
	b.Cleanup(running.Wait)
	began := time.Now()
	for node := range l.View().Nodes() {
		if node.Zone == "zone-0" {
			result, err := l.Apply(b.Context(), newAdminMeta(), &fsm.SetNodeState{Node: node.ID, State: cairn.NodeDown})
			mustSucceed(b, errors.Join(err, result.Err))
		}
	}
	down := time.Since(began)
	mustSucceed(b, local.Await(b.Context(), "all failovers", func(context.Context) (bool, error) { return decider.Failovers() == shares/stateZones, nil }))
	r.addRow(row{
		title: "loss of 50 of 200 nodes with 100,000 shares: the leader commits 25,000 failovers", figures: []float64{time.Since(began).Seconds()}, unit: "s",
		detail: fmt.Sprintf("all 50 are committed as down after %.1f s", down.Seconds()),
	})
}
