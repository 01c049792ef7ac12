package failover

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestForcedFailoverChoosesAndValidatesTarget(t *testing.T) {
	for _, test := range []struct {
		name    string
		to      cairn.ReplicaID
		prepare func(f *fixture)
		want    error
		text    string
		active  int
		window  time.Duration
	}{
		{"freshest standby", "", func(f *fixture) { f.setSyncPoint("a", 3, 1, 5, 40*time.Second) }, nil, "", 3, 40 * time.Second},
		{"named standby", "a-2", func(f *fixture) { f.setSyncPoint("a", 3, 1, 5, 2*time.Second) }, nil, "", 2, time.Second},
		{"named standby is out of sync", "a-2", func(f *fixture) {
			f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
			f.setSyncPoint("a", 2, 1, 1, time.Hour)
		}, nil, "", 2, time.Hour},
		{"named standby's node is down", "a-2", func(f *fixture) { f.markNodeDown(2) }, cairn.ErrPrecondition, "node n2 is down", 1, 0},
		{"named standby does not respond", "a-2", func(f *fixture) { f.slow["n2"] = time.Hour }, cairn.ErrUnavailable, "node n2 does not report the lag", 1, 0},
		{"one of two standbys does not respond", "", func(f *fixture) { f.slow["n2"] = time.Hour }, cairn.ErrUnavailable, "name a replica to continue without", 1, 0},
		{"a standby that is out of sync does not respond", "", func(f *fixture) {
			f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
			f.slow["n2"] = time.Hour
		}, nil, "", 3, time.Second},
		{"named standby responds and the other does not", "a-3", func(f *fixture) { f.slow["n2"] = time.Hour }, nil, "", 3, time.Second},
		{"no sync point", "a-2", func(f *fixture) { clear(f.states) }, cairn.ErrPrecondition, "no replica has a sync point", 1, 0},
		{"active replica", "a-1", func(*fixture) {}, cairn.ErrInvalid, "is the active replica already", 1, 0},
		{"replica of another share", "b-2", func(*fixture) {}, cairn.ErrNotFound, "has no replica", 1, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.addShare("a", "manual", 1, 2, 3)
				f.addShare("b", "manual", 1, 2, 3)
				test.prepare(f)
				window, err := f.newController().Force(t.Context(), fsm.Meta{Actor: "user/admin"}, "a", test.to)
				if !errors.Is(err, test.want) || err != nil && !strings.Contains(err.Error(), test.text) {
					t.Errorf("error %v, want %v with %q", err, test.want, test.text)
				}
				if window != test.window {
					t.Errorf("window %s, want %s", window, test.window)
				}
				f.wantShareActiveOnNode("a", test.active)
				want := []string{"n1 withheld, commands 0", "n1 released at true, commands 1"}
				if test.want == nil && !slices.Equal(f.leaseEvents, want) || test.want != nil && len(f.leaseEvents) > 0 {
					t.Errorf("lease events = %q, want %q around a proposal and none without one", f.leaseEvents, want)
				}
			})
		})
	}
}

// TestAbortedForcedFailoverReleasesLease checks that Force fails and releases the lease if the
// failover becomes impossible while Force waits for the lease to expire.
func TestAbortedForcedFailoverReleasesLease(t *testing.T) {
	for name, meanwhile := range map[string]func(f *fixture){
		"the node is down": func(f *fixture) { f.markNodeDown(2) },
		"another leader":   func(f *fixture) { f.deposed = true },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.addShare("a", "manual", 1, 2, 3)
				queries := 0
				f.duringQuery = func() {
					if queries++; queries == 2 {
						meanwhile(f)
					}
				}
				before := len(f.commands)
				_, err := f.newController().Force(t.Context(), fsm.Meta{Actor: "user/admin"}, "a", "a-2")
				if err == nil || len(f.leaseEvents) != 2 {
					t.Errorf("error %v after %q, lease events %q; want an error and a released lease", err, f.commands[before:], f.leaseEvents)
				}
			})
		})
	}
}

// TestForceKeepsLeaseWithheldOnUnknownOutcome checks that a failed proposal releases the lease only
// if the command was definitely not committed.
func TestForceKeepsLeaseWithheldOnUnknownOutcome(t *testing.T) {
	for _, test := range []struct {
		err  error
		want int // Expected lease events: 1 if still withheld, 2 if released.
	}{
		{cairn.ErrUnavailable, 2},
		{cairn.ErrUpgrade, 2},
		{cairn.ErrUnknownOutcome, 1},
		{fmt.Errorf("%w: %w", cairn.ErrUnavailable, cairn.ErrUnknownOutcome), 1},
		{errors.New("disk"), 1},
	} {
		t.Run(test.err.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.addShare("a", "manual", 1, 2, 3)
				f.beforeApply = func(fsm.Command) (bool, error) { return false, test.err }
				_, err := f.newController().Force(t.Context(), fsm.Meta{Actor: "user/admin"}, "a", "a-2")
				if !errors.Is(err, test.err) || len(f.leaseEvents) != test.want {
					t.Errorf("error %v, leases %q; want %v and %d entries", err, f.leaseEvents, test.err, test.want)
				}
			})
		})
	}
}
