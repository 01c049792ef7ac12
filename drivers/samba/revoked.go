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

// A client that has logged in stays logged in, even without a connection to any share. Closing a
// door does not find such a session. So the script enter rejects a user whose process started before
// the user's account was replaced, and ends that process.

const (
	// revokedFile has a line for each replaced account: its name, and the tick of the replacement.
	revokedFile = "revoked"
	// allAccounts stands for every name there.
	allAccounts = "/"
	// tick is the unit of the start times of processes (USER_HZ in proc_pid_stat(5)).
	tick = 10 * time.Millisecond
	// maxRemembered bounds the accounts that are remembered after their last rule is gone.
	maxRemembered = 4096
)

// revocations tracks the accounts that sessions may have logged in with.
type revocations struct {
	published map[uint32]Account // the last account with each user ID
	revoked   map[string]int64   // by name: processes that started before this tick are rejected
	newest    int64
}

// publish records the accounts that smbd knows from now on, and returns the text of revokedFile.
func (r *revocations) publish(accounts []Account) ([]byte, error) {
	now, err := sinceBoot()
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

// awaitRevocations waits, for one tick at most, until new processes are no longer rejected.
func (e *Exporter) awaitRevocations(ctx context.Context) error {
	e.mu.Lock()
	until := time.Duration(e.revocations.newest) * tick
	e.mu.Unlock()
	now, err := sinceBoot()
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

func sinceBoot() (time.Duration, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return 0, fmt.Errorf("time since boot: %w", err)
	}
	return time.Duration(now.Nano()), nil
}
