package server

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// marginFixture runs the steps of testdata/margin on the volume "db", whose primary is on n1.
type marginFixture struct {
	*testCluster
	api *client.Client
}

// TestMarginIsReported has one story for each case. It shows the warnings of each request, which its
// dry run must have too, and then the health of the cluster and of the volume's project.
func TestMarginIsReported(t *testing.T) {
	loopback := regexp.MustCompile(`127\.0\.0\.1:\d+`)
	datadriven.RunTest(t, "testdata/margin", func(t *testing.T, d *datadriven.TestData) string {
		var nodes, pools int
		d.ScanArgs(t, "nodes", &nodes)
		d.ScanArgs(t, "pools", &pools)
		f := &marginFixture{testCluster: newTestCluster(t, nodes)}
		f.serveVolumes(slices.Repeat([]string{"dir"}, pools)...)
		f.at, f.api = time.Now(), f.adminClient()
		var out strings.Builder
		for line := range strings.Lines(d.Input) {
			step := strings.Fields(line)
			if f.applyFault(step) {
				continue
			}
			preview, notes := f.request(step, &pb.Mutation{DryRun: true}), f.request(step, nil)
			if !slices.Equal(preview, notes) {
				t.Errorf("%s: the dry run warns %q, and the request %q", step, preview, notes)
			}
			for _, note := range notes {
				fmt.Fprintf(&out, "%s: %s\n", step[0], note)
			}
			f.reconcileReplicas()
		}
		return out.String() + loopback.ReplaceAllString(f.describeHealth(), "ADDRESS")
	})
}

// applyFault applies a step that is not a request, and reports whether it was one.
func (f *marginFixture) applyFault(step []string) bool {
	switch step[0] {
	case "down", "up":
		f.mustApply(&fsm.SetNodeState{Node: f.nodeByName(step[1]).id, State: cairn.NodeState(step[0])})
	case "cut":
		fault := &fsm.SetNetworkFault{Node: f.nodeByName(step[1]).id, IsBlamed: len(step) > 3}
		for _, peer := range step[2:] {
			fault.Peers = append(fault.Peers, f.nodeByName(peer).id)
		}
		f.mustApply(fault)
	case "mirrors":
		f.setMirrors("db", step[1:]...)
		f.reconcileReplicas()
	case "fail-pool":
		pool := *f.machine.View().Pool(cairn.MakePoolID(f.nodeByName(step[1]).id, "data"))
		pool.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "the disk has failed"}
		f.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	default:
		return false
	}
	return true
}

// request sends a step, and returns its notes.
func (f *marginFixture) request(step []string, m *pb.Mutation) []string {
	ctx, replicas, specs := f.t.Context(), int32(0), make(map[string]string)
	for _, word := range step[1:] {
		if key, value, isSpec := strings.Cut(word, "="); isSpec {
			specs[key] = value
		} else if len(word) == 1 {
			replicas = int32(word[0] - '0')
		}
	}
	var response interface{ GetNotes() []string }
	var err error
	switch step[0] {
	case "create":
		response, err = f.api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Mutation: m, Name: "db", Size: gib, Format: "block", Type: step[1], Replicas: replicas, Pool: "n1"})
	case "retype":
		response, err = f.api.Shares().RetypeShare(ctx, &pb.RetypeShareRequest{Mutation: m, Share: "volume/db", Type: step[1], Replicas: replicas})
	case "set-replicas":
		response, err = f.api.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Mutation: m, Share: "volume/db", DesiredReplicas: &replicas})
	case "remove-replica":
		response, err = f.api.Replicas().RemoveReplica(ctx, &pb.RemoveReplicaRequest{Mutation: m, Share: "volume/db", Replica: step[1], Force: slices.Contains(step, "force")})
	case "create-type":
		response, err = f.api.Types().CreateType(ctx, &pb.CreateTypeRequest{Mutation: m, Type: &pb.ShareType{Name: step[1], Format: "block", Specs: specs}})
	case "update-type":
		response, err = f.api.Types().UpdateType(ctx, &pb.UpdateTypeRequest{Mutation: m, Type: step[1], SetSpecs: specs})
	case "remove-node":
		response, err = f.api.Nodes().RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: m, Node: step[1], Force: true})
	case "drain", "retire":
		response, err = f.api.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Mutation: m, Node: step[1], Retire: step[0] == "retire"})
	case "ok-to-stop":
		check, err := f.api.Nodes().CheckNodeStop(ctx, &pb.CheckNodeStopRequest{Node: step[1]})
		if err != nil {
			f.t.Fatal(err)
		}
		return check.GetReasons()
	case "maintenance":
		response, err = f.api.Nodes().SetNodeMaintenance(ctx, &pb.SetNodeMaintenanceRequest{Mutation: m, Node: step[1], Seconds: 60})
	default:
		f.t.Fatalf("unknown step %q", step)
	}
	if err != nil {
		f.t.Fatalf("%s: %v", step, err)
	}
	return response.GetNotes()
}

func (f *marginFixture) describeHealth() string {
	var out strings.Builder
	cluster, err := f.api.Cluster().GetHealth(f.t.Context(), &pb.GetHealthRequest{})
	if err != nil {
		f.t.Fatal(err)
	}
	fmt.Fprintf(&out, "cluster: %s\n", cluster.GetHealth())
	for _, c := range cluster.GetConditions() {
		fmt.Fprintf(&out, "  %s %s %s: %s\n", c.GetResource(), c.GetHealth(), c.GetReason(), c.GetMessage())
	}
	for _, note := range cluster.GetNotes() {
		fmt.Fprintf(&out, "  note: %s\n", note)
	}
	project, err := f.newUserClient("ann", cairn.UserMember, "default").Cluster().GetHealth(f.t.Context(), &pb.GetHealthRequest{})
	if err != nil {
		f.t.Fatal(err)
	}
	fmt.Fprintf(&out, "member: %s", project.GetHealth())
	for _, c := range project.GetConditions() {
		fmt.Fprintf(&out, " %s", c.GetReason())
	}
	return out.String() + "\n"
}
