package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// whyFixture is a two-node test cluster for the Why RPC. Share "backups" was requested on n1, 40
// seconds before the fixture's current time.
type whyFixture struct {
	*testCluster
	now          time.Time
	replica      cairn.ReplicaID
	actors       map[cairn.ReplicaID]actorReport
	sync         map[cairn.ReplicaID]*SyncState
	failoverWait string
}

const (
	fixtureShare    = cairn.ShareID("01990000-0000-7000-8000-0000000000a1")
	fixtureReplica  = cairn.ReplicaID("01990000-0000-7000-8000-0000000000b1")
	fixtureSnapshot = cairn.SnapshotID("01990000-0000-7000-8000-0000000000c1")
	fixtureTask     = cairn.TaskID("01990000-0000-7000-8000-0000000000d1")
)

func newWhyFixture(t *testing.T) *whyFixture {
	c := newTestCluster(t, 2)
	s := &whyFixture{testCluster: c, now: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), replica: fixtureReplica, actors: map[cairn.ReplicaID]actorReport{}}
	c.at = s.now.Add(-40 * time.Second)
	c.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: fixtureShare, Project: "default", Name: "backups", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "default", Size: gib},
		Replicas: []fsm.Placement{{ID: fixtureReplica, Pool: s.poolID("n1")}},
	})
	return s
}

func (s *whyFixture) poolID(node string) cairn.PoolID {
	return cairn.MakePoolID(s.nodeByName(node).id, "data")
}

// reportReplicaFault simulates node n1 reporting the given fault for the fixture's replica.
func (s *whyFixture) reportReplicaFault(fault cairn.Fault) {
	r := s.machine.View().Replica(fixtureReplica)
	have := cairn.ReplicaHave{Presence: cairn.Present, Size: s.machine.View().Share(fixtureShare).Size, Fault: fault}
	if r.Have.Presence == cairn.Absent && !fault.Healthy() {
		have.Presence = cairn.Absent
	}
	s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
}

// backdateCommands makes subsequent commands appear to have happened the given duration before now.
func (s *whyFixture) backdateCommands(ago time.Duration) { s.at = s.now.Add(-ago) }

func (s *whyFixture) setActorStatus(status ActorStatus) {
	s.actors[fixtureReplica] = actorReport{status: status}
}

// addPendingSnapshotAndAccessRule makes the share available, then requests a snapshot and an access
// rule that stay pending.
func (s *whyFixture) addPendingSnapshotAndAccessRule() {
	s.reportReplicaFault(cairn.Fault{})
	s.backdateCommands(7 * time.Second)
	s.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: fixtureSnapshot, Share: fixtureShare, Name: "s1"}})
	s.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "r1", Share: fixtureShare, Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
}

// createShareWithActiveDown creates share "docs" with its active replica on n1, which went down a
// minute ago, and a standby on n2 in the given state.
func (s *whyFixture) createShareWithActiveDown(kind cairn.ShareType, state SyncState) string {
	const docs, active, standby = cairn.ShareID("01990000-0000-7000-8000-0000000000a2"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b2"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b3")
	kind.Name, kind.Format, kind.Replication = "copied", cairn.FormatFiles, cairn.ReplicationDR
	s.mustApply(&fsm.CreateType{Type: kind})
	s.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: docs, Project: "default", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copied", Size: gib},
		Replicas: []fsm.Placement{{ID: active, Pool: s.poolID("n1")}, {ID: standby, Pool: s.poolID("n2")}},
	})
	for _, id := range []cairn.ReplicaID{active, standby} {
		r := s.machine.View().Replica(id)
		have := cairn.ReplicaHave{Presence: cairn.Present, Size: gib, InSync: id == standby && state.Error == ""}
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	s.backdateCommands(time.Minute)
	s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown})
	s.sync = map[cairn.ReplicaID]*SyncState{standby: &state}
	return "share/docs"
}

// createReplicatedShare creates share "docs" with its active replica on n1 and a standby on n2 in
// the given state.
func (s *whyFixture) createReplicatedShare(state SyncState) string {
	resource := s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverManual}, state)
	s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeUp})
	for r := range s.machine.View().ReplicasOn(s.nodeByName("n1").id) {
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have})
	}
	return resource
}

