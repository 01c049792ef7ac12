package virtual

import (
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
