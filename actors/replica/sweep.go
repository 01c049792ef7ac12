package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Sweeper is the actor of a pool. It looks for storage objects that the cluster state does not
// list, and wakes a replica actor to clean up each one. It also wakes the actors of known orphans,
// so that they forget orphans that an operator has removed.
type Sweeper struct {
	Actor *Actor
	Wake  func(actors.Key)
	// Every is the interval between sweeps. The default is one hour.
	Every time.Duration
}

// Reconcile scans the given pool for storage objects that the cluster state does not list.
func (s *Sweeper) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	cfg := s.Actor.cfg
	pool := s.Actor.pools()[cairn.PoolID(id)]
	if _, missing := pool.(Missing); pool == nil || missing {
		return actors.Outcome{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*cfg.StepTimeout)
	defer cancel()
	unlisted, view, err := listOrphans(ctx, pool, cfg.Viewer)
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("sweep: %w", err)
	}
	ids := slices.Clone(unlisted)
	for _, known := range s.Actor.Orphans() {
		if known.Pool == cairn.PoolID(id) && !slices.Contains(ids, known.Replica) {
			ids = append(ids, known.Replica)
		}
	}
	for _, orphan := range ids {
		s.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(orphan)})
	}
	gone := slices.DeleteFunc(view.RecordedOrphans(cairn.PoolID(id)), func(orphan cairn.ReplicaID) bool { return slices.Contains(unlisted, orphan) })
	if row := view.Pool(cairn.PoolID(id)); row != nil && (row.NeedsSearch || len(gone) > 0) {
		if err := s.searchPool(ctx, pool, &fsm.ReportPoolSearch{Pool: row.ID, Gone: gone}); err != nil {
			return actors.Outcome{}, fmt.Errorf("sweep: search for replicas: %w", err)
		}
	}
	every := s.Every
	if every <= 0 {
		every = time.Hour
	}
	return actors.Outcome{Again: every}, nil
}

// searchPool adds the replicas that a recovered state lacks to a report, and sends it.
func (s *Sweeper) searchPool(ctx context.Context, pool drivers.Pool, report *fsm.ReportPoolSearch) error {
	orphans, err := FindOrphans(ctx, pool, s.Actor.cfg.Viewer)
	if err != nil {
		return err
	}
	for _, orphan := range orphans {
		history, volume, err := volume.ReadHistory(ctx, pool, orphan)
		if err != nil {
			return fmt.Errorf("replica %s: %w", orphan.ID, err)
		}
		record, err := ReadKeyRecord(ctx, pool, orphan)
		if err != nil {
			return fmt.Errorf("replica %s: %w", orphan.ID, err)
		}
		label := ParseLabel(orphan.Label)
		if share := cmp.Or(volume, label.Share); share != "" {
			// If the state predates a conversion, its volumes have all later writes. The share cannot
			// serve them, but must not look healthy with its old directory.
			row := s.Actor.cfg.Viewer.View().Share(share)
			report.Orphans = append(report.Orphans, fsm.OrphanedReplica{
				Replica: orphan.ID, Share: share, Term: history.Term, Epoch: orphan.Epoch,
				IsAsync:    label.IsAsync && history.IsPartial, // A promotion makes it a complete mirror.
				NeverAdopt: row != nil && (row.HasBlockReplicas() != (orphan.Format == cairn.FormatBlock) || !hasKey(row, record.Key)),
			})
		}
	}
	return s.Actor.propose(ctx, report)
}
