package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// staleAge is the age from which "restic unlock" removes any lock.
	staleAge = 30 * time.Minute
	// unlockTimeout limits the removal of locks. After a cancellation, that delays the server's exit.
	unlockTimeout = 30 * time.Second
	// silence is twice the time after which a running restic replaces its lock. One clock measures it.
	silence      = 10 * time.Minute
	maxLockPause = time.Minute
)

// lock is a lock of restic, with what this node knows about its holder.
type lock struct {
	Time        time.Time `json:"time"`
	IsExclusive bool      `json:"exclusive"`
	Host        string    `json:"hostname"`
	PID         int       `json:"pid"`

	isRunning       bool // The holder runs on this machine.
	hasNoProcess    bool // The lock has the name of this machine, which lacks the process.
	hasOtherProcess bool // It has that name, but another program now has the number of its process.
	mayBePeers      bool // Another node may hold such a lock, and may have this machine's name.
	isCairns        bool // Its host is a node.
	unchangedFor    time.Duration
}

// isRemovable reports whether "restic unlock" would remove the lock.
func (l lock) isRemovable(now time.Time) bool { return l.hasNoProcess || now.Sub(l.Time) > staleAge }

func (l lock) isDead() bool {
	return l.hasNoProcess && !l.mayBePeers || l.isCairns && !l.isRunning && l.unchangedFor >= silence
}

// isHazard reports whether "restic unlock" would hang up another program. It sends SIGHUP to the
// process of each lock of this machine that is not stale by its age.
func (l lock) isHazard(now time.Time) bool { return l.hasOtherProcess && !l.isRemovable(now) }

// canUnlock reports whether "restic unlock" would remove some locks, and only dead ones of Cairn,
// and would harm no process.
func canUnlock(locks []lock, now time.Time) bool {
	return slices.ContainsFunc(locks, func(l lock) bool { return l.isRemovable(now) }) &&
		!slices.ContainsFunc(locks, func(l lock) bool { return l.isHazard(now) || l.isRemovable(now.Add(unlockTimeout)) && !l.isDead() })
}

// listFiles returns the IDs of the repository's files of one type.
func (r *Repository) listFiles(ctx context.Context, kind string) ([]string, error) {
	output, err := r.runRestic(ctx, resticCmd{args: []string{"list", "--no-lock", kind}})
	return strings.Fields(string(output)), err
}

func (r *Repository) readLocks(ctx context.Context) (locks []lock, err error) {
	ids, err := r.listFiles(ctx, "locks")
	if err != nil {
		return nil, err
	}
	ages := r.shared.observeLocks(ids)
	for _, id := range ids {
		l := lock{unchangedFor: ages[id]}
		text, err := r.runRestic(ctx, resticCmd{args: []string{"cat", "--no-lock", "lock", id}})
		if err != nil {
			if err := r.checkLockIsVoid(ctx, id, err); err != nil {
				return nil, err
			}
			continue
		}
		if err := json.Unmarshal(text, &l); err != nil {
			return nil, fmt.Errorf("repository %s: lock %.8s: %w", r.Name, id, err)
		}
		if err := r.identifyHolder(ctx, &l); err != nil {
			return nil, err
		}
		locks = append(locks, l)
	}
	return locks, ctx.Err()
}

// checkLockIsVoid returns nil if a lock could not be read because it is released or corrupt. "restic
// unlock" ignores those too, but may succeed in reading any other, and remove it.
func (r *Repository) checkLockIsVoid(ctx context.Context, id string, readErr error) error {
	if strings.Contains(readErr.Error(), "invalid data returned") { // A power failure leaves an empty file.
		return nil
	}
	ids, err := r.listFiles(ctx, "locks")
	if err == nil && slices.Contains(ids, id) {
		return fmt.Errorf("read lock %.8s: %w", id, readErr)
	}
	return err
}

func (r *Repository) identifyHolder(ctx context.Context, l *lock) error {
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	if l.Host == host {
		name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", l.PID))
		l.isCairns, l.isRunning, l.hasNoProcess = true, strings.HasPrefix(string(name), "restic"), errors.Is(err, fs.ErrNotExist)
		l.hasOtherProcess = !l.hasNoProcess && string(name) != "restic\n"
		l.mayBePeers = r.shared.mayPeerHoldLock(l.IsExclusive)
		return nil
	}
	if l.isCairns = r.shared.isNodeHost(l.Host); l.isCairns {
		return nil
	}
	all, err := r.listRecent(ctx, "")
	l.isCairns = slices.ContainsFunc(all, func(b Backup) bool { return b.Host == l.Host })
	return err
}

