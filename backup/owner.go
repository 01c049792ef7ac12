package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
)

const (
	ownerInterval = time.Second
	// quietTime without a running backup ends a batch of backups.
	quietTime = 10 * time.Second
	// restFactor is the pause after a step, as a multiple of its duration.
	restFactor       = 10
	minRest, maxRest = 10 * time.Second, 6 * time.Hour
	openInterval     = time.Minute
	partInterval     = 24 * time.Hour
	// pruneInterval is less than a day, because the backups of each night end at another time.
	pruneInterval = 20 * time.Hour
	// A step is reported when it has failed for failureGrace, or has waited for busyGrace.
	failureGrace, busyGrace = time.Minute, 48 * time.Hour
)

// step is a part of the owner's work.
type step int

const (
	stepVerify step = iota
	stepRepair
	stepExpire
	stepPrune
	stepCount
)

func (s step) String() string {
	return [stepCount]string{"verify it", "repair its index", "expire backups", "free unused space"}[s]
}

// attempts is the recent history of a step.
type attempts struct {
	notBefore            time.Time
	dueSince, errorSince time.Time
	failure              string
}

// owner maintains one repository while this node owns it, and takes over if no node does.
type owner struct {
	store *Store
	key   repositoryKey

	steps        [stepCount]attempts
	openFailedAt time.Time
	wasUnowned   bool                  // true if no other node owned the repository at that failure
	busyAt       time.Time             // when a task was last seen copying
	urgent       uint64                // the last urgent request
	expiredAt    int64                 // CheckedAt at the last expiry
	noticed      cairn.RepositoryState // what the schedules of this node know
	hasUnlocked  bool                  // true once the locks of this node's previous process are removed
}

func (o *owner) run(ctx context.Context) {
	o.busyAt = time.Now()
	for pause(ctx, ownerInterval) == nil {
		if err := o.reconcile(ctx); err != nil && ctx.Err() == nil {
			o.store.Logger.Warn("maintenance of a repository failed; retrying", "repository", o.key.name, "error", err)
		}
	}
}

// reconcile runs the first step that is due.
func (o *owner) reconcile(ctx context.Context) error {
	m := o.store.Maintenance
	if !m.Member.LeaseValid() {
		return nil
	}
	state := m.stateOf(o.key)
	row := state.row()
	// The row does not know each backup, so the schedules also look after each thorough verification.
	if old := o.noticed; state != nil && row.Version != old.Version && row.Completed >= row.Urgent {
		isChanged := !slices.Equal(row.Damaged, old.Damaged) || !slices.Equal(row.Findings(), old.Findings())
		if o.noticed = *row; isChanged || old.Version > 0 && (row.Urgent != old.Urgent || row.PartAt != old.PartAt) {
			state.listing.invalidate()
			m.WakeSchedules()
		}
	}
	if !o.hasUnlocked && time.Since(o.openFailedAt) >= openInterval && o.store.checkOwned(o.key.name) == nil {
		r, err := o.open(ctx)
		if o.hasUnlocked = err == nil; o.hasUnlocked {
			ctx, cancel := context.WithTimeout(ctx, openTimeout)
			defer cancel()
			_, err = r.removeDeadLocks(ctx)
		}
		return err
	}
	if row.Rewriter == m.Self && state.rewriting.TryLock() { // The rewrite was interrupted.
		defer state.rewriting.Unlock()
		return state.endRewrite(ctx)
	}
	if row.Urgent != o.urgent {
		o.urgent, o.openFailedAt, o.steps = row.Urgent, time.Time{}, [stepCount]attempts{}
	}
	if row.Owner != m.Self || row.IsVacant {
		return o.takeOver(ctx, row)
	}
	if next, ok := o.nextStep(state, row); ok {
		return o.runStep(ctx, state, next)
	}
	return o.reportFailure(ctx, state)
}