// createStandbyWithFailedExport creates share "docs" with its active replica on n1 and an in-sync
// standby that n2 fails to export.
func (s *whyFixture) createStandbyWithFailedExport() cairn.ReplicaID {
	const docs, active, standby = cairn.ShareID("01990000-0000-7000-8000-0000000000a4"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b4"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b5")
	s.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "readable", Format: cairn.FormatFiles, Replication: cairn.ReplicationReadable, Failover: cairn.FailoverManual}})
	s.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: docs, Project: "default", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "readable", Size: gib},
		Replicas: []fsm.Placement{{ID: active, Pool: s.poolID("n1")}, {ID: standby, Pool: s.poolID("n2")}},
	})
	s.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "r4", Share: docs, Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
	// Report the active replica twice, because it receives the access rule only after the standby
	// is in sync.
	for _, id := range []cairn.ReplicaID{active, standby, active} {
		r := s.machine.View().Replica(id)
		have := cairn.ReplicaHave{Presence: cairn.Present, Size: gib, InSync: id == standby}
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	s.actors[standby] = actorReport{status: ActorStatus{
		Attempts: 3, Next: s.now.Add(8 * time.Second),
		LastError: "replica: export snapshot sync-00000001-00000007-000000000001: clients cannot read this standby now: root: too many open files",
	}}
	return standby
}

// setFenceCapability re-registers a node's pool for NFS, with or without support for packet filter
// fencing.
func (s *whyFixture) setFenceCapability(node string, can bool) {
	row := *s.machine.View().Pool(s.poolID(node))
	row.Protocols = []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolWebDAV}
	row.Notes = []string{"shares over NFS cannot fail over by themselves: nft is not installed"}
	row.Capabilities = slices.DeleteFunc(slices.Clone(row.Capabilities), func(c cairn.Capability) bool { return c == cairn.CapFence || c == cairn.CapLiveSnapshot })
	row.Capabilities = append(row.Capabilities, cairn.CapLiveSnapshot)
	if can {
		row.Notes, row.Capabilities = nil, append(row.Capabilities, cairn.CapFence)
	}
	slices.Sort(row.Capabilities)
	s.mustApply(&fsm.RegisterPools{Node: row.Node, Pools: []cairn.Pool{row}})
}

// createFencedNFSShare creates NFS share "docs" with automatic failover and a replica on each given
// node. The first is active.
func (s *whyFixture) createFencedNFSShare(address string, served bool, nodes ...string) string {
	const docs = cairn.ShareID("01990000-0000-7000-8000-0000000000a3")
	s.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "safe", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto}})
	create := fsm.CreateShare{Share: cairn.Share{ID: docs, Project: "default", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: "safe", Size: gib}}
	for i, node := range nodes {
		s.setFenceCapability(node, true)
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprintf("01990000-0000-7000-8000-0000000000e%d", i)), Pool: s.poolID(node)})
	}
	s.mustApply(&fsm.CreateFencedShare{Create: create, Address: address})
	for i, placed := range create.Replicas {
		r := s.machine.View().Replica(placed.ID)
		have := cairn.ReplicaHave{Presence: cairn.Present, Size: gib, InSync: i > 0}
		if i == 0 && served {
			have.Locations = []cairn.ExportLocation{{URL: "10.0.0.9:/srv/cairn/docs", Preferred: true}}
		}
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	return "share/docs"
}

