package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Maintenance connects a Store to the cluster, so that each repository gets one owner.
type Maintenance struct {
	Self   cairn.NodeID
	Member Member
	// WakeSchedules is called when backups may have been lost, because new ones are then due.
	WakeSchedules func()

	states sync.Map // maps a repositoryKey to its *sharedState
}

// repositoryKey changes if a name gets another repository.
type repositoryKey struct{ name, location, id string }

func (r *Repository) key() repositoryKey { return repositoryKey{r.Name, r.Location, r.Secrets.ID} }

func (m *Maintenance) isEnabled() bool {
	return m != nil && m.Member.View().CommandVersion() >= fsm.RepositoryOwnersVersion
}

func (m *Maintenance) stateOf(key repositoryKey) *sharedState {
	found, _ := m.states.Load(key)
	state, _ := found.(*sharedState)
	return state
}

// openShared is like openRepository, and also connects the repository to its replicated state.
func (s *Store) openShared(ctx context.Context, name string, report func(done, total int64)) (*Repository, error) {
	m := s.Maintenance
	r, err := s.openRepository(name, report)
	if err != nil || !m.isEnabled() {
		return r, err
	}
	if r.shared = m.stateOf(r.key()); r.shared != nil {
		return r, nil
	}
	// A relocated copy needs its own verification. But the nodes' files may have several paths to one repository.
	id := fmt.Sprintf("%x", sha256.Sum256([]byte(r.Secrets.ID+r.Location)))
	if r.Secrets.ID == "" {
		if id, err = r.Check(ctx); err != nil {
			return nil, err
		}
	}
	found, _ := m.states.LoadOrStore(r.key(), &sharedState{member: m.Member, self: m.Self, name: name, id: id, listing: listing{turn: make(chan struct{}, 1)}})
	r.shared, _ = found.(*sharedState)
	return r, nil
}

// Maintain does this node's part of the maintenance of all repositories until ctx ends. It needs
// Store.Maintenance and Store.Logger.
func (s *Store) Maintain(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	stops := make(map[repositoryKey]context.CancelFunc)
	for pause(ctx, ownerInterval) == nil {
		if !s.Maintenance.isEnabled() || !s.Maintenance.Member.LeaseValid() {
			continue
		}
		all := s.repositories()
		for key, stop := range stops {
			if r := all[key.name]; r.key() != key {
				stop()
				delete(stops, key)
				s.Maintenance.states.Delete(key)
			}
		}
		for _, r := range all {
			if stops[r.key()] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[r.key()] = stop
				running.Go(func() { (&owner{store: s, key: r.key()}).run(ctx) })
				s.Maintenance.WakeSchedules() // A relocated repository may lack their backups.
			}
		}
		if err := s.Maintenance.deleteObsoleteRows(ctx, all); err != nil && ctx.Err() == nil {
			s.Logger.Warn("cannot delete the state of a removed repository; retrying", "error", err)
		}
	}
}

// deleteObsoleteRows ends the conditions of repositories that their owner no longer has. A node that
// still has such a repository starts a new row.
func (m *Maintenance) deleteObsoleteRows(ctx context.Context, all map[string]Repository) error {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	view := m.Member.View()
	for row := range view.RepositoryStates() {
		r, isKnown := all[row.Name]
		state := m.stateOf(r.key())
		if isKnown && (state == nil || state.id == row.ID) {
			continue
		}
		if isKnown && row.ID == unopenedID || row.Owner == m.Self || row.Rewriter == m.Self || view.Node(row.Owner) == nil {
			return propose(ctx, m.Member, &fsm.UpdateRepository{Node: m.Self, State: *row, IsDeleted: true})
		}
	}
	return nil
}

