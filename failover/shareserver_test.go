package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// TestSharesOfServerFailOverToOneNode checks that the shares of a server choose one node, although
// each alone would choose its freshest standby.
func TestSharesOfServerFailOverToOneNode(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(*fixture)
		want    map[string]int
		server  int
	}{
		"least loss": {
			func(f *fixture) {
				f.setSyncPoint("a", 2, 1, 2, 0)
				f.setSyncPoint("b", 2, 1, 1, time.Minute)
				f.setSyncPoint("b", 3, 1, 2, 0)
			},
			map[string]int{"a": 3, "b": 3, "c": 3}, 3,
		},
		"most shares": {
			func(f *fixture) {
				f.setSyncPoint("a", 2, 1, 2, 0)
				f.reportReplica("b", 2, func(*cairn.ReplicaHave) {})
			},
			map[string]int{"a": 3, "b": 3, "c": 3}, 3,
		},
		"one cannot follow": {
			func(f *fixture) {
				f.reportReplica("a", 3, func(*cairn.ReplicaHave) {})
				f.reportReplica("b", 2, func(*cairn.ReplicaHave) {})
				f.reportReplica("c", 2, func(*cairn.ReplicaHave) {})
			},
			map[string]int{"a": 2, "b": 3, "c": 3}, 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				for _, c := range networktest.Setup(f.View()) {
					f.mustApply(c)
				}
				for share := range test.want {
					f.mustApply(networktest.InNetwork(createShareCommand(share, "auto", 1, 2, 3)))
					for node := 1; node <= 3; node++ {
						f.reportReplica(share, node, func(h *cairn.ReplicaHave) { h.InSync = node > 1 })
						f.setSyncPoint(share, node, 1, 1, time.Second)
					}
				}
				test.prepare(f)
				defer f.startTerm(f.newController())()
				f.markNodeDown(1)
				advanceTime(time.Second)
				for share, node := range test.want {
					f.wantShareActiveOnNode(share, node)
				}
				if server := f.View().ShareServer(f.View().Share("a").Server); !server.RunsOn(nodeID(test.server)) {
					t.Errorf("the server is on %s and held by %s, want node %d", server.Node, server.Holder, test.server)
				}
			})
		})
	}
}

func TestMirroredSharesOfServerFailOverToOneNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		apply := func(commands ...fsm.Command) {
			for _, c := range commands {
				f.mustApply(c)
			}
		}
		apply(networktest.Setup(f.View())...)
		for _, share := range []cairn.ShareID{"a", "b"} {
			networktest.AddMirroredShare(f.View, apply, share, cairn.ProtocolNFS, createShareCommand(string(share), "", 1, 2, 3).Replicas...)
		}
		networktest.SettleMirrors(f.View, apply, "b", "n2")
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		advanceTime(time.Second)
		f.wantShareActiveOnNode("a", 3)
		f.wantShareActiveOnNode("b", 3)
	})
}
