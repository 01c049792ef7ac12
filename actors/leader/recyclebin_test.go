package leader

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestRecycleBinIsPurgedOnExpiryOrFullPool checks that deleted shares are purged when their
// retention expires, and one at a time, oldest first, while their pool is nearly full.
func TestRecycleBinIsPurgedOnExpiryOrFullPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var free atomic.Int64
		free.Store(1 << 49)
		f.free = func(cairn.PoolID) int64 { return free.Load() }
		defer f.startTerm(f.newLeader())()
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1h"}}})
		absent := func(h *cairn.ReplicaHave) { h.Presence, h.Size = cairn.Absent, 0 }
		for _, name := range []string{"c", "b", "a"} { // The deletion order differs from the name order.
			f.addShare(name, "brief", 1)
			f.mustApply(&fsm.DeleteShare{ID: cairn.ShareID(name), Recycle: true})
			advanceTime(10 * time.Minute)
		}
		f.wantProposedCommands()
		free.Store(1 << 40)
		advanceTime(time.Minute)
		f.wantProposedCommands("purge c")
		f.reportReplica("c", 1, absent)
		advanceTime(time.Minute)
		f.wantProposedCommands("purge b")
		free.Store(1 << 49)
		f.reportReplica("b", 1, absent)
		advanceTime(47 * time.Minute)
		f.wantProposedCommands()
		advanceTime(2 * time.Minute)
		f.wantProposedCommands("purge a")
		f.reportReplica("a", 1, absent)
		advanceTime(time.Hour)
		f.wantProposedCommands()
	})
}

// TestRecycleBinOfDownNodeIsRetained checks that the last measurement of a node that is down
// purges nothing.
func TestRecycleBinOfDownNodeIsRetained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		f.free = func(cairn.PoolID) int64 { return 0 }
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1h"}}})
		f.addShare("a", "brief", 1)
		f.mustApply(&fsm.DeleteShare{ID: "a", Recycle: true})
		f.markNodeDown(1)
		defer f.startTerm(f.newLeader())()
		advanceTime(time.Minute)
		f.wantProposedCommands()
	})
}

func TestFullPoolRetainsSharesThatFreeNothing(t *testing.T) {
	type sizes = map[cairn.ReplicaID]int64
	for name, test := range map[string]struct {
		used sizes
		err  error
		want []string
	}{
		"all are nearly empty":  {used: sizes{"a-1": 0, "b-1": 4096}},
		"the oldest is empty":   {used: sizes{"a-1": 0, "b-1": 1 << 30}, want: []string{"purge b"}},
		"small shares add up":   {used: sizes{"a-1": 600 << 10, "b-1": 700 << 10}, want: []string{"purge b"}},
		"one is not measurable": {used: sizes{"a-1": 0}, want: []string{"purge b"}},
		"the query fails":       {err: cairn.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newUpgradedFixture(t, 1)
				f.free = func(cairn.PoolID) int64 { return 0 }
				f.used = func(context.Context, *fsm.View, []*cairn.Replica) (sizes, error) { return test.used, test.err }
				f.mustApply(&fsm.ReportFill{Pool: "n1/p", Percent: 95})
				for _, name := range []string{"a", "b"} {
					f.addShare(name, "manual", 1)
					f.mustApply(&fsm.DeleteShare{ID: cairn.ShareID(name), Recycle: true})
					advanceTime(time.Minute)
				}
				defer f.startTerm(f.newLeader())()
				advanceTime(time.Minute)
				f.wantProposedCommands(test.want...)
			})
		})
	}
}

func TestImageCacheIsPurgedFirstUnlessPinned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 1)
		f.free = func(cairn.PoolID) int64 { return 0 }
		pool := *f.View().Pool("n1/p")
		pool.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapLinkedClone, cairn.CapSnapshot}
		f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{pool}}, &fsm.ReportFill{Pool: pool.ID, Percent: 95},
			&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Snapshots: true, Clone: true, Specs: map[string]string{cairn.SpecBin: "1h"}}})
		for _, name := range []string{"user", "pinned", "unused"} {
			create := createShareCommand(name, "brief", 1)
			create.Share.IsCachedImage = name != "user"
			f.mustApply(create)
			f.reportReplica(name, 1, func(*cairn.ReplicaHave) {})
			f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: cairn.SnapshotID(name), Share: create.Share.ID, Name: "image"}},
				&fsm.DeleteShare{ID: create.Share.ID, Recycle: true, Snapshots: true})
			advanceTime(time.Minute)
		}
		r, clone := f.View().Replica("pinned-1"), createShareCommand("clone", "brief", 1)
		clone.Share.Source, clone.Share.IsFromCachedImage = "pinned", true
		f.mustApply(&fsm.ReportReplica{
			Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have, Snapshots: []fsm.SnapshotHave{{Snapshot: "pinned", Have: cairn.Present}},
		}, clone)
		f.reportReplica("clone", 1, func(*cairn.ReplicaHave) {})
		defer f.startTerm(f.newLeader())()
		advanceTime(time.Minute)
		f.wantProposedCommands("purge unused")
		advanceTime(2 * time.Hour)
		f.wantProposedCommands("purge user")
		f.mustApply(&fsm.DeleteShare{ID: "clone"})
		f.reportReplica("clone", 1, func(h *cairn.ReplicaHave) { h.Presence, h.Size = cairn.Absent, 0 })
		advanceTime(time.Hour)
		f.wantProposedCommands("purge pinned")
	})
}