// RequestExpiry lets the repository's owner expire the backups of all shares. It implements
// saver.Expirer.
func (s *Store) RequestExpiry(ctx context.Context, name string) (hasOwner bool, err error) {
	r, err := s.openShared(ctx, name, nil)
	if err != nil || r.shared == nil || r.isAppendOnly() {
		return err == nil && r.isAppendOnly(), err
	}
	return true, r.shared.update(ctx, func(row *cairn.RepositoryState) {
		if row.Requested == row.Completed {
			requestVerification(row, cairn.VerifyRoutine)
		}
	})
}

// reportBackup tells the repository's owner the result of a backup.
func (s *Store) reportBackup(ctx context.Context, r *Repository, b Backup, result error) {
	if r.shared == nil {
		return
	}
	if result == nil {
		r.shared.listing.add(b)
	} else {
		r.shared.listing.invalidate()
	}
	s.report(ctx, r, func(c *fsm.UpdateRepository) {
		switch row := &c.State; {
		case result == nil:
			c.Remember = []cairn.KnownBackup{b.toKnown()}
			requestVerification(row, cairn.VerifyRoutine)
		case errors.Is(result, cairn.ErrNoSpace):
			row.NeedsPrune, row.PrunedAt = true, 0 // The failed backup has left data too.
		case warrantsVerification(result) && row.IsAssessed() && row.Failure == "":
			requestVerification(row, cairn.VerifyStructure)
		}
	})
}

// reportRestore raises a doubt about the repository if a restore has met damage that was unknown.
func (s *Store) reportRestore(ctx context.Context, r *Repository, id string, result error) {
	if !warrantsVerification(result) && !errors.Is(result, cairn.ErrCorrupt) {
		return
	}
	s.report(ctx, r, func(c *fsm.UpdateRepository) {
		if row := &c.State; row.Doubt == "" && !slices.Contains(row.Damaged, id) {
			row.Doubt = "backup " + id + " cannot be restored, and others may be damaged too"
			requestVerification(row, cairn.VerifySuspect)
		}
	})
}

func (s *Store) report(ctx context.Context, r *Repository, change func(*fsm.UpdateRepository)) {
	if err := r.shared.submit(ctx, change); err != nil && ctx.Err() == nil {
		s.Logger.Warn("cannot request a verification; the daily one follows", "repository", r.Name, "error", err)
	}
}

// VerifyRepository implements server.RepositoryVerifier.
func (s *Service) VerifyRepository(ctx context.Context, name string, depth cairn.VerifyDepth) (damage string, err error) {
	r, err := s.Store.openShared(ctx, name, nil)
	if err != nil {
		return "", err
	}
	if r.shared == nil {
		return "", fmt.Errorf("repository %s: a node runs an earlier release; finish the upgrade, or run restic check: %w", name, cairn.ErrUpgrade)
	}
	if _, err := r.Check(ctx); err != nil {
		return "", err
	}
	var request uint64
	err = r.shared.update(ctx, func(row *cairn.RepositoryState) {
		requestVerification(row, depth)
		request, row.Failure = row.Requested, ""
	})
	if err != nil {
		return "", err
	}
	var failure error
	err = r.shared.await(ctx, func(_ *fsm.View, row *cairn.RepositoryState) bool {
		switch damage = strings.Join(row.Findings(), "; "); {
		case row.Completed >= request && (!row.NeedsRepair || row.Failure != ""):
			return true
		case row.Requested < request:
			failure = fmt.Errorf("repository %s: was removed or replaced; try again: %w", name, cairn.ErrStale)
		case row.Failure != "":
			failure = fmt.Errorf("repository %s: %s: %w", name, row.Failure, cairn.ErrPrecondition)
		}
		return failure != nil
	})
	return damage, cmp.Or(err, failure)
}

// verifiedAt returns a time of the repository's verification in RFC 3339, or "" if that verification
// does not show that the backup is intact.
func verifiedAt(row *cairn.RepositoryState, at int64, b Backup) string {
	if !row.IsAssessed() || !b.isBefore(at) || slices.Contains(row.Damaged, b.ID) {
		return ""
	}
	return time.Unix(0, at).UTC().Format(time.RFC3339)
}
