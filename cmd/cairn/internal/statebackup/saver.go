// Package statebackup saves the cluster's state in a repository, and finds the backups from which a
// lost cluster is rebuilt.
package statebackup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"filippo.io/age"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

const (
	pollInterval   = time.Second
	retryInterval  = 30 * time.Second
	attemptTimeout = 30 * time.Minute
	// maxLockedTime is how long a locked repository may delay a backup before that counts as a failure.
	maxLockedTime = 24 * time.Hour
	// expiryInterval is long, because a deletion locks out all other backups.
	expiryInterval = 24 * time.Hour
	// damagedLifetime leaves time to return lost files. Meanwhile a damaged state blocks each prune.
	damagedLifetime = 7 * 24 * time.Hour
	// keyDelay is how long a new volume's key may stay unsaved. Many new volumes then cost one state.
	keyDelay = 15 * time.Minute
	// minStates leaves a choice if the newest state is damaged.
	minStates = 2
	// workFactor is low, because the passphrase has 160 random bits. The default needs 256 MiB.
	workFactor = 10
)

// Cluster is the leader's access to the state.
type Cluster interface {
	View() *fsm.View
	ReadView(context.Context) (*fsm.View, error)
	Apply(context.Context, fsm.Meta, fsm.Command) (fsm.Result, error)
	WriteBackup(io.Writer) error
}

// Repository stores states.
type Repository interface {
	SaveStateAs(context.Context, backup.State, []byte) error
	ListStates(context.Context) (_ []backup.State, warnings []string, _ error)
	ForgetStates(context.Context, []backup.State) error
}

// Saver runs the schedule of the state's backups.
type Saver struct {
	Node       cairn.NodeID
	Cluster    Cluster
	Passphrase func(salt string) (string, error)
	Open       func(ctx context.Context, name string) (Repository, error)
	Report     func(error) // receives the result of each attempt

	expiredAt time.Time
	checkedAt int64 // the last verification of the repository after which the newest state was found
}

// Run saves the state whenever it is due, until ctx ends with the node's leadership.
func (s *Saver) Run(ctx context.Context) {
	defer s.Report(nil) // The next leader reports for itself.
	var requestedAt int64
	var retryAt time.Time
	for {
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return
		}
		view := s.Cluster.View()
		state := view.StateBackups()
		if state.RequestedAt != requestedAt {
			requestedAt, retryAt, s.expiredAt = state.RequestedAt, time.Time{}, time.Time{}
			s.Report(nil)
		}
		if state.Plan.When == "" || view.IsRestoreUnconfirmed() || time.Now().Before(retryAt) {
			continue
		}
		if !s.saveIfDue(ctx, state) {
			retryAt = time.Now().Add(retryInterval)
		}
	}
}

