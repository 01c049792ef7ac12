package leader

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestEmptyBin: what was deleted goes when its time is over, and one after the other while a pool runs full.
func TestEmptyBin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var free atomic.Int64
		free.Store(1 << 49)
		f.free = func(cairn.PoolID) int64 { return free.Load() }
		defer f.lead(f.controller())()
		f.must(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1h"}}})
		gone := func(h *cairn.ReplicaHave) { h.Presence, h.Size = cairn.Absent, 0 }
		for _, name := range []string{"c", "b", "a"} { // not in the order of their names
			f.share(name, "brief", 1)
			f.must(&fsm.DeleteShare{ID: cairn.ShareID(name), Recycle: true})
			after(10 * time.Minute)
		}
		f.wantCommands()
		free.Store(1 << 40)
		after(time.Minute)
		f.wantCommands("purge c")
		f.report("c", 1, gone)
		after(time.Minute)
		f.wantCommands("purge b")
		free.Store(1 << 49)
		f.report("b", 1, gone)
		after(47 * time.Minute)
		f.wantCommands()
		after(2 * time.Minute)
		f.wantCommands("purge a")
		f.report("a", 1, gone)
		after(time.Hour)
		f.wantCommands()
	})
}
