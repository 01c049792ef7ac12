package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// zonedTest is repairTest with a running leader, and one node for each letter of zones.
func zonedTest(t *testing.T, zones string, test func(*fixture, *Leader)) {
	repairTest(t, len(zones), func(f *fixture, start func() *Leader) {
		for i, zone := range zones {
			row := *f.View().Node(nodeID(i + 1))
			row.Zone = string(zone)
			f.mustApply(&fsm.RegisterNode{Node: row})
			f.changePool(i+1, func(p *cairn.Pool) { p.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV} })
		}
		test(f, start())
	})
}

// createPairCommand creates a share or synchronous volume on n1 and n2.
func createPairCommand(name, kind string, zones ...string) *fsm.CreateShare {
	c := createShareCommand(name, kind, 1, 2)
	if c.Share.Zones = zones; kind == cairn.MirroredType {
		c.Share.Format, c.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
	}
	return c
}

// syncPair brings the replicas of createPairCommand in sync.
func (f *fixture) syncPair(name string) {
	f.Helper()
	set := f.View().MirrorSet(cairn.ShareID(name))
	f.reportReplica(name, 1, func(*cairn.ReplicaHave) {})
	f.reportReplica(name, 2, func(h *cairn.ReplicaHave) { h.InSync = set == nil })
	if set != nil {
		f.setMirrors(name, replicaID(name, 2))
		f.reportReplica(name, 1, func(*cairn.ReplicaHave) {})
	}
}

func (f *fixture) setMirrors(name string, ids ...cairn.ReplicaID) {
	f.Helper()
	f.mustApply(&fsm.ChangeMirrors{Node: "n1", Replica: replicaID(name, 1), Version: f.View().MirrorSet(cairn.ShareID(name)).Version, Mirrors: ids})
}

// loseMirrors stops n2, so that the hosts of the volumes wait.
func (f *fixture) loseMirrors(names ...string) {
	f.Helper()
	f.markNodeDown(2)
	for _, name := range names {
		f.setMirrors(name)
	}
}

func reportInSync(h *cairn.ReplicaHave) { h.InSync = true }

// addPairWithStandby creates the pair "a" with an asynchronous standby on n3.
func (f *fixture) addPairWithStandby(kind string, isPinned bool, zones ...string) {
	f.Helper()
	f.mustApply(createPairCommand("a", kind, zones...))
	f.syncPair("a")
	f.mustApply(&fsm.AddReplica{Share: "a", Replica: fsm.Placement{ID: "a-3", Pool: "n3/p"}, IsAsync: true, IsPinned: isPinned})
	f.reportReplica("a", 3, reportInSync)
}

func TestOffSiteStandbyStaysOffSite(t *testing.T) {
	for name, c := range map[string]struct {
		nodes, kind string
		zones       []string
		isPinned    bool
		want        string // "" if the repair waits
	}{
		"volume waits":                {"mmfm", cairn.MirroredType, []string{"m"}, false, ""},
		"volume without a zone waits": {"mmfm", cairn.MirroredType, nil, false, ""},
		"its zone has room":           {"mmfmf", cairn.MirroredType, []string{"m"}, false, "n5/p"},
		"its zone comes first":        {"mmfxf", cairn.MirroredType, nil, false, "n5/p"},
		"third zone":                  {"mmfmx", cairn.MirroredType, nil, false, "n5/p"},
		"third zone is not allowed":   {"mmfmx", cairn.MirroredType, []string{"m"}, false, ""},
		"standby was on site":         {"mmmm", cairn.MirroredType, nil, true, "n4/p"},
		"share with a zone waits":     {"mmfm", healing, []string{"m"}, false, ""},
		"user chose the zone":         {"mmfm", healing, nil, true, ""},
		"chosen zone has room":        {"mmfmf", healing, nil, true, "n5/p"},
		"cluster chose the zone":      {"mmfm", healing, nil, false, "n4/p"},
	} {
		for repair, fault := range map[string]fsm.Command{
			"move a-3": &fsm.SetNodeState{Node: "n3", State: cairn.NodeDown}, "add a": &fsm.RemoveNode{Node: "n3", Force: true},
		} {
			t.Run(name+"/"+repair, func(t *testing.T) {
				zonedTest(t, c.nodes, func(f *fixture, l *Leader) {
					f.addPairWithStandby(c.kind, c.isPinned, c.zones...)
					wasOffSite := f.View().IsOffSite(f.View().Replica("a-3"))
					f.mustApply(fault)
					advanceTime(rebuildAfter)
					if c.want == "" {
						f.wantProposedCommands()
						f.wantWaitReason(l, "a", "must stay off-site")
						return
					}
					f.wantProposedCommands(repair + " to " + c.want)
					for r := range f.View().ReplicasIn(cairn.PoolID(c.want)) {
						if missing := f.View().Share("a").MissingOffSiteZones; f.View().IsOffSite(r) != wasOffSite || len(missing) > 0 {
							f.Errorf("the new replica is %+v, and zones %q lack one", r, missing)
						}
					}
				})
			})
		}
	}
}

