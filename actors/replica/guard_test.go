package replica

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestAccessCheckRejectsWrongNodeOrEpoch(t *testing.T) {
	s := newTestState(t, []cairn.Capability{cairn.CapClone, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot})
	s.mustApply(t, newCreateShareCommand("a"))
	lease := false
	guard := &Guard{Node: node1, Viewer: s, LeaseValid: func() bool { return lease }}
	other := &Guard{Node: "node-2", Viewer: s, LeaseValid: func() bool { return true }}
	epoch := s.View().Replica("r-a").Epoch
	for _, tc := range []struct {
		name  string
		guard *Guard
		id    cairn.ReplicaID
		epoch uint64
		want  error
	}{
		{"one replica needs no lease", guard, "r-a", epoch, nil},
		{"older epoch", guard, "r-a", epoch - 1, cairn.ErrStale},
		{"newer epoch", guard, "r-a", epoch + 1, cairn.ErrStale},
		{"no row", guard, "r-x", epoch, cairn.ErrStale},
		{"another node", other, "r-a", epoch, cairn.ErrStale},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if err := tc.guard.Check(tc.id, tc.epoch); !errors.Is(err, tc.want) || (err == nil) != (tc.want == nil) {
				t.Errorf("Check() = %v, want %v", err, tc.want)
			}
		})
	}
}

func TestAccessEndsWithLeaseOrEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, hasLease := newVolumeFleet(t), true
		f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
		f.awaitStandby("v2")
		synctest.Wait()
		guard := &Guard{Node: node1, Viewer: f.testState, LeaseValid: func() bool { return hasLease }}
		epoch := f.View().Replica("v1").Epoch
		mustSucceed(t, guard.Check("v1", epoch))

		hasLease = false
		if err := guard.Check("v1", epoch); !errors.Is(err, errNoLease) {
			t.Errorf("without a lease, Check() = %v", err)
		}

		hasLease = true
		f.mustApply(t, &fsm.PromoteShare{Share: convertedVolume, Replica: "v2", Task: "promote"})
		f.await("a new epoch", func() bool { return f.View().Replica("v1").Epoch > epoch })
		if err := guard.Check("v1", epoch); !errors.Is(err, cairn.ErrStale) {
			t.Errorf("after a promotion, Check() = %v", err)
		}
	})
}

func TestCanFailOverAutomatically(t *testing.T) {
	for _, tc := range []struct {
		name     string
		replicas int
		policy   cairn.FailoverPolicy
		want     bool
	}{
		{"one replica", 1, cairn.FailoverAuto, false},
		{"two, automatic", 2, cairn.FailoverAuto, true},
		{"two, manual", 2, cairn.FailoverManual, false},
		{"two, no policy", 2, "", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := canFailOverAutomatically(tc.replicas, &cairn.ShareType{Failover: tc.policy}); got != tc.want {
				t.Errorf("canFailOverAutomatically() = %v, want %v", got, tc.want)
			}
		})
	}
	if !canFailOverAutomatically(2, nil) {
		t.Error("canFailOverAutomatically(2, nil) = false, want true for an unknown type")
	}
}