// saveIfDue returns false after a failure.
func (s *Saver) saveIfDue(ctx context.Context, state cairn.StateBackups) bool {
	when, keep, err := schedule.Parse(cairn.Schedule{When: state.Plan.When, Keep: state.Plan.Keep})
	if err != nil { // This host lacks the time zone.
		s.Report(err)
		return false
	}
	due := when.NextDue(state.SavedAt, time.Now())
	if early := time.Unix(0, state.SavedAt).Add(keyDelay); hasUnsavedKeys(s.Cluster.View()) && (due.IsZero() || early.Before(due)) {
		due = early
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if due.IsZero() || due.After(time.Now()) {
		if s.isStillStored(ctx, state) {
			return true
		}
		due = time.Now()
	}
	if state.SavedAt == 0 {
		due = time.Unix(0, state.RequestedAt)
	}
	if err = s.save(ctx, state, keep); !errors.Is(err, cairn.ErrBusy) || time.Since(due) > maxLockedTime {
		s.Report(err)
	}
	return err == nil
}

// hasUnsavedKeys ignores a key from the future, which no backup would seem to include.
func hasUnsavedKeys(view *fsm.View) bool {
	return view.HasUnsavedKeys() && view.Cluster().KeyAddedAt <= time.Now().UnixNano()
}

// isStillStored looks for the last saved state after each verification of its repository. After an error
// it returns false, so that the attempt to save reports the cause.
func (s *Saver) isStillStored(ctx context.Context, saved cairn.StateBackups) bool {
	view, checkedAt := s.Cluster.View(), s.checkedAt
	for row := range view.RepositoryStates() {
		if row.Name == saved.Plan.Repository && !row.NeedsRepair {
			checkedAt = row.CheckedAt
		}
	}
	if checkedAt == s.checkedAt {
		return true
	}
	repository, err := s.Open(ctx, saved.Plan.Repository)
	if err != nil {
		return false
	}
	states, _, err := repository.ListStates(ctx)
	i := slices.IndexFunc(states, func(state backup.State) bool {
		delay := state.At.Sub(time.Unix(0, saved.SavedAt))
		return state.Cluster == view.Cluster().ID && delay >= 0 && delay <= attemptTimeout
	})
	if err != nil || i < 0 || !damagedSince(view, saved.Plan.Repository, states[i].ID).IsZero() {
		return false
	}
	s.checkedAt = checkedAt
	s.Report(nil)
	return true
}

func (s *Saver) save(ctx context.Context, state cairn.StateBackups, keep schedule.Keep) error {
	// A deposed leader must not store an old state as the newest, or follow a schedule that has ended.
	view, err := s.Cluster.ReadView(ctx)
	if err != nil || view.StateBackups() != state {
		return err
	}
	repository, err := s.Open(ctx, state.Plan.Repository)
	if err != nil {
		return err
	}
	// The recorded time precedes that of this state in the repository, and follows that of the previous one.
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(s.Node)}
	data, err := s.encryptState(state.Salt)
	if err != nil {
		return fmt.Errorf("state: %w", err)
	}
	saved := backup.State{Cluster: view.Cluster().ID}
	if state.Salt != "" {
		saved.PassphraseID = fmt.Sprintf("%.8x", sha256.Sum256([]byte(state.Salt)))
	}
	if err := repository.SaveStateAs(ctx, saved, data); err != nil {
		return err
	}
	result, err := s.Cluster.Apply(ctx, meta, &fsm.RecordStateBackup{RequestedAt: state.RequestedAt})
	if err := cmp.Or(err, result.Err); err != nil || time.Since(s.expiredAt) < expiryInterval {
		return err
	}
	return s.expire(ctx, repository, view, keep)
}

func (s *Saver) encryptState(salt string) ([]byte, error) {
	passphrase, err := s.Passphrase(salt)
	if err != nil {
		return nil, err
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(workFactor)
	var sealed bytes.Buffer
	out, err := age.Encrypt(&sealed, recipient)
	if err != nil {
		return nil, err
	}
	err = errors.Join(s.Cluster.WriteBackup(out), out.Close())
	if err == nil && s.Cluster.View().StateBackups().Salt != salt { // The old passphrase would reveal the new one.
		return nil, fmt.Errorf("its passphrase has just changed: %w", cairn.ErrBusy)
	}
	return sealed.Bytes(), err
}

func (s *Saver) expire(ctx context.Context, repository Repository, view *fsm.View, keep schedule.Keep) error {
	states, _, err := repository.ListStates(ctx)
	if err != nil {
		return err
	}
	var intact, damaged []backup.State
	for _, state := range states {
		switch since := damagedSince(view, view.StateBackups().Plan.Repository, state.ID); {
		case state.Cluster != view.Cluster().ID:
		case !since.IsZero():
			if time.Since(since) > damagedLifetime {
				damaged = append(damaged, state)
			}
		case !state.At.After(time.Now()): // A clock that was ahead must not displace the newest state.
			intact = append(intact, state)
		}
	}
	expired := schedule.Expired(keep, intact, func(state backup.State) int64 { return state.At.UnixNano() })
	expired = expired[:min(len(expired), max(0, len(intact)-minStates))]
	switch err := repository.ForgetStates(ctx, slices.Concat(expired, damaged)); {
	case err == nil:
		s.expiredAt = time.Now()
	case !errors.Is(err, cairn.ErrBusy): // Otherwise the next backup tries again.
		return err
	}
	return nil
}
