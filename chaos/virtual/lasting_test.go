package virtual

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/internal/lasting"
	"github.com/cairn-storage/cairn/drivers"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// TestLasting starts each fault on each target, and then a second one. Neither ends before the
// checks of package lasting have run. It runs a sample, or all cases if CAIRN_LASTING is "all".
func TestLasting(t *testing.T) {
	const sampleEvery = 23
	m, n := newMatrix(t), 0
	for _, fault := range testshard.Select(t, slices.Sorted(maps.Keys(lastingFaults))) {
		for _, target := range lasting.Targets() {
			if n++; os.Getenv("CAIRN_LASTING") != "all" && (n+m.seed)%sampleEvery != 0 {
				continue
			}
			t.Run(fault+"/"+target, func(t *testing.T) {
				replay.Parallel(t)
				dir, c := newScratchDir(t), &lastingCase{}
				replay.Test(t, uint64(m.seed), func(t *testing.T) { c.run(newSimulatedCluster(t, uint64(m.seed), dir), dir, fault, target) })
				for _, f := range c.findings {
					m.report(t, f.text, f.state)
				}
				m.cases.Add(1)
			})
		}
	}
}

// lastingCase has six nodes in three zones. At first, n1 is the leader and has no replica, n2 serves
// both the volume and the share, and n3 has a replica of both.
type lastingCase struct {
	nemesis
	checks   lasting.Cluster
	findings []finding
	calls    atomic.Int64
	faulty   []*machine // clients do not use their API; guarded by users.mu
}

func (c *lastingCase) run(w *world, dir, fault, target string) {
	defer w.shutDown()
	if !c.setUp(w, dir) {
		return
	}
	defer c.stopUsers()
	if target == lasting.LeadingPrimary && !c.transferLeadership(c.machines[1]) {
		return
	}
	if c.watch("", fault, target) {
		c.watch("second fault: ", lasting.SecondFault(fault), lasting.Primary)
	}
	c.checkSafety()
}

func (c *lastingCase) setUp(w *world, dir string) bool {
	w.diskFaultPercent, w.hasAddresses, w.machines = 0, true, nil
	for i := range 6 {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
		w.machines[i].zone = fmt.Sprint("zone-", i%3+1)
	}
	if !w.bootstrapCluster() {
		return false
	}
	w.issueAdministrator()
	w.createLastingTypes(2 * time.Second)
	w.shares = []cairn.ShareID{"s1"}
	w.createWithAddress(w.shares[0], false, 0, w.machines[1:3])
	w.createWithAddress(volumeID, true, 1, w.machines[1:4])
	w.volume = &volumeHistory{}
	if !w.waitFor("the volume serves its host", scale*time.Minute, func() bool {
		w.leader().attachHost(w.t.Context())
		return w.isHealthy() && w.tryWriteAndRead()
	}) {
		return false
	}
	time.Sleep(scale * 3 * time.Second) // The check of a port counts only peers that have reached it once.
	c.users = w.startWriters()
	c.running.Go(c.monitorSingleWriter)
	c.running.Go(func() { c.writeRegister("register") })
	c.running.Go(func() { c.readRegisterRepeatedly("register") })
	c.checks = lasting.Cluster{
		API: c, Nodes: len(w.machines), Scale: scale, Deadline: time.Minute,
		Replicas: map[string]int{string(w.shares[0]): 2, "volume/" + string(volumeID): 3},
		Clients:  map[string]func(context.Context) error{"volume": c.writeVolume, "share": c.writeShare},
	}
	return true
}

func (c *lastingCase) transferLeadership(to *machine) bool {
	return c.waitFor(to.name+" leads", scale*time.Minute, func() bool {
		p := c.findLeader()
		if p != nil && p != to.process {
			c.logEvent("transfer", "leadership transfer from %s: %v", p.name, p.member.TransferLeadership(c.ctx, to.process.self))
		}
		return p == to.process && c.isHealthy()
	})
}

func (c *lastingCase) machineNamed(name string) *machine {
	return c.machines[slices.IndexFunc(c.machines, func(m *machine) bool { return m.name == name })]
}

// watch starts a fault, and reports whether the cluster has passed the checks.
func (c *lastingCase) watch(prefix, fault, target string) bool {
	leader := c.leader()
	v, roles := leader.member.View(), lasting.Roles{Leader: leader.name, Zones: map[string]string{}}
	for _, m := range c.machines {
		roles.Zones[m.name] = m.zone
	}
	for r := range v.ReplicasOf(volumeID) {
		if name := v.Node(r.Node).Name; r.Role == cairn.RoleActive {
			roles.Primary = name
		} else {
			roles.Mirrors = append(roles.Mirrors, name)
		}
	}
	described, began := roles.Describe(fault, target), time.Now()
	outcome, err := c.checks.Watch(c.ctx, described, func() error {
		c.logEvent("fault", "%s: %+v", fault, described)
		for _, name := range described.Victims {
			m := c.machineNamed(name)
			c.users.mu.Lock()
			c.faulty = append(c.faulty, m)
			c.users.mu.Unlock()
			lastingFaults[fault].inject(c, m, described.Peers)
		}
		return nil
	})
	if err != nil {
		c.failWithTrace("%v", err)
		return false
	}
	c.t.Logf("%s%s of %s: %s; %s", prefix, fault, described.Victims, outcome, outcome.Condition)
	for i, violation := range outcome.Violations() {
		c.findings = append(c.findings, finding{text: prefix + violation})
		if i == 0 {
			c.findings[len(c.findings)-1].state = describeHistory(c.healthyProcess().member.View(), began)
		}
	}
	return len(outcome.Violations()) == 0
}

