package virtual

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// spreadCase has three nodes. The storage nodes serve equally many synchronous volumes at first, and n1
// serves the one that a host writes.
type spreadCase struct {
	nemesis
	storage []*machine
	nodes   []cairn.NodeID
	volumes []cairn.ShareID
}

// TestRolesSpreadAndReturn fails n1 twice. Its roles go to the survivors in equal parts, and return once
// it has been steady, which takes longer after the second failure.
func TestRolesSpreadAndReturn(t *testing.T) {
	const steadyTime = scale * policy.BudgetWindow
	for name, test := range map[string]struct{ even, failedOver []int }{
		"three storage nodes":  {[]int{4, 4, 4}, []int{0, 6, 6}},
		"a pair and a witness": {[]int{4, 4}, []int{0, 8}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := newScratchDir(t)
			synctest.Test(t, func(t *testing.T) {
				c := &spreadCase{}
				w := newSimulatedCluster(t, 1, dir)
				defer w.shutDown()
				if !c.setUp(w, dir, test.even) {
					return
				}
				defer c.stopUsers()
				if !c.failAndRestart(test.failedOver) || !c.keepsRoles(test.failedOver, steadyTime*4/5) || !c.awaitRoles(test.even, steadyTime/2) {
					return
				}
				if c.failAndRestart(test.failedOver) && c.keepsRoles(test.failedOver, steadyTime*3/2) {
					c.history.checkOneWriter()
					c.checkVolume()
					c.checkNodesHaveSameState()
				}
			})
		})
	}
}

func (c *spreadCase) setUp(w *world, dir string, roles []int) bool {
	w.diskFaultPercent, w.isFrugal, w.machines = 0, true, nil
	for i := range 3 {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
		w.machines[i].isWitness = i >= len(roles)
	}
	if !w.bootstrapCluster() {
		return false
	}
	kind := cairn.NewMirroredType()
	kind.Name, kind.Specs[cairn.SpecMinCopies] = "sync", fmt.Sprint(len(roles)-1)
	w.mustApply(&fsm.CreateType{Type: kind})
	c.storage = w.machines[:len(roles)]
	for first, count := range roles {
		c.nodes = append(c.nodes, c.storage[first].process.self)
		for range count {
			id := volumeID
			if len(c.volumes) > 0 {
				id += cairn.ShareID(fmt.Sprint("-", len(c.volumes)))
			}
			create := &fsm.CreateShare{Share: cairn.Share{
				ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind.Name, Size: volumeSize,
			}}
			for _, m := range slices.Concat(c.storage[first:], c.storage[:first]) {
				create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint(id, "-", m.name)), Pool: cairn.MakePoolID(m.process.self, "tank")})
			}
			w.mustApply(create)
			c.volumes = append(c.volumes, id)
		}
	}
	w.volume = &volumeHistory{}
	if !w.waitFor("the volume is created", scale*time.Minute, w.isHealthy) {
		return false
	}
	w.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: "relay", Share: volumeID, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, hostSecret), ReplaysWrites: true,
	}})
	c.users = w.startWriters()
	return c.awaitRoles(roles, scale*time.Minute)
}

func (c *spreadCase) hasRoles(want []int) bool {
	load := policy.CountRoles(c.leader().member.View())
	return slices.EqualFunc(c.nodes, want, func(node cairn.NodeID, n int) bool { return load[node] == n })
}

// awaitRoles waits until the nodes serve that many volumes, and all replicas are in sync.
func (c *spreadCase) awaitRoles(want []int, timeout time.Duration) bool {
	return c.waitFor(fmt.Sprint("the nodes serve ", want), timeout, func() bool {
		v := c.leader().member.View()
		isBehind := func(r *cairn.Replica) bool { return !r.Settled() || r.State == cairn.ReplicaOutOfSync }
		return c.hasRoles(want) && v.Rebalance() == nil && !slices.ContainsFunc(slices.Collect(v.Replicas()), isBehind)
	})
}

func (c *spreadCase) keepsRoles(want []int, duration time.Duration) bool {
	time.Sleep(duration)
	if !c.hasRoles(want) {
		c.failWithTrace("the nodes no longer serve %v after %s", want, duration/scale)
	}
	return !c.t.Failed()
}

func (c *spreadCase) failAndRestart(want []int) bool {
	first := c.storage[0]
	if active := c.leader().member.View().Share(volumeID).Active; active != cairn.ReplicaID(volumeID+"-n1") {
		c.failWithTrace("replica %s serves the host, want that of n1", active)
		return false
	}
	c.killProcess(first, true)
	if !c.waitFor(fmt.Sprint("the survivors serve ", want), scale*time.Minute, func() bool { return c.hasRoles(want) }) {
		return false
	}
	c.startMachine(first)
	return c.awaitRoles(want, scale*time.Minute)
}