// open returns the repository if it is reachable, and has the ID of its row.
func (o *owner) open(ctx context.Context) (*Repository, error) {
	r, err := o.store.openShared(ctx, o.key.name, nil)
	var id string
	if err == nil {
		id, err = r.Check(ctx)
	}
	switch {
	case err != nil:
		o.openFailedAt = time.Now()
		return nil, errors.Join(err, o.reportOpenFailure(ctx, err))
	case r.shared == nil || r.key() != o.key || r.Secrets.ID == "" && id != r.shared.id:
		o.store.Maintenance.states.Delete(o.key)
		err = fmt.Errorf("repository %s: was replaced: %w", o.key.name, cairn.ErrStale)
	}
	o.wasUnowned = false
	return r, err
}

// unopenedID is the ID in the row of a repository that no node has ever opened.
const unopenedID = "unopened"

// reportOpenFailure lets another node take over. If none has done that since the previous failure, it
// raises a condition. It finds the rows by name, because only the repository has its ID.
func (o *owner) reportOpenFailure(ctx context.Context, cause error) (err error) {
	m := o.store.Maintenance
	var ids []string
	for row := range m.Member.View().RepositoryStates() {
		if row.Name == o.key.name {
			ids = append(ids, row.ID)
		}
	}
	// The nodes' settings report a repository that was added by command.
	isLasting := o.wasUnowned && o.key.id == ""
	if len(ids) == 0 && isLasting {
		ids = []string{unopenedID}
	}
	isUnowned := len(ids) == 0
	for _, id := range ids {
		state := &sharedState{member: m.Member, self: m.Self, name: o.key.name, id: id}
		err = errors.Join(err, state.update(ctx, func(row *cairn.RepositoryState) {
			if row.Owner != m.Self && !m.isFree(row) {
				return
			}
			if row.IsVacant, isUnowned = true, true; isLasting && !strings.HasPrefix(row.Failure, unopenedText) {
				row.Failure = unopenedText + o.describeCause(cause)
			}
		}))
	}
	o.wasUnowned = isUnowned
	return err
}

const unopenedText = "no node can open it: "

func (o *owner) describeCause(err error) string {
	return strings.ToValidUTF8(fmt.Sprintf("%.400s", strings.TrimPrefix(err.Error(), "repository "+o.key.name+": ")), "?")
}

func (m *Maintenance) isFree(row *cairn.RepositoryState) bool {
	return row.IsVacant || !isUp(m.Member.View(), row.Owner)
}

func (o *owner) takeOver(ctx context.Context, row *cairn.RepositoryState) error {
	m := o.store.Maintenance
	if o.steps = [stepCount]attempts{}; !m.isFree(row) || time.Since(o.openFailedAt) < openInterval {
		return nil
	}
	r, err := o.open(ctx)
	if err != nil {
		return err
	}
	return r.shared.update(ctx, func(row *cairn.RepositoryState) {
		if !m.isFree(row) {
			return
		}
		if row.Owner, row.IsVacant = m.Self, false; strings.HasPrefix(row.Failure, unopenedText) {
			row.Failure = ""
		}
	})
}

// hasElapsed also accepts a time in the future, so that a wrong clock does not suspend a step.
func hasElapsed(since int64, d time.Duration) bool { return time.Since(time.Unix(0, since)).Abs() >= d }

