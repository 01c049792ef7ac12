package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestShareWaitsForBlamedNodeIfStandbyIsFarBehind(t *testing.T) {
	for name, test := range map[string]struct {
		lag               time.Duration
		isBlamed, returns bool
		first, finally    int // the active node
	}{
		"the node returns":       {lag: time.Hour, isBlamed: true, returns: true, first: 1, finally: 1},
		"the node stays down":    {lag: time.Hour, isBlamed: true, first: 1, finally: 2},
		"the standby is current": {lag: 20 * time.Second, isBlamed: true, first: 2, finally: 2},
		"the node has died":      {lag: time.Hour, first: 2, finally: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 4)
				f.upgradeNodes()
				f.addShare("a", "auto", 1, 2)
				f.setSyncPoint("a", 2, 1, 1, test.lag)
				f.mustApply(&fsm.SetNetworkFault{Node: nodeID(1), Peers: []cairn.NodeID{nodeID(2), nodeID(3)}, IsBlamed: test.isBlamed})
				defer f.startTerm(f.newController())()
				f.markNodeDown(1)
				advanceTime(10 * time.Second)
				f.wantShareActiveOnNode("a", test.first)
				if test.returns {
					f.markNodeUp(1)
				}
				advanceTime(10 * time.Second)
				f.wantShareActiveOnNode("a", test.finally)
			})
		})
	}
}