func TestOffSiteStandbyDoesNotDelayMissingReplica(t *testing.T) {
	zonedTest(t, "mmfm", func(f *fixture, _ *Leader) {
		f.addPairWithStandby(healing, true)
		f.markNodeDown(3)
		advanceTime(rebuildAfter)
		f.mustApply(&fsm.RemoveNode{Node: "n2", Force: true})
		advanceTime(interval)
		f.wantProposedCommands("add a to n4/p")
	})
}

func TestMirrorAvoidsZoneOfAsyncStandby(t *testing.T) {
	zonedTest(t, "mmffm", func(f *fixture, _ *Leader) {
		f.addPairWithStandby(cairn.MirroredType, true, "m")
		f.loseMirrors("a")
		advanceTime(rebuildAfter)
		f.wantProposedCommands("move a-2 to n5/p")
	})
}

func TestVolumesWhoseHostsWaitGetExtraSlots(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, l *Leader) {
		for _, name := range []string{"a", "b", "c"} {
			slow := "slow-" + name
			f.addShare(slow, healing, 1)
			f.mustApply(&fsm.MoveShare{Share: cairn.ShareID(slow), Task: cairn.TaskID(slow), From: replicaID(slow, 1), To: fsm.Placement{ID: replicaID(slow, 3), Pool: "n3/p"}},
				createPairCommand(name, cairn.MirroredType))
			f.syncPair(name)
		}
		f.loseMirrors("a", "b", "c")
		advanceTime(rebuildAfter + time.Minute)
		f.wantProposedCommands("move a-2 to n3/p", "move b-2 to n3/p")
		f.wantWaitReason(l, "c", "waiting for a free slot")
	})
}

func TestRepairsKeepSharesApart(t *testing.T) {
	zonedTest(t, "mmmmm", func(f *fixture, l *Leader) {
		f.addShare("a", healing, 1, 2)
		create := createShareCommand("b", healing, 3, 4)
		create.Share.ApartFrom = []cairn.ShareID{"a"}
		f.mustApply(create, &fsm.FreezePool{Pool: "n5/p", Frozen: true})
		f.reportReplica("b", 3, func(*cairn.ReplicaHave) {})
		f.markNodeDown(2)
		f.markNodeDown(4)
		advanceTime(rebuildAfter)
		f.wantWaitReason(l, "a", "n3/p: anti-affinity")
		f.mustApply(&fsm.FreezePool{Pool: "n5/p"}) // Both could take it in the same round.
		advanceTime(time.Minute)
		f.wantProposedCommands("move a-2 to n5/p")
	})
}

func TestNodeInMaintenanceIsTargetOnlyIfHostsWait(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, l *Leader) {
		f.addShare("a", healing, 1, 2)
		f.mustApply(createPairCommand("b", cairn.MirroredType), &fsm.SetMaintenance{Node: "n3", Duration: int64(time.Hour)})
		f.syncPair("b")
		f.loseMirrors("b")
		advanceTime(rebuildAfter)
		f.wantProposedCommands("move b-2 to n3/p")
		f.wantWaitReason(l, "a", "n3/p: maintenance")
	})
}

