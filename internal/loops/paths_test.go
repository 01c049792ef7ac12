package loops

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// attachMultipathHost creates the volume db on n1, which n2 serves too, with the attachment h.
func (f *fixture) attachMultipathHost() {
	hash := make([]byte, 32)
	f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "t", Node: "n2", Name: "n2", SecretHash: hash, ExpiresAt: 1 << 62}},
		&fsm.ConsumeJoinToken{ID: "t", SecretHash: hash, KeyHash: hash})
	for _, id := range []cairn.NodeID{"n1", "n2"} {
		pool := *f.View().Pool("n1/data")
		pool.ID, pool.Node, pool.Protocols = cairn.MakePoolID(id, "data"), id, []cairn.Protocol{cairn.ProtocolNVMe, cairn.ProtocolWebDAV}
		f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", Portal: string(id), CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{pool}})
	}
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "t", Format: cairn.FormatBlock}}, &fsm.CreateShare{
		Share:    cairn.Share{ID: "db", Project: "web", Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNVMe, Type: "t", Size: 1 << 20},
		Replicas: []fsm.Placement{{ID: "r2", Pool: "n1/data"}},
	})
	r := f.View().Replica("r2")
	f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size}},
		&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "h", Share: "db", Kind: cairn.AccessHost, Who: "h", Level: cairn.AccessRW, Initiator: "nqn.h", Secret: cairn.HashSecret(hash, "")}})
}

func TestPathCheck(t *testing.T) {
	const lacksPath = "volume/db unavailable: host h has no path to node n1, which serves the volume"
	type phase struct {
		connected string // the nodes to which the host is connected; with "?", n2 does not respond
		want      []string
	}
	for name, phases := range map[string][]phase{
		"all paths":             {{connected: "n1 n2"}},
		"host is off":           {{}},
		"path comes late":       {{"n2", []string{lacksPath}}, {connected: "n1 n2"}},
		"host is switched off":  {{"n2", []string{lacksPath}}, {}},
		"its only node fails":   {{"n2", []string{lacksPath}}, {"?", []string{lacksPath}}, {connected: "n1 ?"}},
		"off, and a node fails": {{connected: "?"}},
	} {
		t.Run(name, func(t *testing.T) {
			runWithFixture(t, func(f *fixture) {
				f.attachMultipathHost()
				f.offline.Store(true) // A node has no lease at its start, which must not delay the report.
				f.expectConditionsAfter(reportInterval)
				f.offline.Store(false)
				for _, p := range phases {
					words := strings.Fields(p.connected)
					PathCheck{Node: "n1", Tracker: f.tracker, View: f.View, ListPaths: func(_ context.Context, node cairn.NodeID) (map[cairn.RuleID]bool, error) {
						if node == "n2" && slices.Contains(words, "?") {
							return nil, cairn.ErrUnavailable
						}
						return map[cairn.RuleID]bool{"h": slices.Contains(words, string(node))}, nil
					}}.check(f.Context())
					f.expectConditionsAfter(pathGrace+reportInterval, p.want...)
				}
				if events := f.loopEvents(); len(events) > 0 {
					f.Errorf("events: %v", events)
				}
			})
		})
	}
}