func (o *owner) nextStep(state *sharedState, row *cairn.RepositoryState) (step, bool) {
	r := o.store.repositories()[o.key.name]
	canChange := row.IsAssessed() && o.store.checkOwned(o.key.name) == nil && !r.isAppendOnly()
	isDue := [stepCount]bool{
		stepVerify: row.Requested > row.Completed || hasElapsed(row.PartAt, partInterval),
		stepRepair: row.NeedsRepair,
		stepExpire: canChange && o.expiredAt != row.CheckedAt,
		stepPrune:  canChange && row.NeedsPrune && hasElapsed(row.PrunedAt, pruneInterval) && row.CanPrune(),
	}
	now, view := time.Now(), state.member.View()
	if isDue == [stepCount]bool{} || state.isCopying(view, cairn.TaskBackup) || state.isCopying(view, cairn.TaskRestore) {
		o.busyAt = now
	}
	for s := range stepCount {
		a := &o.steps[s]
		if !isDue[s] {
			*a = attempts{notBefore: a.notBefore}
			continue
		}
		a.dueSince = cmp.Or(a.dueSince, now)
		isUrgent := s == stepRepair || s == stepVerify && row.Depth > cairn.VerifyRoutine || s == stepPrune && row.PrunedAt == 0 || now.Sub(a.dueSince) > maxRest
		if !now.Before(a.notBefore) && (isUrgent || now.Sub(o.busyAt) >= quietTime) {
			return s, true
		}
	}
	return 0, false
}

func (o *owner) runStep(ctx context.Context, state *sharedState, s step) error {
	r, err := o.open(ctx)
	if err != nil {
		return err
	}
	running, cancel := context.WithTimeout(ctx, saver.MaxDuration)
	defer cancel()
	start, isAwaited := time.Now(), s == stepRepair || s == stepVerify && state.row().Depth > cairn.VerifyRoutine
	switch s {
	case stepVerify:
		err = r.verify(running)
	case stepRepair:
		if err = o.store.checkOwned(r.Name); err == nil {
			err = r.repair(running, o.store.Logger)
		}
	case stepExpire:
		err = o.expire(running, r)
	default:
		err = r.prune(running)
	}
	a, now := &o.steps[s], time.Now()
	a.notBefore = now.Add(min(max(restFactor*now.Sub(start), minRest), maxRest))
	mustWait := errors.Is(err, cairn.ErrBusy) || errors.Is(err, cairn.ErrUnavailable)
	switch {
	case err == nil && s == stepRepair:
		*a = attempts{}
	case err == nil:
		*a = attempts{notBefore: a.notBefore}
	case mustWait && now.Sub(a.dueSince) < busyGrace:
		return nil
	default:
		if a.errorSince = cmp.Or(a.errorSince, start); isAwaited || now.Sub(a.errorSince) >= failureGrace {
			a.failure = fmt.Sprintf("node %s cannot %s: %s", r.Node, s, o.describeCause(err))
		}
	}
	return cmp.Or(err, o.reportFailure(ctx, state))
}

func (o *owner) reportFailure(ctx context.Context, state *sharedState) error {
	failure, isIdle := "", true
	for _, a := range o.steps {
		failure, isIdle = cmp.Or(failure, a.failure), isIdle && a.dueSince.IsZero()
	}
	// A failure from before a restart stays until all work is done.
	if failure == state.row().Failure || failure == "" && !isIdle {
		return nil
	}
	return state.update(ctx, func(row *cairn.RepositoryState) { row.Failure = failure })
}

// expire forgets the backups that the schedules no longer retain. Only verified backups displace
// older ones.
func (o *owner) expire(ctx context.Context, r *Repository) error {
	all, err := r.List(ctx)
	if err != nil {
		return err
	}
	// A stale plan could delete backups that the current plan retains.
	view, err := r.shared.readView(ctx)
	if err != nil {
		return err
	}
	row, scheduled := r.shared.rowIn(view), make(map[cairn.ShareID][]saver.Backup)
	if !row.IsAssessed() {
		return nil
	}
	for _, b := range all {
		if b.Planned && b.isBefore(row.CheckedAt) {
			scheduled[b.Of.ID] = append(scheduled[b.Of.ID], b.toScheduled())
		}
	}
	var ids []string
	for share, backups := range scheduled {
		for _, b := range saver.Expired(view, share, r.Name, backups, row.Damaged) {
			ids = append(ids, b.ID)
		}
	}
	for batch := range slices.Chunk(ids, maxArguments) {
		if err := r.forget(ctx, batch); err != nil {
			return err
		}
	}
	o.expiredAt = row.CheckedAt
	return nil
}
