package samba

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// A client stays logged in even when it is connected to no share, so disconnecting a share's
// clients does not end its session. Samba's preexec script therefore checks each new connect. If
// the user's smbd process started before the account was replaced, the script rejects the user and
// kills the process.

const (
	// revokedFile has a line for each replaced account: its name, and the time of the replacement
	// in clock ticks since boot.
	revokedFile = "revoked"
	// allAccounts is the wildcard name in revokedFile.
	allAccounts = "/"
	// tick is the unit of process start times (USER_HZ in proc_pid_stat(5)).
	tick = 10 * time.Millisecond
	// maxRemembered limits how many accounts are remembered after their last rule was removed.
	maxRemembered = 4096
)

// revocations tracks the accounts that sessions may have logged in with.
type revocations struct {
	published map[uint32]Account // the latest account written for each user ID
	// revoked maps an account name to the clock tick of its revocation. smbd processes that started
	// earlier are rejected for that account.
	revoked map[string]int64
	newest  int64
}

// recordAndRevokeReplaced records smbd's current accounts and revokes the older accounts that they
// replace. It returns the new contents of revokedFile.
func (r *revocations) recordAndRevokeReplaced(accounts []Account) ([]byte, error) {
	now, err := timeSinceBoot()
	if err != nil {
		return nil, err
	}
	next := int64(now/tick) + 1
	if r.published == nil {
		r.published, r.revoked = make(map[uint32]Account), make(map[string]int64)
	}
	if len(r.published) > len(accounts)+maxRemembered || len(r.revoked) > maxRemembered {
		clear(r.published)
		r.revoked, r.newest = map[string]int64{allAccounts: next}, next
	}
	for _, account := range accounts {
		if old, known := r.published[account.uid()]; known && old != account {
			r.revoked[old.Name], r.newest = next, next
		}
		r.published[account.uid()] = account
	}
	var text bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(r.revoked)) {
		fmt.Fprintf(&text, "%s %d\n", name, r.revoked[name])
	}
	return text.Bytes(), nil
}

// waitForRevocationTick waits until the clock tick of the latest account revocation has passed, at
// most 10 ms. smbd processes that start earlier would be rejected.
func (e *Exporter) waitForRevocationTick(ctx context.Context) error {
	e.mu.Lock()
	until := time.Duration(e.revocations.newest) * tick
	e.mu.Unlock()
	now, err := timeSinceBoot()
	if err != nil || now >= until {
		return err
	}
	select {
	case <-time.After(until - now):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func timeSinceBoot() (time.Duration, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return 0, fmt.Errorf("time since boot: %w", err)
	}
	return time.Duration(now.Nano()), nil
}