// createFailedOverVolume creates volume "db", attaches it to host web1, and fails it over to n2,
// which detaches the host.
func (s *whyFixture) createFailedOverVolume() string {
	const volume, old, next = cairn.ShareID("01990000-0000-7000-8000-0000000000a6"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b7"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b8")
	create := fsm.CreateShare{Share: cairn.Share{ID: volume, Project: "default", Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "disks", Size: gib}}
	for i, id := range []cairn.ReplicaID{old, next} {
		row := *s.machine.View().Pool(s.poolID([]string{"n1", "n2"}[i]))
		row.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
		s.mustApply(&fsm.RegisterPools{Node: row.Node, Pools: []cairn.Pool{row}})
		create.Replicas = append(create.Replicas, fsm.Placement{ID: id, Pool: row.ID})
	}
	s.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "disks", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto}})
	s.mustApply(&create)
	report := func(id cairn.ReplicaID) {
		r := s.machine.View().Replica(id)
		have := cairn.ReplicaHave{Presence: cairn.Present, Size: gib, InSync: r.Role == cairn.RoleStandby, Locations: []cairn.ExportLocation{{URL: "nbds://n/" + string(volume)}}}
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	report(old)
	report(next)
	secret := cairn.Secret{Salt: []byte("salt"), Hash: []byte("hash")}
	s.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "r-7", Share: volume, Kind: cairn.AccessHost, Who: "web1", Level: cairn.AccessRW, Secret: secret}})
	s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown})
	s.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: volume, Replica: next, Epoch: 1, Snapshot: "y", Keep: "kept", Forced: true}}})
	report(next) // First report: the new active replica has reverted to the last replicated snapshot.
	report(next) // Second report: the new active replica is exported.
	return "volume/db"
}

// createVolume creates volume "backups" and attaches it to the hosts. The fixture's file share has
// the same name. If the served parameter is false, the volume's node reports no export.
func (s *whyFixture) createVolume(served bool, hosts ...string) string {
	const volume, replica = cairn.ShareID("01990000-0000-7000-8000-0000000000a5"), cairn.ReplicaID("01990000-0000-7000-8000-0000000000b6")
	row := *s.machine.View().Pool(s.poolID("n1"))
	row.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
	s.mustApply(&fsm.RegisterPools{Node: row.Node, Pools: []cairn.Pool{row}})
	s.mustApply(&fsm.CreateShare{
		Share:    cairn.Share{ID: volume, Project: "default", Name: "backups", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.VolumeType, Size: gib},
		Replicas: []fsm.Placement{{ID: replica, Pool: row.ID}},
	})
	report := func() {
		r := s.machine.View().Replica(replica)
		have := cairn.ReplicaHave{Presence: cairn.Present, Size: gib}
		if served {
			have.Locations = []cairn.ExportLocation{{URL: "nbds://n1/" + string(volume), Preferred: true}}
		}
		s.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	report()
	for i, host := range hosts {
		secret := cairn.Secret{Salt: []byte("salt"), Hash: []byte("hash")}
		s.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: cairn.RuleID(fmt.Sprintf("r-%d", i)), Share: volume, Kind: cairn.AccessHost, Who: host, Level: cairn.AccessRW, Secret: secret}})
		report()
	}
	return "volume/backups"
}

