package backup

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// listingLifetime limits how long a node overlooks what other programs do to a repository.
const listingLifetime = time.Hour

// listing is a node's copy of the list of backups. Without it, each share would read the backups of
// all shares.
type listing struct {
	turn chan struct{} // held while restic lists

	mu       sync.Mutex
	backups  []Backup
	at       time.Time
	rewrites uint64
	// epochs has the replicas that were active on this node. While one keeps its epoch, no other
	// node backs up its share.
	epochs  map[cairn.ReplicaID]uint64
	changes int
}

// add records a backup that this node has created.
func (l *listing) add(b Backup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.backups = append(slices.DeleteFunc(l.backups, func(old Backup) bool { return old.ID == b.ID }), b)
	l.changes++
}

func (l *listing) invalidate() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at = time.Time{}
	l.changes++
}

// listRecent returns the backups of a share that are not damaged, oldest first. For the share "", it
// returns those of all shares, but may omit the last hour.
func (r *Repository) listRecent(ctx context.Context, share cairn.ShareID) ([]Backup, error) {
	all, err := r.listCached(ctx, share)
	damaged := r.shared.row().Damaged
	all = slices.DeleteFunc(all, func(b Backup) bool { return share != "" && (b.Of.ID != share || slices.Contains(damaged, b.ID)) })
	slices.SortFunc(all, compareAge)
	return all, err
}

func (r *Repository) listCached(ctx context.Context, share cairn.ShareID) ([]Backup, error) {
	if r.shared == nil {
		return r.List(ctx)
	}
	l := &r.shared.listing
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	view := r.shared.member.View()
	rewrites := r.shared.rowIn(view).Rewrites
	l.mu.Lock()
	all, changes, isValid := slices.Clone(l.backups), l.changes, time.Since(l.at) < listingLifetime && l.rewrites == rewrites
	if s := view.Share(share); s != nil {
		epoch, wasActive := l.epochs[s.Active]
		isValid = isValid && wasActive && view.Replica(s.Active).Epoch == epoch
	}
	l.mu.Unlock()
	if isValid {
		return all, nil
	}
	all, err := r.List(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil || l.changes != changes {
		return all, err
	}
	l.backups, l.at, l.rewrites, l.epochs = slices.Clone(all), time.Now(), rewrites, make(map[cairn.ReplicaID]uint64)
	for replica := range view.ReplicasOn(r.shared.self) {
		if replica.Role == cairn.RoleActive {
			l.epochs[replica.ID] = replica.Epoch
		}
	}
	return all, nil
}
