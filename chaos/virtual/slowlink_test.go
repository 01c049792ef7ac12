package virtual

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// forEachSlowLink runs a subtest for each round trip, given in milliseconds. It calls prepare on a
// healthy cluster, makes n3 the leader, slows the link of n1, and calls check.
func forEachSlowLink(t *testing.T, roundTrips []time.Duration, prepare, check func(*lastingCase)) {
	t.Helper()
	for _, roundTrip := range roundTrips {
		roundTrip *= time.Millisecond
		t.Run(roundTrip.String(), func(t *testing.T) {
			dir := newScratchDir(t)
			synctest.Test(t, func(t *testing.T) {
				w := &lastingCase{}
				w.users = &users{world: newSimulatedCluster(t, 1, dir)}
				w.ctx = t.Context()
				defer w.shutDown()
				if !w.createStrictShare(dir, 3) {
					return
				}
				prepare(w)
				w.playStory(">n3 .")
				w.network.changeConnectivity(func() { w.network.extraDelay["n1"] = scale * roundTrip })
				check(w)
			})
		})
	}
}

// A node that counts as up must also have its lease, or its shares are neither served nor failed over.
// These round trips exceed Raft's heartbeat timeout.
func TestSlowLinkLeavesShareServed(t *testing.T) {
	// A slow link also delays the standby, which max_rpo would then keep from taking over.
	removeMaxRPO := func(w *lastingCase) {
		unlimited := *w.findLeader().member.View().Type("ha")
		unlimited.Name, unlimited.StoredID, unlimited.MaxRPO = "unlimited", "", 0
		w.mustApply(&fsm.CreateType{Type: unlimited})
		w.mustApply(&fsm.RetypeShare{Share: "docs", Type: unlimited.Name})
	}
	forEachSlowLink(t, []time.Duration{600, 900, 1200, 1500, 1700, 2200, 2400}, removeMaxRPO, func(w *lastingCase) {
		w.playStory("wait")
		served := 0
		for range 100 {
			if _, ok := w.findServingProcess("docs"); ok {
				served++
			}
			w.sleep(scale * 170 * time.Millisecond)
		}
		if served < 95 {
			w.failWithTrace("the share is served for %d %% of the time", served)
		}
	})
}

// A primary starts with a proposal and a read, which take several round trips.
func TestPrimaryStartsOverSlowLink(t *testing.T) {
	createType := func(w *lastingCase) {
		volumeType := cairn.NewMirroredType()
		volumeType.Name = "sync"
		w.mustApply(&fsm.CreateType{Type: volumeType})
	}
	forEachSlowLink(t, []time.Duration{600, 1000, 1400}, createType, func(w *lastingCase) {
		w.createWithAddress(volumeID, true, 1, w.machines)
		w.waitFor("the volume is served", scale*2*time.Minute, func() bool {
			_, isServed := w.findServingProcess(volumeID)
			return isServed && w.machines[2].process.member.View().Share(volumeID).Status == cairn.StatusAvailable
		})
	})
}