// whyScenarios maps the names in testdata/why to setup functions. Each returns the resource to
// explain.
var whyScenarios = map[string]func(s *whyFixture) string{
	"creating, failing": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{Code: cairn.FaultNoSpace, Message: "the pool is full"})
		s.setActorStatus(ActorStatus{Step: "create", Attempts: 4, LastError: "mkdir: no space left on device", Next: s.now.Add(3 * time.Second)})
		return "share/backups"
	},
	"creating, at work": func(s *whyFixture) string {
		s.setActorStatus(ActorStatus{Step: "copying files", Since: s.now.Add(-12 * time.Second)})
		return "share/backups"
	},
	"creating, queued": func(s *whyFixture) string {
		s.setActorStatus(ActorStatus{Queued: true})
		return "share/backups"
	},
	"creating, not heard of": func(s *whyFixture) string { return "share/backups" },
	"creating, node does not answer": func(s *whyFixture) string {
		s.actors[fixtureReplica] = actorReport{err: errors.New("connection refused")}
		return "share/backups"
	},
	"creating, node down": func(s *whyFixture) string {
		s.backdateCommands(25 * time.Second)
		s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown})
		return "share/backups"
	},
	"all is well": func(s *whyFixture) string { s.reportReplicaFault(cairn.Fault{}); return "share/backups" },
	"its pool hangs": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.setActorStatus(ActorStatus{Since: s.now.Add(-12 * time.Second)})
		return "share/backups"
	},
	"a long step": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.setActorStatus(ActorStatus{Step: "create a sync point", Since: s.now.Add(-12 * time.Second)})
		return "share/backups"
	},
	"dataset missing": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.backdateCommands(10 * time.Second)
		s.reportReplicaFault(cairn.Fault{Code: cairn.FaultMissing, Message: "directory is gone"})
		return "share/backups"
	},
	"extending": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.backdateCommands(5 * time.Second)
		s.mustApply(&fsm.ResizeShare{ID: fixtureShare, Size: 2 * gib, Task: fixtureTask})
		return "task/backups"
	},
	"shrink refused": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.mustApply(&fsm.ResizeShare{ID: fixtureShare, Size: gib / 2, Task: fixtureTask})
		s.backdateCommands(5 * time.Second)
		s.reportReplicaFault(cairn.Fault{Code: cairn.FaultDataLoss, Message: "700MiB are used"})
		s.reportReplicaFault(cairn.Fault{})
		return "share/backups"
	},
	"deleting": func(s *whyFixture) string {
		s.reportReplicaFault(cairn.Fault{})
		s.mustApply(&fsm.DeleteShare{ID: fixtureShare})
		return "share/backups"
	},
	"snapshot creating":      func(s *whyFixture) string { s.addPendingSnapshotAndAccessRule(); return "snapshot/backups/s1" },
	"share waits for others": func(s *whyFixture) string { s.addPendingSnapshotAndAccessRule(); return "share/backups" },
	"replica":                func(s *whyFixture) string { return "replica/" + string(fixtureReplica) },
	"failover, left to an operator": func(s *whyFixture) string {
		s.failoverWait = "type copied leaves failover to an operator"
		return s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverManual}, SyncState{Lag: 72 * time.Second})
	},
	"failover, too much would be lost": func(s *whyFixture) string {
		s.failoverWait = "node n2 would take over without the last 1m30s of writes, but type copied allows 30s"
		return s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverAuto, MaxRPO: int64(30 * time.Second)}, SyncState{Lag: 150 * time.Second})
	},
	"failover, the disk fails after an earlier outage": func(s *whyFixture) string {
		resource := s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverManual}, SyncState{Lag: 30 * time.Second})
		node := s.nodeByName("n1").id
		s.mustApply(&fsm.SetNodeState{Node: node, State: cairn.NodeUp})
		pool := *s.machine.View().Pool(cairn.MakePoolID(node, "data"))
		pool.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "is missing"}
		s.mustApply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
		return resource
	},
	"failover, asked on another node": func(s *whyFixture) string {
		return s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverAuto}, SyncState{Lag: -1, Error: "out of sync"})
	},
	"failover, nobody is left": func(s *whyFixture) string {
		resource := s.createShareWithActiveDown(cairn.ShareType{Failover: cairn.FailoverAuto}, SyncState{})
		s.failoverWait = "no replica can take over: node n2 is down"
		s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n2").id, State: cairn.NodeDown})
		return resource
	},
	"over NFS, behind a gate": func(s *whyFixture) string { return s.createFencedNFSShare("10.0.0.9/24", true, "n1", "n2") },
	"over NFS, not served":    func(s *whyFixture) string { return s.createFencedNFSShare("10.0.0.9/24", false, "n1", "n2") },
	"over NFS, one node lost its gate, no address": func(s *whyFixture) string {
		resource := s.createFencedNFSShare("", true, "n1", "n2")
		s.setFenceCapability("n2", false)
		return resource
	},
	"standby that cannot be read":              func(s *whyFixture) string { s.createStandbyWithFailedExport(); return "share/docs" },
	"standby that cannot be read, the replica": func(s *whyFixture) string { return "replica/" + string(s.createStandbyWithFailedExport()) },
	"standby that receives nothing": func(s *whyFixture) string {
		return s.createReplicatedShare(SyncState{Lag: -1, Error: "nothing received from node 01990000: file type 110000 is unknown"})
	},
	"standby without a socket": func(s *whyFixture) string {
		return s.createReplicatedShare(SyncState{LeftOut: ".gnupg/S.agent (a socket)"})
	},
	"volume, free":        func(s *whyFixture) string { return s.createVolume(true) },
	"volume, attached":    func(s *whyFixture) string { return s.createVolume(true, "web1") },
	"volume, not served":  func(s *whyFixture) string { return s.createVolume(false) },
	"volume, failed over": func(s *whyFixture) string { return s.createFailedOverVolume() },
	"volume, node down": func(s *whyFixture) string {
		resource := s.createVolume(true, "web1")
		s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown})
		return resource
	},
	"node with a volume": func(s *whyFixture) string {
		s.createVolume(true)
		return "node/n1"
	},
	"replica of a volume": func(s *whyFixture) string {
		s.createVolume(true)
		return "replica/" + string(s.machine.View().ShareByName("default", cairn.FormatBlock, "backups").Active)
	},
	"node up": func(s *whyFixture) string { return "node/n1" },
	"node down": func(s *whyFixture) string {
		s.backdateCommands(2 * time.Minute)
		s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown})
		return "node/n1"
	},
	"node lost": func(s *whyFixture) string {
		s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n1").id, State: cairn.NodeDown, Lost: true})
		return "node/n1"
	},
	"node draining": func(s *whyFixture) string {
		s.mustApply(&fsm.DrainNode{Node: s.nodeByName("n2").id, Draining: true})
		return "node/n2"
	},
	"pool": func(s *whyFixture) string { return "pool/n1/data" },
	"pool frozen": func(s *whyFixture) string {
		s.mustApply(&fsm.FreezePool{Pool: s.poolID("n1"), Frozen: true})
		return "pool/n1/data"
	},
	"pool of a node that drains": func(s *whyFixture) string {
		s.mustApply(&fsm.DrainNode{Node: s.nodeByName("n2").id, Draining: true})
		return "pool/n2/data"
	},
}

