package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// mirrorFixture has the synchronous volume "db", with its primary on n1 and mirrors on n2 and n3.
type mirrorFixture struct {
	*testCluster
	api      *client.Client
	reported []*peerv1.MirrorState
	queryErr error
}

var mirroredVolume = cairn.ShareID(testID(300))

func mirrorOn(node int) cairn.ReplicaID { return cairn.ReplicaID(testID(300 + node)) }

// newMirrorFixture returns a fixture whose volume has replicas, but no mirror in sync yet.
func newMirrorFixture(t *testing.T) *mirrorFixture {
	f := &mirrorFixture{testCluster: newTestCluster(t, 3)}
	f.serveVolumes("dir", "dir", "dir")
	f.at = time.Now().Add(-time.Minute)
	now, cfg := f.at.Add(time.Minute), &f.nodeByName("n1").server.cfg
	cfg.Now, cfg.Replication = func() time.Time { return now }, noFailoverWait{}
	cfg.ReadUsage = func(context.Context, cairn.NodeID, *peerv1.ReadUsageRequest) (*peerv1.ReadUsageResponse, error) {
		return nil, cairn.ErrUnavailable
	}
	cfg.MirrorStates = func(ctx context.Context, node cairn.NodeID, primaries []cairn.ReplicaID) ([]*peerv1.MirrorState, error) {
		if _, hasDeadline := ctx.Deadline(); !hasDeadline || node != f.nodeByName("n1").id || len(primaries) != 1 || primaries[0] != mirrorOn(1) {
			t.Errorf("node %s is queried for %v, with deadline: %t", node, primaries, hasDeadline)
		}
		return f.reported, f.queryErr
	}
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: mirroredVolume, Project: "default", Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.MirroredType, Size: gib,
	}}
	for i := 1; i <= 3; i++ {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: mirrorOn(i), Pool: cairn.MakePoolID(cairn.NodeID(testID(100+i)), "data")})
	}
	f.mustApply(create)
	f.reconcileReplicas()
	f.api = f.adminClient()
	return f
}

// noFailoverWait is a Replication stub that panics if a mirror's node is asked for sync points.
type noFailoverWait struct{ Replication }

func (noFailoverWait) Waits(cairn.ShareID) string { return "" }

// keepMirrors makes the volume available, and then ejects the mirrors that are not on the nodes.
func (f *mirrorFixture) keepMirrors(nodes ...string) {
	f.setMirrors("db", "n2", "n3")
	f.reconcileReplicas()
	f.at = f.at.Add(20 * time.Second)
	f.setMirrors("db", nodes...)
	f.reconcileReplicas()
}

func (f *mirrorFixture) setNodeDown(name string) {
	f.mustApply(&fsm.SetNodeState{Node: f.nodeByName(name).id, State: cairn.NodeDown})
}

// describe returns what the API reports about the volume's mirrors.
func (f *mirrorFixture) describe(t *testing.T) string {
	why, whyErr := f.api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "volume/db"})
	list, listErr := f.api.Replicas().ListReplicas(t.Context(), &pb.ListReplicasRequest{Share: "volume/db"})
	got, getErr := f.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "volume/db", Read: &pb.Read{Usage: true}})
	health, healthErr := f.api.Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{Project: "default"})
	if err := errors.Join(whyErr, listErr, getErr, healthErr); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	for line := range strings.Lines(formatExplanation(why)) {
		if !strings.HasPrefix(line, "  replica:") && !strings.HasPrefix(line, "  status:") && !strings.HasPrefix(line, "  attachment: none") {
			out.WriteString(line)
		}
	}
	fmt.Fprintf(&out, "project: %s, min_copies: %d\n", health.GetHealth(), list.GetMinCopies())
	for i, row := range list.GetReplicas()[1:] {
		m, shown := row.GetReplica().GetMirror(), got.GetShare().GetReplicas()[i+1]
		if shown.LagMs != nil || shown.GetMirror().String() != m.String() {
			t.Errorf("GetShare has %v, and ListReplicas has %v", shown, m)
		}
		fmt.Fprintf(&out, "%s: %s, %d us, %d of %d, error %q\n", shown.GetNode(), m.GetState(), m.GetLatencyUs(), m.GetCompared(), m.GetTotal(), m.GetError())
	}
	return out.String()
}

