package leader

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestMirrorThatKeepsCrashingIsReplaced(t *testing.T) {
	register := func(f *fixture, node int) { f.mustApply(&fsm.RegisterNode{Node: *f.View().Node(nodeID(node))}) }
	restart := func(f *fixture) {
		f.setMirrors("a")
		advanceTime(2 * time.Second)
		register(f, 2)
	}
	crash := func(f *fixture) {
		f.markNodeDown(2)
		restart(f)
	}
	for name, c := range map[string]struct {
		fault func(*fixture)
		pause time.Duration
		want  string // the pool of the new mirror
	}{
		"its node is declared down":   {crash, 6 * time.Minute, "n3/p"},
		"its server is back too soon": {restart, 6 * time.Minute, "n3/p"},
		"the next node crashes too":   {func(f *fixture) { f.markNodeDown(3); crash(f); register(f, 3) }, 6 * time.Minute, "n4/p"},
		"all other nodes crash too": {func(f *fixture) {
			f.markNodeDown(3)
			f.markNodeDown(4)
			crash(f)
			register(f, 3)
			register(f, 4)
		}, 6 * time.Minute, ""},
		"the crashes are rare":    {crash, 31 * time.Minute, ""},
		"the crashes end quickly": {crash, time.Minute, ""},
		"only its pools change":   {func(f *fixture) { register(f, 2) }, 6 * time.Minute, ""},
		"it stops cleanly": {func(f *fixture) {
			f.mustApply(&fsm.ReportStopping{Node: "n2", RegisteredAt: f.View().Node("n2").RegisteredAt})
			crash(f)
		}, 6 * time.Minute, ""},
	} {
		t.Run(name, func(t *testing.T) {
			zonedTest(t, "mmmm", func(f *fixture, _ *Leader) {
				f.mustApply(createPairCommand("a", cairn.MirroredType))
				f.syncPair("a")
				for range 3 {
					advanceTime(c.pause)
					f.wantProposedCommands()
					c.fault(f)
					advanceTime(2 * time.Second)
					f.syncPair("a")
				}
				advanceTime(rebuildAfter)
				if c.want == "" {
					f.wantProposedCommands()
				} else {
					f.wantProposedCommands("move a-2 to " + c.want)
				}
			})
		})
	}
}

func TestWaitingHostsGetMirrorUnlessTheirsReturns(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, l *Leader) {
		f.mustApply(createPairCommand("a", cairn.MirroredType))
		f.syncPair("a")
		advanceTime(5 * time.Minute)
		f.loseMirrors("a")
		advanceTime(20 * time.Second)
		f.wantProposedCommands()
		f.wantWaitReason(l, "a", "a new mirror is built unless")
		advanceTime(12 * time.Second)
		f.wantProposedCommands("move a-2 to n3/p")
		f.mustApply(&fsm.RegisterNode{Node: *f.View().Node("n2")})
		f.syncPair("a")
		advanceTime(rebuildAfter)
		f.wantProposedCommands("cancel a")
	})
}

func TestRetirementMovesTwoReplicasAtATime(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		for _, name := range []string{"a", "b", "c"} {
			f.addShare(name, "manual", 1, 2)
		}
		l := start()
		f.mustApply(&fsm.Retire{Node: "n2"})
		advanceTime(interval)
		f.wantProposedCommands("move a-2 to n3/p", "move b-2 to n3/p")
		f.wantWaitReason(l, "c", "is being retired, and it is waiting for a free slot")
		f.finishMove("a")
		advanceTime(interval)
		f.wantProposedCommands("move c-2 to n3/p")
	})
}
