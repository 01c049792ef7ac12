package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestHealthReportsVisibleConditions(t *testing.T) {
	backupFails := func(s *whyFixture) {
		node := s.nodeByName("n1").id
		s.mustApply(&fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{{
			Node: node, ID: cairn.LoopID{Loop: cairn.LoopBackup, Instance: string(fixtureShare)}, Owner: string(fixtureShare), Message: "unplugged", Since: 1,
		}}})
	}
	down := func(name string) func(*whyFixture) {
		return func(s *whyFixture) {
			s.mustApply(&fsm.SetNodeState{Node: s.nodeByName(name).id, State: cairn.NodeDown})
		}
	}
	for name, test := range map[string]struct {
		arrange func(*whyFixture)
		bound   cairn.ProjectID // project that the user is bound to
		project string          // project in the request
		want    []string        // overall health, then the resource and reason of each condition
		err     error
	}{
		"healthy":                            {arrange: func(*whyFixture) {}, want: []string{"healthy"}},
		"failing backup":                     {arrange: backupFails, want: []string{"at_risk", "share/backups backup_failing"}},
		"backup fails in the user's project": {arrange: backupFails, bound: "default", want: []string{"at_risk", "share/backups backup_failing"}},
		"backup fails in another project":    {arrange: backupFails, bound: "web", want: []string{"healthy"}},
		"one project":                        {arrange: backupFails, project: "web", want: []string{"healthy"}},
		"request for another project":        {arrange: backupFails, bound: "web", project: "default", err: cairn.ErrDenied},
		"a voter is down":                    {arrange: down("n2"), want: []string{"at_risk", "node/n2 node_down", "cluster/test quorum_at_risk"}},
		"members see no nodes": {
			arrange: down("n2"), bound: "default", want: []string{"healthy"},
		},
		"the node of a share is down": {
			arrange: down("n1"), want: []string{"unavailable", "node/n1 node_down", "cluster/test quorum_at_risk", "share/backups node_down"},
		},
		"a pool fills up": {
			arrange: func(s *whyFixture) { s.mustApply(&fsm.ReportFill{Pool: s.poolID("n2"), Percent: 80}) }, want: []string{"degraded", "pool/n2/data pool_full"},
		},
		"no quorum": {
			arrange: func(s *whyFixture) { s.injectErrors(cairn.ErrUnavailable) }, bound: "web", want: []string{"unavailable", "cluster/test no_leader"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newWhyFixture(t)
			s.reportReplicaFault(cairn.Fault{})
			s.at = time.Now() // An old certificate with one day left would be a condition.
			api := s.newUserClient("ann", cairn.UserReader, test.bound)
			test.arrange(s)
			response, err := api.Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{Project: test.project})
			if !errors.Is(err, test.err) {
				t.Fatalf("error %v, want %v", err, test.err)
			}
			if err != nil {
				return
			}
			got := []string{response.GetHealth()}
			for _, c := range response.GetConditions() {
				got = append(got, c.GetResource()+" "+c.GetReason())
				if c.GetNextStep() == "" || c.GetSince() == "" && c.GetReason() != string(cairn.ReasonNoLeader) {
					t.Errorf("condition lacks a next step or a start: %v", c)
				}
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestAdviceRetainsAnIntactStandby(t *testing.T) {
	for name, test := range map[string]struct {
		arrange    func(*marginFixture)
		mayReplace bool
	}{
		"its node has lost the first network": {arrange: func(f *marginFixture) {
			f.mustApply(&fsm.SetSecondNetwork{Subnet: "10.9.0.0/24"})
			f.mustApply(&fsm.SetPathFaults{Node: f.nodeByName("n2").id, IsCutOff: true})
		}},
		"its pool has failed": {arrange: func(f *marginFixture) { f.applyFault([]string{"fail-pool", "n2"}) }, mayReplace: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := &marginFixture{testCluster: newTestCluster(t, 2)}
			f.serveVolumes("dir", "dir")
			f.at, f.api = time.Now(), f.adminClient()
			f.request([]string{"create", "pair"}, nil)
			f.reconcileReplicas()
			f.applyFault([]string{"mirrors", "n2"})
			test.arrange(f)
			response, err := f.api.Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{})
			if err != nil {
				t.Fatal(err)
			}
			all := response.GetConditions()
			i := slices.IndexFunc(all, func(c *pb.Condition) bool { return c.GetReason() == string(cairn.ReasonStandbyFault) })
			if i < 0 || strings.Contains(all[i].GetNextStep(), "pool replace n2/") != test.mayReplace {
				t.Errorf("got %v; want a standby_fault that advises a replacement: %v", all, test.mayReplace)
			}
		})
	}
}

func TestAdviceForNodesAndLinks(t *testing.T) {
	for name, test := range map[string]struct {
		condition cairn.Condition
		want      string
	}{
		"storage node": {cairn.Condition{Reason: cairn.ReasonNodeDown}, "cairn node remove"},
		"lost node":    {cairn.Condition{Reason: cairn.ReasonNodeDown, Origin: cairn.Origin{State: cairn.OriginLost, Name: "n2"}}, "--rejoin --name n2"},
		"witness":      {cairn.Condition{Reason: cairn.ReasonNodeDown, IsWitness: true}, "join another witness"},
		"home folder":  {cairn.Condition{Reason: cairn.LoopPermissions.Reason(), Message: "permissions fails on node n1: home folders existed already"}, "rename"},
		"path":         {cairn.Condition{Reason: cairn.ReasonLinkBroken}, "cairn cluster network show"},
	} {
		if got := NextStep(test.condition); !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q in it", name, got, test.want)
		}
	}
}

func TestHealthReportsMissingVoters(t *testing.T) {
	s := newWhyFixture(t)
	node := s.nodeByName("n1")
	for name, test := range map[string]struct {
		voters, missing int
		want            cairn.Health
	}{
		"two nodes":   {1, 1, cairn.HealthDegraded},
		"three nodes": {2, 1, cairn.HealthAtRisk},
		"five nodes":  {3, 2, cairn.HealthDegraded},
	} {
		status := node.Status()
		status.Members, status.MissingVoters = slices.Repeat(status.Members[:1], test.voters), test.missing
		if got := quorumConditions(node.View(), status, node.id, true, true); cairn.HealthOf(got) != test.want || got[0].Reason != cairn.ReasonTooFewVoters {
			t.Errorf("%s: got %v, want %s", name, got, test.want)
		}
	}
}

func TestGetHealthTruncatesConditionList(t *testing.T) {
	s := newWhyFixture(t)
	for i := range maxConditions {
		s.mustApply(&fsm.CreateShare{
			Share:    cairn.Share{ID: cairn.ShareID(testID(1000 + i)), Project: "web", Name: fmt.Sprint("s", i), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "default", Size: 1 << 20},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(testID(2000 + i)), Pool: s.poolID("n2")}},
		})
	}
	s.mustApply(&fsm.SetNodeState{Node: s.nodeByName("n2").id, State: cairn.NodeDown})
	response, err := s.adminClient().Cluster().GetHealth(t.Context(), &pb.GetHealthRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if all := response.GetConditions(); len(all) != maxConditions || response.GetOmitted() != 2 || all[0].GetResource() != "node/n2" {
		t.Errorf("%d conditions and %d omitted; the first is %v", len(all), response.GetOmitted(), all[0])
	}
}
