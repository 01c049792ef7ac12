// Package saver is the backup scheduler. It runs backups and restores as long steps of the share
// actor, on the node of the active replica.
//
// The repository records when the last scheduled backup was created. Any node can therefore create
// the next one, and a single backup catches up on all missed runs. The package uses the views and
// commands of package fsm, and does not depend on restic or the storage drivers.
package saver

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// Viewer reads the replicated state.
type Viewer interface {
	// ReadView returns a linearizable view of the state.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Backup identifies a scheduled backup in a repository.
type Backup struct {
	ID string
	At int64 // Time of the backup, in Unix nanoseconds.
	// Project owned the share at that time. It is empty if the Store does not know it.
	Project cairn.ProjectID
	IsEmpty bool   // True if the share had no data.
	Omitted string // Describes the files that the backup lacks, if there are any.
}

// Store manages scheduled backups and ignores all other backups. Made lists a share's scheduled
// backups, Make creates one, and Remove deletes the given backups.
type Store interface {
	Made(ctx context.Context, repository string, share cairn.ShareID) ([]Backup, error)
	Make(ctx context.Context, repository string, share cairn.ShareID) error
	Remove(ctx context.Context, repository string, backups []Backup) error
}

// Actor runs the backup plans of shares. A server runs it through Workers.
type Actor struct {
	Node   cairn.NodeID
	Viewer Viewer
	Store  Store
	Now    func() time.Time
	// Turns is a semaphore that limits the node's concurrent backups. Each pass holds one slot.
	Turns chan struct{}
	// Patience is the cluster's timeout scale factor. The default is 1.
	Patience int

	// cancelledAt is the start time of a cancelled backup. That backup counts as done until the
	// next one is due.
	cancelledAt int64
}

// callTimeout is the timeout of one linearizable read or proposal.
const callTimeout = 10 * time.Second

// HasBackupPlan reports whether the share is available and has a backup plan, and the given node is
// responsible for running that plan.
func HasBackupPlan(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	if s == nil || s.Deleted() || s.Status != cairn.StatusAvailable || v.BackupPlanOf(s) == (cairn.BackupPlan{}) {
		return false
	}
	active := v.Replica(s.Active)
	return active != nil && active.Node == node
}

// KeysToWake yields the keys of the node's backup actors that the changes affect. nil changes mean
// that anything may have changed.
func KeysToWake(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		wake := func(id cairn.ShareID) bool {
			return !HasBackupPlan(v, v.Share(id), node) || yield(actors.Key{Kind: cairn.KindBackup, ID: string(id)})
		}
		all := changes == nil
		for _, change := range changes {
			all = all || change.Table == fsm.TableTypes || change.Table == fsm.TableProjects
			if change.Table == fsm.TableShares && !wake(cairn.ShareID(change.Key)) {
				return
			}
		}
		if !all {
			return
		}
		for r := range v.ReplicasOn(node) {
			if !wake(r.Share) {
				return
			}
		}
	}
}

// Reconcile creates a backup if one is due, and otherwise deletes the backups that the plan no
// longer retains.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	share, plan, err := a.readShareIfBackedUpHere(ctx, cairn.ShareID(id))
	if share == nil || err != nil {
		return actors.Outcome{}, err
	}
	when, whenErr := schedule.ParseWhen(plan.When)
	keep, keepErr := schedule.ParseKeep(plan.Keep)
	// The plan has syntax from a newer version, or a time zone that this host lacks.
	if err := cmp.Or(whenErr, keepErr); err != nil {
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
	backups, err := a.Store.Made(ctx, plan.Repository, share.ID)
	if err != nil {
		return actors.Outcome{}, err
	}
	backups = countedBackups(backups, share.Project, a.Now())
	due := when.NextDue(max(newestBackupTime(backups), a.cancelledAt), a.Now())
	if early := nextDueWhileEmpty(share, backups); a.cancelledAt == 0 && !early.IsZero() && early.Before(due) {
		due = early
	}
	if !due.IsZero() && !due.After(a.Now()) {
		actors.SetStep(ctx, "back up to "+plan.Repository)
		if err := a.Store.Make(ctx, plan.Repository, share.ID); err != nil {
			return actors.Outcome{}, err
		}
		return actors.Outcome{Again: time.Second}, nil
	}
	if expired := expiredBy(keep, backups, nil); len(expired) > 0 {
		if err := a.Store.Remove(ctx, plan.Repository, expired); err != nil {
			return actors.Outcome{}, err
		}
	}
	if due.IsZero() {
		return actors.Outcome{}, nil
	}
	// Wait for only 90% of the time, because the runtime adds up to 10% of jitter.
	return actors.Outcome{Again: max(due.Sub(a.Now())*9/10, time.Second)}, nil
}

// readShareIfBackedUpHere returns the share and its backup plan if this node runs that plan, and nil
// otherwise. The read is linearizable, because a stale plan could delete backups that the current
// plan retains.
func (a *Actor) readShareIfBackedUpHere(ctx context.Context, id cairn.ShareID) (*cairn.Share, cairn.BackupPlan, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	view, err := a.Viewer.ReadView(ctx)
	if err != nil {
		return nil, cairn.BackupPlan{}, fmt.Errorf("backup: %w", err)
	}
	if share := view.Share(id); HasBackupPlan(view, share, a.Node) {
		return share, view.BackupPlanOf(share), nil
	}
	return nil, cairn.BackupPlan{}, nil
}

func newestBackupTime(backups []Backup) (at int64) {
	for _, b := range backups {
		at = max(at, b.At)
	}
	return at
}

// nextDueWhileEmpty returns an earlier time for the next backup if no backup has data, or else the zero
// time. The first backup is usually of the new share, just before its users fill it. The pause grows
// with the share's age, so that an unused share gets only a few more backups.
func nextDueWhileEmpty(share *cairn.Share, backups []Backup) time.Time {
	if len(backups) == 0 || slices.ContainsFunc(backups, func(b Backup) bool { return !b.IsEmpty }) {
		return time.Time{}
	}
	last := newestBackupTime(backups)
	return time.Unix(0, last).Add(max(time.Hour, time.Duration(last-share.CreatedAt)))
}
