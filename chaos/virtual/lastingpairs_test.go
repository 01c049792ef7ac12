package virtual

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/chaos/internal/lasting"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// A pair's cluster has five nodes, of which n1 leads. The first fault hits n2, and the second n3.
const firstVictim, secondVictim, drainedNode = "n2", "n3", "n4"

// longCaseEvery is prime, so that all shards get such cases.
const longCaseEvery = 53

// The situations in which two faults start.
const (
	plain    = "plain"
	drain    = "drain"    // a healthy node with replicas starts to drain
	election = "election" // the first victim leads, and the leader changes again soon afterwards
	oneNode  = "one-node" // both faults hit the first victim
)

// pairShare is a share of every pair's cluster. One run thus covers all placements of the faults.
type pairShare struct {
	id       cairn.ShareID
	isVolume bool     // a synchronous volume, or else an NFS share with asynchronous standbys
	nodes    []string // the active replica first
}

var pairShares = []pairShare{
	{"volume-234", true, []string{"n2", "n3", "n4"}},
	{"volume-325", true, []string{"n3", "n2", "n5"}},
	{"volume-423", true, []string{"n4", "n2", "n3"}},
	{"share-234", false, []string{"n2", "n3", "n4"}},
	{"share-325", false, []string{"n3", "n2", "n5"}},
	{"share-423", false, []string{"n4", "n2", "n3"}},
	{"share-23", false, []string{"n2", "n3"}},
	{"share-32", false, []string{"n3", "n2"}},
}

// pairPeers has the other ends of the links that a fault breaks.
var pairPeers = map[string]map[string][]string{
	"link":          {firstVictim: {"n4"}, secondVictim: {"n5"}},
	"replica-links": {firstVictim: {"n3", "n4"}, secondVictim: {"n2", "n5"}},
}

// TestLastingPairs starts every pair of lasting faults together, in each situation. pairWatch has
// the checks. It runs a sample, or all cases if CAIRN_LASTING is "all" or "long". The seed selects
// the order of the faults, the time of the election, and which cases always outlast the budget. With
// "long", all do.
func TestLastingPairs(t *testing.T) {
	sample := []string{"kill+nfs-port/election", "client-link+pool-slow/drain", "pool-missing+replica-links/plain", "mtu+pool-error/plain"}
	m, mode := newMatrix(t), os.Getenv("CAIRN_LASTING")
	for _, c := range testshard.Select(t, listPairs(m.seed)) {
		if mode == "" && !slices.Contains(sample, c.name) {
			continue
		}
		c.outlastsBudget = c.outlastsBudget && mode != "" || mode == "long"
		t.Run(c.name, func(t *testing.T) {
			replay.Parallel(t)
			dir := newScratchDir(t)
			replay.Test(t, uint64(m.seed), func(t *testing.T) { c.run(newSimulatedCluster(t, uint64(m.seed), dir), dir) })
			for _, f := range c.findings {
				m.report(t, f.text, f.state)
			}
			m.cases.Add(1)
		})
	}
}

// injectedFault is a lasting fault on one node.
type injectedFault struct {
	lastingFault
	name, node string
	peers      []string
}

type pairCase struct {
	lastingCase
	name, situation string
	faults          []injectedFault
	electionDelay   time.Duration
	outlastsBudget  bool // even if no share has used its budget
}

func listPairs(seed int) (all []*pairCase) {
	// The loss of a zone is the pair of two power failures.
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(lastingFaults)), func(name string) bool { return name == "zone" })
	for _, situation := range []string{plain, drain, election, oneNode} {
		for i, a := range names {
			for j, b := range names[i:] {
				nodes := []string{firstVictim, secondVictim}
				if situation == oneNode {
					// One fault of a part hides another. So does a node that is down, or has lost several links.
					x, y := lastingFaults[a], lastingFaults[b]
					if nodes[1] = firstVictim; x.part == wholeNode || y.part == wholeNode || x.part == y.part || a == "replica-links" || b == "replica-links" {
						continue
					}
				}
				c := &pairCase{name: a + "+" + b + "/" + situation, situation: situation, electionDelay: scale * time.Duration(2+(seed+i+j)%8) * time.Second}
				for k, name := range rotated([]string{a, b}, seed+i+j) {
					c.faults = append(c.faults, injectedFault{lastingFaults[name], name, nodes[k], pairPeers[name][nodes[k]]})
				}
				c.outlastsBudget = (seed+len(all))%longCaseEvery == 0
				all = append(all, c)
			}
		}
	}
	return all
}