// TestWhyRPCExplainsEachScenario compares the explanation of each scenario with its golden text.
func TestWhyRPCExplainsEachScenario(t *testing.T) {
	covered := map[string]bool{}
	datadriven.RunTest(t, "testdata/why", func(t *testing.T, d *datadriven.TestData) string {
		name := strings.TrimSpace(d.Input)
		scenario := whyScenarios[name]
		if scenario == nil {
			t.Fatalf("no scenario %q", name)
		}
		covered[name] = true
		s := newWhyFixture(t)
		resource := scenario(s)
		v, admin := s.machine.View(), &caller{user: &cairn.User{Name: "admin", Role: cairn.UserAdmin}}
		about, err := admin.findResource(v, resource, "")
		if err != nil {
			t.Fatal(err)
		}
		q := &explainer{view: v, now: s.now, raft: s.nodeByName("n1").Status(), actors: s.actors, sync: s.sync, failoverWait: s.failoverWait}
		return formatExplanation(q.explainResource(about))
	})
	for name := range whyScenarios {
		if !covered[name] {
			t.Errorf("scenario %q has no golden text", name)
		}
	}
}

func formatExplanation(response *pb.WhyResponse) string {
	out := response.GetSummary() + "\n"
	for _, line := range response.GetLines() {
		out += fmt.Sprintf("  %s: %s\n", line.GetTopic(), line.GetText())
	}
	return out
}

// TestWhyRPCIncludesReplicaNodeStatus checks that the response of the Why RPC includes the
// reconciliation status from the replica's node.
func TestWhyRPCIncludesReplicaNodeStatus(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	created, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "a", Size: gib})
	if err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	c.nodeByName("n1").actors[cairn.ReplicaID(created.GetShare().GetReplicas()[0].GetId())] = actorReport{status: ActorStatus{Attempts: 1, LastError: "disk on fire"}}
	c.mu.Unlock()
	why, err := api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "share/a"})
	if err != nil || !strings.Contains(why.GetSummary(), "disk on fire") || !strings.Contains(why.GetSummary(), "n1") {
		t.Errorf("why: %v, %v", why, err)
	}
}