func TestMirrorsAreExplained(t *testing.T) {
	member := &peerv1.MirrorState{Replica: string(mirrorOn(2)), Member: true, LatencyNs: 250_000, Compared: gib, Total: gib}
	catchingUp := &peerv1.MirrorState{Replica: string(mirrorOn(3)), CatchingUp: true, LatencyNs: 1e9, Compared: gib / 4, Total: gib}
	failing := &peerv1.MirrorState{Replica: string(mirrorOn(3)), Compared: 1, Total: 2, Error: "connection refused"}
	scenarios := map[string]func(*mirrorFixture){
		"creating":    func(f *mirrorFixture) { f.reported = append(f.reported, catchingUp) },
		"in sync":     func(f *mirrorFixture) { f.keepMirrors("n2", "n3"); f.reported = append(f.reported, member) },
		"catching up": func(f *mirrorFixture) { f.keepMirrors("n2"); f.reported = append(f.reported, member, catchingUp) },
		"queued": func(f *mirrorFixture) {
			f.keepMirrors()
			f.reported = append(f.reported, &peerv1.MirrorState{Replica: string(mirrorOn(2)), CatchingUp: true, Total: gib, Queued: true},
				&peerv1.MirrorState{Replica: string(mirrorOn(3)), CatchingUp: true, Total: gib, RemainingMs: 90_000})
		},
		"hosts wait": func(f *mirrorFixture) {
			f.keepMirrors()
			f.setNodeDown("n2")
			f.reported = append(f.reported, failing)
		},
		"primary is silent": func(f *mirrorFixture) { f.keepMirrors("n2"); f.queryErr = cairn.ErrTimeout },
		"primary is down":   func(f *mirrorFixture) { f.keepMirrors("n3"); f.setNodeDown("n1") },
		"replicas differ": func(f *mirrorFixture) {
			f.keepMirrors("n2", "n3")
			report := &fsm.ReportScrub{Node: f.nodeByName("n1").id, Task: fixtureTask, IsComplete: true, Progress: cairn.ScrubProgress{Offset: gib, Copies: 3}}
			report.Progress.Differences.Add(cairn.ByteRange{Offset: 4096, Length: 8192})
			f.mustApply(&fsm.StartScrub{Share: mirroredVolume, Task: fixtureTask})
			f.mustApply(report)
			f.mustApply(&fsm.StartScrub{Share: mirroredVolume, Task: cairn.TaskID(testID(310))})
		},
		"reverting": func(f *mirrorFixture) {
			f.keepMirrors("n2", "n3")
			snapshot := f.createSnapshot(f.api, "volume/db", "before")
			f.mustApply(&fsm.RevertShare{ID: mirroredVolume, Snapshot: cairn.SnapshotID(snapshot.GetId()), Task: fixtureTask})
			f.reconcileReplicas()
			f.reported = append(f.reported, catchingUp)
		},
	}
	datadriven.RunTest(t, "testdata/mirrors", func(t *testing.T, d *datadriven.TestData) string {
		f := newMirrorFixture(t)
		scenarios[strings.TrimSpace(d.Input)](f)
		return f.describe(t)
	})
}

func TestMirrorsRejectOperationsOnSyncPoints(t *testing.T) {
	f := newMirrorFixture(t)
	f.keepMirrors("n2", "n3")
	_, drillErr := f.api.Replicas().DrillShare(t.Context(), &pb.DrillShareRequest{Share: "volume/db"})
	_, resyncErr := f.api.Replicas().ResyncReplica(t.Context(), &pb.ResyncReplicaRequest{Share: "volume/db", Replica: "n2"})
	if !errors.Is(drillErr, cairn.ErrNotSupported) || !errors.Is(resyncErr, cairn.ErrNotSupported) {
		t.Errorf("drill: %v; resync: %v", drillErr, resyncErr)
	}
}

// directFailover commits a forced failover without withholding a lease. It chooses the mirror on n2.
type directFailover struct {
	noFailoverWait
	f *mirrorFixture
}

func (d directFailover) Force(_ context.Context, meta fsm.Meta, share cairn.ShareID, to cairn.ReplicaID) (time.Duration, error) {
	failover := fsm.Failover{Share: share, Replica: cmp.Or(to, mirrorOn(2)), Epoch: 1, Keep: fixtureSnapshot, Forced: true}
	result := d.f.applyEntry(meta, &fsm.FailoverShares{Failovers: []fsm.Failover{failover}})
	return 0, errors.Join(append(result.Each, result.Err)...)
}

