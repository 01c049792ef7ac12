package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestWrongClocksAreReported(t *testing.T) {
	dir := newScratchDir(t)
	synctest.Test(t, func(t *testing.T) {
		w := newSimulatedCluster(t, 1, dir)
		w.diskFaultPercent, w.machines = 0, []*machine{w.newMachine(1, dir), w.newMachine(2, dir), w.newMachine(3, dir)}
		defer w.shutDown()
		if !w.bootstrapCluster() {
			return
		}
		leader := w.findLeader()
		awaitAlarm := func(text string, timeout time.Duration) {
			w.waitFor("the alarm is: "+text, timeout, func() bool {
				if f := leader.member.View().LoopFailure(leader.self, cairn.LoopID{Loop: cairn.LoopClock}); f != nil {
					return strings.Contains(f.Message, text)
				}
				return text == "none"
			})
		}
		const month = int64(30 * 24 * time.Hour)
		w.machines[2].skew.Store(month)
		awaitAlarm("differ by 720h", scale*3*time.Minute)
		w.machines[2].skew.Store(0)
		awaitAlarm("none", scale*time.Minute)
		for _, m := range w.machines {
			m.skew.Store(month)
		}
		awaitAlarm("has jumped", scale*3*time.Minute)
		jump := leader.member.View().Clock()
		awaitAlarm("none", 2*time.Hour)
		if now := leader.member.View().Clock(); now.At == jump.At || now.JumpedAt != jump.JumpedAt {
			t.Errorf("the record of an idle cluster went from %+v to %+v", jump, now)
		}
		w.reportViolations()
	})
}

// TestWrongClockStopsNoServer makes all followers register while a clock is wrong, as they do after
// a reload or a pool's fault.
func TestWrongClockStopsNoServer(t *testing.T) {
	const day = 24 * time.Hour
	for _, test := range []struct {
		name             string
		skew             time.Duration
		isLeader, isBoot bool
		// isCutOff is set if the node signs a certificate for itself that the others reject.
		isCutOff bool
	}{
		{name: "running follower", skew: scale * 90 * time.Second},
		{name: "leader", skew: scale * 90 * time.Second, isLeader: true},
		{name: "boot", skew: 30 * day, isBoot: true},
		{name: "boot beyond the certificates", skew: 400 * day, isBoot: true, isCutOff: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := newScratchDir(t)
			synctest.Test(t, func(t *testing.T) {
				w := newSimulatedCluster(t, 1, dir)
				w.diskFaultPercent, w.machines = 0, []*machine{w.newMachine(1, dir), w.newMachine(2, dir), w.newMachine(3, dir)}
				defer w.shutDown()
				if !w.bootstrapCluster() {
					return
				}
				leader := w.findLeader()
				wrong := w.machines[slices.IndexFunc(w.machines, func(m *machine) bool { return (m.process == leader) == test.isLeader })]
				if test.isBoot {
					wrong.process.crash(true)
				}
				wrong.skew.Store(int64(test.skew))
				if test.isBoot {
					wrong.process = wrong.startProcess()
				}
				awaitAllServe := func(hasAlarm bool) {
					for _, m := range w.machines {
						m.process.core.Republish()
					}
					time.Sleep(scale * 30 * time.Second)
					w.waitFor(fmt.Sprint("all nodes serve, and the alarm is ", hasAlarm), scale*3*time.Minute, func() bool {
						alarm := leader.member.View().LoopFailure(leader.self, cairn.LoopID{Loop: cairn.LoopClock})
						return (alarm != nil) == hasAlarm && !slices.ContainsFunc(w.machines, func(m *machine) bool {
							return m.process.failed.Load() || !m.process.member.Announced() || !m.process.member.LeaseValid()
						})
					})
				}
				if test.isCutOff {
					time.Sleep(scale * time.Minute)
				} else {
					awaitAllServe(true)
				}
				wrong.skew.Store(0)
				awaitAllServe(false)
				w.reportViolations()
			})
		})
	}
}