// removeDeadLocks removes the locks of Cairn's killed restic processes, and returns the other locks.
func (r *Repository) removeDeadLocks(ctx context.Context) ([]lock, error) {
	locks, err := r.readLocks(ctx)
	now := time.Now()
	if err != nil || !canUnlock(locks, now) {
		return locks, err
	}
	_, err = r.runRestic(ctx, resticCmd{args: []string{"unlock"}})
	return slices.DeleteFunc(locks, func(l lock) bool { return l.isRemovable(now) }), err
}

// unlockAfterKill removes the lock of a restic process that was killed because ctx ended.
func (r *Repository) unlockAfterKill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	_, err := r.removeDeadLocks(ctx)
	return err
}

// checkNotAbandoned returns an error if one of the locks will stay until a person removes it.
func (r *Repository) checkNotAbandoned(locks []lock) error {
	for _, l := range locks {
		if !l.isCairns && l.isRemovable(time.Now()) {
			return fmt.Errorf("repository %s: host %.64q, which is not a node, locked it at %s; if restic no longer runs there, run restic unlock: %w",
				r.Name, l.Host, l.Time.UTC().Format(time.RFC3339), cairn.ErrPrecondition)
		}
	}
	return nil
}

func (r *Repository) describeLock(l lock) string {
	text := fmt.Sprintf("the lock of host %.64q on repository %s", l.Host, r.Name)
	if l.isCairns && !l.isRunning {
		text += fmt.Sprintf(" (if that machine has failed, until about %s)", l.Time.Add(staleAge+silence).UTC().Format(time.RFC3339))
	}
	return text
}

// awaitSharedAccess waits until the repository has no exclusive lock.
func (r *Repository) awaitSharedAccess(ctx context.Context) error {
	defer r.setWait("")
	for delay := time.Second; ; delay = min(2*delay, maxLockPause) {
		locks, err := r.removeDeadLocks(ctx)
		i := slices.IndexFunc(locks, func(l lock) bool { return l.IsExclusive })
		if err != nil || i < 0 {
			return err
		}
		r.setWait(r.describeLock(locks[i]))
		if err := r.checkNotAbandoned(locks); err != nil {
			return err
		}
		if err := pause(ctx, delay); err != nil {
			return fmt.Errorf("repository %s: wait for its lock: %w", r.Name, err)
		}
	}
}

// runShared runs a command that needs a shared lock, and waits for that lock.
func (r *Repository) runShared(ctx context.Context, cmd resticCmd) error {
	mustWait := cmd.stdin != nil // A failed attempt would consume input, so such a command runs only once.
	for delay := time.Second; ; delay, mustWait = min(2*delay, maxLockPause), true {
		if mustWait {
			if err := r.awaitSharedAccess(ctx); err != nil {
				return err
			}
		}
		if _, err := r.runRestic(ctx, cmd); !errors.Is(err, cairn.ErrBusy) || cmd.stdin != nil {
			return err
		}
		if mustWait { // Restic has met a lock that the listing lacked.
			r.setWait("a lock on repository " + r.Name)
			if err := pause(ctx, delay); err != nil {
				return fmt.Errorf("repository %s: wait for its lock: %w", r.Name, err)
			}
		}
	}
}

// runExclusive runs a command that needs the exclusive lock. It fails with cairn.ErrBusy instead of
// waiting.
func (r *Repository) runExclusive(ctx context.Context, cmd resticCmd) error {
	_, err := r.runRestic(ctx, cmd)
	if errors.Is(err, cairn.ErrBusy) {
		locks, lockErr := r.removeDeadLocks(ctx)
		if lockErr = errors.Join(lockErr, r.checkNotAbandoned(locks)); lockErr != nil {
			return lockErr
		}
		if len(locks) == 0 {
			_, err = r.runRestic(ctx, cmd)
		}
	}
	if err != nil && ctx.Err() != nil {
		return errors.Join(err, r.unlockAfterKill(ctx))
	}
	return err
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
