package systemtest

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestRetirePoolAndNode retires two pools and then the node of a volume's primary, under a writer. The
// volume must have three equal replicas after each step.
func TestRetirePoolAndNode(t *testing.T) {
	t.Parallel()
	v := startCluster(t, 4).createSyncVolume("db", "mirrored", 3)
	s := v.serverOf(primaryIndex)
	v.runStep("replace the primary's disk", func(v *syncVolume) {
		v.runUntilAccepted("pool", "add", s.Name+"/new", filepath.Join(s.Dir, "disk2"))
		v.mustRunForOutput("pool", "retire", s.Name+"/data", "--timeout", "2m")
		if !slices.ContainsFunc(v.awaitInSync().GetReplicas(), func(r *cairnv1.Replica) bool { return r.GetNode() == s.Name }) {
			v.t.Error("the replica has left its node")
		}
		v.mustRunForOutput("pool", "thaw", s.Name+"/data")
		v.mustRunForOutput("pool", "retire", s.Name+"/new", "--timeout", "2m")
		v.runCLI("pool", "show", s.Name+"/new").expectFailure(v.t, exitNotFound, s.Name+"/new")
	})
	v.runStep("retire its node", func(v *syncVolume) {
		v.mustRun(nil, "node", "retire", s.Name, "--timeout", "2m")
		v.waitUntil(20*time.Second, "the retired server to exit", func(context.Context) (bool, error) { return !s.Running(), nil })
	})
	v.runStep("retire one node too many", func(v *syncVolume) {
		v.runCLI("node", "retire", v.serverOf(mirrorIndex).Name).expectFailure(v.t, exitPrecondition, "would lose a replica")
		if list := v.runCLI("node", "list").stdout; strings.Contains(list, "retiring") {
			v.t.Errorf("nodes:\n%s", list)
		}
	})
}
