package tgt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

const (
	// loginTimeout is how long a pause waits for logins in progress, and loginInterval is how often
	// it checks for them.
	loginTimeout  = 2 * time.Second
	loginInterval = 50 * time.Millisecond
	// allTargets is the target number that selects every target.
	allTargets = -1
)

// pauseTarget rejects logins, closes the target's sessions and waits for their requests. It keeps
// the disk.
//
// tgtd checks the initiator's name only when a login starts, so a login in progress can still
// become a session. If such a login may exist, pauseTarget makes the disk read-only, so that the
// late session cannot write, and returns false.
func (d *daemon) pauseTarget(ctx context.Context, t *target) (noPendingLogins bool, err error) {
	if err := d.rejectLogins(ctx, t); err != nil {
		return false, err
	}
	if noPendingLogins, err = d.waitForNoPendingLogins(ctx); err != nil {
		return false, err
	}
	// Sessions are closed before the disk becomes read-only, or their hosts would get write errors.
	if err := d.closeSessions(ctx, t); err != nil || noPendingLogins {
		return noPendingLogins, err
	}
	if err := d.setReadOnly(ctx, t, true); err != nil {
		return false, err
	}
	return false, d.closeSessions(ctx, t)
}

func (d *daemon) closeSessions(ctx context.Context, t *target) error {
	closed := make(map[session]bool)
	return pollUntil(ctx, "requests in progress", func() (bool, error) { return d.closeConnections(ctx, t, closed) })
}

// waitForNoPendingLogins reports whether, at some moment within loginTimeout, no login was in
// progress. tgtd does not list logins, so each connection to its portals that is not a session
// counts as a login.
func (d *daemon) waitForNoPendingLogins(ctx context.Context) (bool, error) {
	for deadline := time.Now().Add(loginTimeout); ; {
		before, err := d.listSessions(ctx)
		if err != nil {
			return false, err
		}
		connections, err := countConnections(d.listen)
		if err != nil {
			return false, err
		}
		after, err := d.listSessions(ctx)
		if err != nil {
			return false, err
		}
		// Trust the connection count only if the session list was the same before and after
		// counting.
		if slices.Equal(before, after) && connections <= len(after) {
			return true, nil
		}
		if time.Now().After(deadline) {
			return false, nil
		}
		select {
		case <-time.After(loginInterval):
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// listSessions returns the numbers of the sessions of all targets. Each has one connection.
func (d *daemon) listSessions(ctx context.Context) (ids []string, err error) {
	output, err := d.control.call(ctx, request{Mode: modeTarget, Op: opShow, Target: allTargets}, "")
	for line := range strings.Lines(output) {
		if id, ok := strings.CutPrefix(strings.TrimSpace(line), "I_T nexus: "); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// countConnections counts the TCP connections to the portals that a process has accepted and not
// closed.
func countConnections(portals []netip.AddrPort) (int, error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, fmt.Errorf("connections of tgtd: %w", err)
	}
	count := 0
	//nolint:staticcheck // reading /proc is fast enough for a check that runs only while a target pauses
	for _, read := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		sockets, err := read()
		// A kernel without IPv6 has no /proc/net/tcp6.
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return 0, fmt.Errorf("connections of tgtd: %w", err)
		}
		for _, socket := range sockets {
			local, _ := netip.AddrFromSlice(socket.LocalAddr)
			isPortal := slices.ContainsFunc(portals, func(at netip.AddrPort) bool {
				return uint64(at.Port()) == socket.LocalPort && (at.Addr().IsUnspecified() || at.Addr().WithZone("") == local.Unmap())
			})
			if isPortal && socket.RemPort != 0 && socket.Inode != 0 {
				count++
			}
		}
	}
	return count, nil
}