func (c *pairCase) run(w *world, dir string) {
	defer w.shutDown()
	c.users = &users{world: w}
	c.ctx, c.stop = context.WithCancel(context.Background())
	defer c.stopUsers()
	watch := &pairWatch{pairCase: c}
	if !c.setUp(dir) || c.situation == election && !c.transferLeadership(c.machineNamed(firstVictim)) || !watch.start() {
		return
	}
	if c.situation == drain {
		c.mustApply(&fsm.DrainNode{Node: c.machineNamed(drainedNode).process.self, Draining: true})
	}
	for _, f := range c.faults {
		c.logEvent("fault", "%s on %s %s", f.name, f.node, f.peers)
		f.inject(&c.lastingCase, c.machineNamed(f.node), f.peers)
	}
	if c.situation == election {
		c.running.Go(c.changeLeader)
	}
	watch.run()
	for _, m := range c.machines { // A crash waits for the calls of the pool.
		m.store.repair()
	}
}

func (c *pairCase) setUp(dir string) bool {
	c.diskFaultPercent, c.hasAddresses, c.isFrugal, c.machines = 0, true, true, nil
	for i := range 5 {
		c.machines = append(c.machines, c.newMachine(i+1, dir))
	}
	if !c.bootstrapCluster() {
		return false
	}
	c.createLastingTypes(10 * time.Second)
	for i, s := range pairShares {
		var hosts []*machine
		for _, name := range s.nodes {
			hosts = append(hosts, c.machineNamed(name))
		}
		c.createWithAddress(s.id, s.isVolume, i, hosts)
		if s.isVolume {
			c.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{
				ID: cairn.RuleID(c.newToken()), Share: s.id, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, hostSecret),
			}})
		}
	}
	return true
}

// changeLeader makes the leader, or the next one if there is none, pass its role to a healthy node.
func (c *pairCase) changeLeader() {
	for delay := c.electionDelay; c.sleep(delay); delay = scale * time.Second {
		for _, p := range c.reachableProcesses() {
			to := c.machineNamed(map[bool]string{true: "n5", false: "n1"}[p.name == "n1"])
			if p.member.IsLeader() && p.member.TransferLeadership(c.ctx, to.process.self) == nil {
				c.logEvent("transfer", "leadership transfer from %s to %s", p.name, to.name)
				return
			}
		}
	}
}

// createLastingTypes creates the types "ha" and "sync".
func (w *world) createLastingTypes(syncInterval time.Duration) {
	shareType := cairn.ShareType{
		Name: "ha", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true,
		Specs: map[string]string{replica.IntervalSpec: (scale * syncInterval).String()},
	}
	volumeType := cairn.NewMirroredType()
	volumeType.Name = "sync"
	for _, kind := range []cairn.ShareType{shareType, volumeType} {
		kind.RebuildAfter = int64(scale * lasting.RebuildAfter)
		w.mustApply(&fsm.CreateType{Type: kind})
	}
}

// createWithAddress creates a synchronous volume or an NFS share, with the service address of number n.
func (w *world) createWithAddress(id cairn.ShareID, isVolume bool, n int, hosts []*machine) {
	create := fsm.CreateShare{Share: cairn.Share{
		ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolNFS, Type: "ha", Size: 1 << 30,
	}}
	if s := &create.Share; isVolume {
		s.Format, s.Protocol, s.Type, s.Size = cairn.FormatBlock, cairn.ProtocolNBD, "sync", volumeSize
	}
	for _, m := range hosts {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint(id, "-", m.name)), Pool: cairn.MakePoolID(m.process.self, "tank")})
	}
	w.mustApply(&fsm.CreateFencedShare{Create: create, Address: fmt.Sprintf("10.1.0.%d/24", n+1)})
}