func describeHistory(v *fsm.View, since time.Time) string {
	var b strings.Builder
	for e := range v.Events(0) {
		if at := time.Unix(0, e.At).Sub(since) / scale; at >= 0 && e.Kind != "quota.set" && e.Kind != "token.deleted" {
			fmt.Fprintf(&b, "%7.1fs %s: %s\n", at.Seconds(), e.Kind, e.Message())
		}
	}
	for condition := range v.Conditions() {
		fmt.Fprintf(&b, "%s: %s\n", condition.Resource, condition.Message)
	}
	return b.String()
}

// checkSafety repairs the nodes, because the checks need their diverged snapshots.
func (c *lastingCase) checkSafety() {
	c.logEvent("repair", "all faults end")
	for _, m := range c.machines {
		c.repairParts(m)
	}
	if !c.healAllFaults() {
		return
	}
	c.history.checkOneWriter()
	c.history.checkLinearizable()
	c.checkNodesHaveSameState() // The later checks read the state of n1, which may have just started.
	c.checkVolume()
	c.checkNoLostWrites()
}

// reachableProcesses returns the processes that respond to clients.
func (c *lastingCase) reachableProcesses() (all []*process) {
	c.users.mu.Lock()
	defer c.users.mu.Unlock()
	for _, m := range c.runningMachines() {
		if !c.network.isPaused(m.name) {
			all = append(all, m.process)
		}
	}
	return all
}

// servingProcesses returns the processes on which the I/O of a client could succeed. The files of a
// volume have no faults, so this also excludes the failed disks.
func (c *lastingCase) servingProcesses() []*process {
	return slices.DeleteFunc(c.reachableProcesses(), func(p *process) bool {
		return !p.acceptsClients() || p.store.hasFailed.Load() || p.store.hung.Load() != nil
	})
}

func (c *lastingCase) writeShare(context.Context) error {
	share, text := c.shares[0], c.newToken()
	for _, p := range c.servingProcesses() {
		if p.exporter.write(share, text, func(spec drivers.ExportSpec) {
			c.history.recordAck(ackedLine{text: text, epoch: spec.Epoch, node: p.self, at: time.Now()}, share, nil)
		}) == nil {
			return nil
		}
	}
	return errNotExported
}

func (c *lastingCase) writeVolume(context.Context) error {
	for _, p := range c.servingProcesses() {
		if conn := p.openVolume(volumeID); conn != nil {
			defer conn.Close()
			// A record is too small to notice a link that drops large frames.
			if err := conn.roundTrip(nbdclient.Request{Command: nbdclient.Write}, make([]byte, blockSize)); err != nil {
				return err
			}
			return c.writeRecord(conn)
		}
	}
	return errNotExported
}

// healthyProcess returns each process without a fault in turn.
func (c *lastingCase) healthyProcess() *process {
	all := c.reachableProcesses()
	c.users.mu.Lock()
	defer c.users.mu.Unlock()
	all = slices.DeleteFunc(all, func(p *process) bool { return slices.Contains(c.faulty, p.machine) })
	return all[int(c.calls.Add(1))%len(all)]
}

func (c *lastingCase) Cluster() pb.ClusterServiceClient {
	return pb.NewClusterServiceClient(apiConn{lastingCase: c})
}

func (c *lastingCase) Shares() pb.ShareServiceClient {
	return pb.NewShareServiceClient(apiConn{lastingCase: c})
}

// apiConn calls the API of the healthy nodes.
type apiConn struct {
	grpc.ClientConnInterface // nil, because there are no streams
	*lastingCase
}

// Invoke passes a change to the leader, provided that the node can reach it.
func (c apiConn) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	p := c.healthyProcess()
	if !strings.Contains(method, "/Get") {
		if _, err := p.member.ReadView(ctx); err != nil {
			return err
		}
		all, leader := c.reachableProcesses(), p.member.Status().Leader
		i := slices.IndexFunc(all, func(p *process) bool { return p.self == leader })
		if i < 0 {
			return fmt.Errorf("leader: %w", cairn.ErrUnavailable)
		}
		p = all[i]
	}
	result, err := p.frontEnds().native.Invoke(ctx, server.Principal{User: trialUser, FrontEnd: "test"}, method, request.(proto.Message))
	if err == nil {
		proto.Merge(response.(proto.Message), result)
	}
	return err
}
