package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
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
	objects, err := pool.List(ctx)
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("sweep: list: %w", err)
	}
	view, err := cfg.Viewer.ReadView(ctx)
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("sweep: %w", err)
	}
	ids := Orphans(view, objects)
	for _, known := range s.Actor.Orphans() {
		if known.Pool == cairn.PoolID(id) && !slices.Contains(ids, known.Replica) {
			ids = append(ids, known.Replica)
		}
	}
	for _, orphan := range ids {
		s.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(orphan)})
	}
	every := s.Every
	if every <= 0 {
		every = time.Hour
	}
	return actors.Outcome{Again: every}, nil
}
