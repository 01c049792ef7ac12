package virtual

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
)

// TestFailoverCountsOnlyWritableTime has an idle share with a max_rpo of 45 s. It is active on n1, which
// never serves again, and has a standby on n2. playStory defines the steps.
func TestFailoverCountsOnlyWritableTime(t *testing.T) {
	for _, c := range []struct {
		name      string
		nodes     int
		story     string
		failsOver bool
	}{
		{"the standby of an idle share restarts", 3, "wait -n2 -n1 +n2", true},
		{"the quorum is lost", 3, "-n3 . -n1 wait +n3", true},
		{"all nodes lose power", 3, "wait -n1 -n2 -n3 wait +n2 +n3", true},
		{"all nodes lose power twice", 5, "-n1 -n2 -n3 -n4 -n5 wait +n3 +n4 +n5 . -n3 -n4 -n5 wait +n2 +n3 +n4", true},
		{"the leader changes before the standby returns", 5, ">n3 . -n2 . -n1 wait >n4 +n2", true},
		{"the node returns without its pool", 5, "-n1 -n2 wait !n1 +n2", true},
		{"a voter is restored from an image", 3, "=n3 -n2 wait -n1 -n3 <n3 !n1 +n2 +n3", false},
		{"the share was served without the standby", 3, "-n2 wait -n1 -n3 . +n2 +n3", false},
		{"the share needed no quorum then", 3, "manual . -n2 -n3 wait +n3 . auto -n1 +n2", false},
		{"the voters were absent in turn", 5, "-n2 -n3 wait +n3 . -n4 wait -n1 +n2 +n4", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newScratchDir(t)
			synctest.Test(t, func(t *testing.T) {
				w := &lastingCase{}
				w.users = &users{world: newSimulatedCluster(t, 1, dir)}
				w.ctx = t.Context()
				defer w.shutDown()
				if !w.createStrictShare(dir, c.nodes) {
					return
				}
				w.playStory(". " + c.story + " . .")
				leader := w.findLeader()
				if leader == nil {
					w.failWithTrace("the cluster has no leader")
					return
				}
				_, isServed := w.findServingProcess("docs")
				reason := leader.core.Leader.Reason("docs")
				if isServed != c.failsOver || !isServed && !strings.Contains(reason, "but type ha allows") {
					t.Errorf("served: %t, want %t; the leader reports %q", isServed, c.failsOver, reason)
				}
			})
		})
	}
}

func (w *world) createStrictShare(dir string, nodes int) bool {
	w.diskFaultPercent, w.hasAddresses, w.isFrugal, w.machines = 0, true, true, nil
	for i := range nodes {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
	}
	if !w.bootstrapCluster() {
		return false
	}
	w.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "ha", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true,
		MaxRPO: int64(scale * 45 * time.Second), Specs: map[string]string{replica.IntervalSpec: (scale * 10 * time.Second).String()},
	}})
	w.createWithAddress("docs", false, 0, w.machines[:2])
	return w.waitFor("the standby is in sync", scale*time.Minute, func() bool { return isInSync(w.machines[0].process.member.View(), "docs") })
}

func (c *lastingCase) playStory(story string) {
	for step := range strings.FieldsSeq(story) {
		switch step[0] {
		case '-':
			c.killProcess(c.machineNamed(step[1:]), true)
		case '+':
			c.startMachine(c.machineNamed(step[1:]))
		case '!': // starts a node without its pool
			m := c.machineNamed(step[1:])
			m.isPoolMissing = true
			c.startMachine(m)
		case '=': // saves an image of the data directory
			m := c.machineNamed(step[1:])
			synctest.Wait()
			m.must(os.CopyFS(m.dir+".image", os.DirFS(m.dir)))
		case '<': // restores that image
			m := c.machineNamed(step[1:])
			m.must(os.RemoveAll(m.dir))
			m.must(os.Rename(m.dir+".image", m.dir))
		case '>':
			to := c.machineNamed(step[1:])
			to.must(c.findLeader().member.TransferLeadership(c.ctx, to.process.self))
		case 'm':
			c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "manual", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Snapshots: true}})
			c.mustApply(&fsm.SetServiceAddress{Share: "docs"})
			c.mustApply(&fsm.RetypeShare{Share: "docs", Type: "manual"})
		case 'a':
			c.mustApply(&fsm.RetypeShare{Share: "docs", Type: "ha"})
		case '.':
			c.sleep(scale * 10 * time.Second)
		default:
			c.sleep(scale * 90 * time.Second)
		}
	}
}