func TestForcedPromotionOfMirrorReportsLoss(t *testing.T) {
	for name, test := range map[string]struct {
		to   string
		want bool
	}{"eligible replica, not named": {"", false}, "replica that is behind": {"n3", true}} {
		t.Run(name, func(t *testing.T) {
			f := newMirrorFixture(t)
			f.nodeByName("n1").server.cfg.Replication = directFailover{f: f}
			f.keepMirrors("n2")
			f.setMirrors("db")
			response, err := f.api.Replicas().PromoteShare(t.Context(), &pb.PromoteShareRequest{Share: "volume/db", Replica: test.to, Force: true})
			if err != nil || response.GetWritesLost() != test.want {
				t.Errorf("PromoteShare() = %v, %v", response, err)
			}
		})
	}
}

func TestOtherProjectsSeeNoMirrorError(t *testing.T) {
	f := newMirrorFixture(t)
	f.keepMirrors("n2")
	f.reported = []*peerv1.MirrorState{{Replica: string(mirrorOn(3)), Error: "dial 10.0.0.3"}}
	if _, err := f.api.Shares().UpdateShare(t.Context(), &pb.UpdateShareRequest{Share: "volume/db", Public: new(true)}); err != nil {
		t.Fatal(err)
	}
	request := &pb.GetShareRequest{Share: string(mirroredVolume), Public: true, Read: &pb.Read{Usage: true}}
	response, err := f.newUserClient("bob", cairn.UserMember, "shop").Shares().GetShare(t.Context(), request)
	if err != nil || strings.Contains(response.String(), "10.0.0.3") {
		t.Errorf("GetShare() = %v, %v", response, err)
	}
}

func TestNodeStopKeepsSpaceForWrites(t *testing.T) {
	for name, tc := range map[string]struct {
		full []string
		isOK bool
	}{
		"other mirror is full": {[]string{"n3"}, false},
		"primary is full":      {[]string{"n1"}, false},
		"own pool is full":     {[]string{"n2"}, true},
		"all pools are full":   {[]string{"n1", "n2", "n3"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirrorFixture(t)
			f.keepMirrors("n2", "n3")
			for _, node := range tc.full {
				f.mustApply(&fsm.ReportFill{Pool: cairn.MakePoolID(f.nodeByName(node).id, "data"), Percent: 95})
			}
			response, err := f.api.Nodes().CheckNodeStop(t.Context(), &pb.CheckNodeStopRequest{Node: "n2"})
			if err != nil || response.GetOk() != tc.isOK {
				t.Errorf("got %v, %v; want ok: %t", response, err, tc.isOK)
			}
		})
	}
}

func TestNodeStopKeepsMinCopies(t *testing.T) {
	const tooFew = "volume default/db: would have 1 in sync, and hosts need min_copies=2"
	for name, tc := range map[string]struct {
		mirrors              []string
		down, stopping, stop string
		want                 bool
	}{
		"spare mirror":                     {mirrors: []string{"n2", "n3"}, stop: "n2"},
		"last mirror":                      {mirrors: []string{"n2"}, stop: "n2", want: true},
		"primary with one mirror":          {mirrors: []string{"n2"}, stop: "n1", want: true},
		"mirror that is out of sync":       {mirrors: []string{"n2"}, stop: "n3"},
		"other mirror is stopping":         {mirrors: []string{"n2", "n3"}, stopping: "n3", stop: "n2", want: true},
		"other mirror is down, but member": {mirrors: []string{"n2", "n3"}, down: "n3", stop: "n2", want: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirrorFixture(t)
			f.keepMirrors(tc.mirrors...)
			if tc.down != "" {
				f.setNodeDown(tc.down)
			}
			if tc.stopping != "" {
				n := f.machine.View().NodeByName(tc.stopping)
				f.mustApply(&fsm.ReportStopping{Node: n.ID, RegisteredAt: n.RegisteredAt})
			}
			response, err := f.api.Nodes().CheckNodeStop(t.Context(), &pb.CheckNodeStopRequest{Node: tc.stop})
			if err != nil || response.GetOk() == tc.want || slices.Contains(response.GetReasons(), tooFew) != tc.want {
				t.Errorf("got %v, %v; want the reason %q: %t", response, err, tooFew, tc.want)
			}
		})
	}
}
