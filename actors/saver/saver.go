// Package saver runs the backups and restores of shares, as long steps of the share actor on the node of the active replica.
//
// The repository records when the last scheduled backup was created, so any node can create the next one, and one backup makes up for all that were
// missed. The package knows views and commands of package fsm, and neither restic nor storage.
package saver

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// Viewer reads the replicated state.
type Viewer interface {
	// ReadView is linearizable.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Backup is one that was made by a plan.
type Backup struct {
	ID string
	At int64 // Unix nanoseconds
}

// Store keeps the backups that plans ask for, and leaves others alone.
type Store interface {
	Made(ctx context.Context, repository string, share cairn.ShareID) ([]Backup, error)
	Make(ctx context.Context, repository string, share cairn.ShareID) error
	Remove(ctx context.Context, repository string, made []Backup) error
}

// Actor follows the backup plans of shares. A server runs it through Workers.
type Actor struct {
	Node   cairn.NodeID
	Viewer Viewer
	Store  Store
	Now    func() time.Time
	// Turns bounds how many backups the node makes at a time: each holds a place in it.
	Turns chan struct{}
	// Patience is how many times as long as usual the nodes of the cluster wait for each other: 1 unless set.
	Patience int

	skipped int64 // when a cancelled backup started, which counts as done until the next one is due
}

// lookTimeout bounds a read of the state and a proposal.
const lookTimeout = 10 * time.Second

// Planned reports whether the node has backups of the share to make, now or later.
func Planned(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	if s == nil || s.Deleted() || s.Status != cairn.StatusAvailable || s.Backups == (cairn.BackupPlan{}) {
		return false
	}
	active := v.Replica(s.Active)
	return active != nil && active.Node == node
}

// Woken yields the actors of the node that the changes concern; of nil, which is "everything may have changed", all of them.
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		wake := func(id cairn.ShareID) bool {
			return !Planned(v, v.Share(id), node) || yield(actors.Key{Kind: cairn.KindBackup, ID: string(id)})
		}
		for _, change := range changes {
			if change.Table == fsm.TableShares && !wake(cairn.ShareID(change.Key)) {
				return
			}
		}
		if changes != nil {
			return
		}
		for r := range v.ReplicasOn(node) {
			if !wake(r.Share) {
				return
			}
		}
	}
}

// Reconcile makes a backup if one is due, and deletes those that the plan does not keep.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	share, err := a.look(ctx, cairn.ShareID(id))
	if share == nil || err != nil {
		return actors.Outcome{}, err
	}
	plan := share.Backups
	when, whenErr := schedule.ParseWhen(plan.When)
	keep, keepErr := schedule.ParseKeep(plan.Keep)
	if err := cmp.Or(whenErr, keepErr); err != nil { // of a newer version, or a time zone that this machine does not know
		return actors.Outcome{Again: schedule.Retry, Blocked: err}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, MaxDuration)
	defer cancel()
	select {
	case a.Turns <- struct{}{}:
		defer func() { <-a.Turns }()
	case <-ctx.Done():
		return actors.Outcome{}, fmt.Errorf("backup: %w", ctx.Err())
	}
	made, err := a.Store.Made(ctx, plan.Repository, share.ID)
	if err != nil {
		return actors.Outcome{}, err
	}
	due := when.After(max(newest(made), a.skipped), a.Now())
	if !due.IsZero() && !due.After(a.Now()) {
		actors.Doing(ctx, "back up to "+plan.Repository)
		if err := a.Store.Make(ctx, plan.Repository, share.ID); err != nil {
			return actors.Outcome{}, err
		}
		return actors.Outcome{Again: time.Second}, nil
	}
	if expired := schedule.Expired(keep, made, func(b Backup) int64 { return b.At }); len(expired) > 0 {
		if err := a.Store.Remove(ctx, plan.Repository, expired); err != nil {
			return actors.Outcome{}, err
		}
	}
	if due.IsZero() {
		return actors.Outcome{}, nil
	}
	return actors.Outcome{Again: max(due.Sub(a.Now())*9/10, time.Second)}, nil // the runtime may be late by a tenth
}

// look returns the share if it is to be backed up here. By an old plan too much would be deleted.
func (a *Actor) look(ctx context.Context, id cairn.ShareID) (*cairn.Share, error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	view, err := a.Viewer.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	if share := view.Share(id); Planned(view, share, a.Node) {
		return share, nil
	}
	return nil, nil
}

func newest(made []Backup) (at int64) {
	for _, one := range made {
		at = max(at, one.At)
	}
	return at
}