func TestMirrorThatImportNeedsIsRebuilt(t *testing.T) {
	zonedTest(t, "mmmm", func(f *fixture, _ *Leader) {
		f.mustApply(&fsm.StartImport{
			Create: fsm.CreateFencedShare{Create: *createPairCommand("a", cairn.MirroredType)},
			Lease:  fsm.Lease{Task: "import", Rule: "rule", Secret: cairn.HashSecret([]byte{1}, "s"), Duration: int64(time.Hour)},
		})
		f.syncPair("a")
		f.loseMirrors("a")
		advanceTime(rebuildAfter)
		f.wantProposedCommands("move a-2 to n3/p")
		f.markNodeDown(3)
		advanceTime(rebuildAfter)
		f.wantProposedCommands("cancel a", "move a-2 to n4/p")
		if !f.View().Move("a").Running() || f.View().RunningImport("a") == nil {
			f.Error("the rebuild and the import do not both run")
		}
	})
}

// wantSurplusRemoved removes the surplus standbys of "a", and checks which those were.
func (f *fixture) wantSurplusRemoved(want ...cairn.ReplicaID) {
	f.Helper()
	var got []cairn.ReplicaID
	for v := f.View(); v.SurplusStandby(v.Share("a")) != nil; v = f.View() {
		s := v.Share("a")
		c := &fsm.AdvanceMove{Node: v.Replica(s.Active).Node, Share: s.ID, Move: v.Move(s.ID).ID}
		if n := len(v.Survivors(c)); n != v.CountReplicas(s)-1 {
			f.Errorf("%d replicas confirm their data, want all that remain", n)
		}
		got = append(got, v.SurplusStandby(s).ID)
		f.mustApply(c)
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		f.Errorf("removed %q, want %q", got, want)
	}
}

func TestHeldMoveDoesNotDelayRebuild(t *testing.T) {
	zonedTest(t, "mmmmm", func(f *fixture, _ *Leader) {
		f.addShare("a", healing, 1, 2)
		f.mustApply(&fsm.MoveShare{Share: "a", Task: "held", From: "a-1", To: fsm.Placement{ID: "a-3", Pool: "n3/p"}, Held: true})
		f.reportReplica("a", 3, reportInSync)
		f.markNodeDown(2)
		advanceTime(2 * rebuildAfter)
		f.wantProposedCommands("add a to n4/p")
		f.mustApply(&fsm.StopTask{Share: "a", Task: "held"})
		f.wantSurplusRemoved()
		for r := range f.View().ReplicasOn("n4") {
			f.reportReplicaRow(r, reportInSync)
		}
		f.wantSurplusRemoved("a-2")
	})
}

func TestTwoFailoversLeaveNoSurplus(t *testing.T) {
	zonedTest(t, "mmmmmm", func(f *fixture, _ *Leader) {
		f.addShare("a", cairn.ReplicatedType, 1, 2)
		for node := 1; node <= 2; node++ {
			f.markNodeDown(node)
			advanceTime(time.Minute)
			for range 2 {
				f.reportReplicaRow(f.View().Replica(f.View().Share("a").Active), func(*cairn.ReplicaHave) {})
			}
			advanceTime(rebuildAfter)
			f.finishMove("a")
		}
		for node := 1; node <= 2; node++ {
			f.mustApply(&fsm.SetNodeState{Node: nodeID(node), State: cairn.NodeUp})
			f.wantSurplusRemoved()
			f.reportReplica("a", node, func(h *cairn.ReplicaHave) { h.Kept = f.View().Replica(replicaID("a", node)).Want.Keep.Snapshot })
			f.reportReplica("a", node, reportInSync)
		}
		f.wantSurplusRemoved("a-1", "a-2")
	})
}
