package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// cutLinks returns a fault that disconnects a machine from some others.
func cutLinks(from string, to ...string) func(*network) {
	return func(n *network) {
		for _, other := range to {
			n.blocked[[2]string{from, other}], n.blocked[[2]string{other, from}] = true, true
		}
	}
}

// blameCase is a lasting network fault in a cluster that n1 leads. Each machine serves one share,
// with standbys on the next two.
type blameCase struct {
	name     string
	nodes    int
	fault    func(*network)
	hasLocal bool   // the last machine also has an unreplicated share
	isBusy   bool   // the leader appends a large entry just after the fault starts
	leaders  string // the machines that may lead afterwards
	down     string // the only machine that is marked down, once, and loses its share
	moved    string // the machines whose shares move by a planned promotion
	want     string // the conditions of the nodes and links
}

func TestNetworkFaultsAreBlamed(t *testing.T) {
	for _, c := range []blameCase{
		{name: "no fault", nodes: 3, fault: func(*network) {}, leaders: "n1"},
		{name: "firewall on the leader", nodes: 3, fault: func(n *network) { n.firewalled["10.0.0.1:7450"] = true },
			leaders: "n2 n3", down: "n1", want: "n1 node_down, n1 node_unreachable"},
		{name: "firewall on a follower", nodes: 3, fault: func(n *network) { n.firewalled["10.0.0.3:7450"] = true },
			leaders: "n1", down: "n3", want: "n3 node_down, n3 node_unreachable"},
		{name: "small frames on the leader", nodes: 3, fault: func(n *network) { n.smallMTU["n1"] = true },
			leaders: "n2 n3", down: "n1", want: "n1 node_down, n1 node_unreachable"},
		{name: "small frames on a leader that cannot transfer", nodes: 3, fault: func(n *network) { n.smallMTU["n1"] = true }, isBusy: true,
			leaders: "n2 n3", down: "n1", want: "n1 node_down, n1 node_unreachable"},
		{name: "the leader receives nothing", nodes: 3, leaders: "n2 n3", down: "n1", want: "n1 node_down",
			fault: func(n *network) { n.blocked[[2]string{"n2", "n1"}], n.blocked[[2]string{"n3", "n1"}] = true, true }},
		{name: "small frames on a follower", nodes: 3, fault: func(n *network) { n.smallMTU["n3"] = true },
			leaders: "n1", down: "n3", want: "n3 node_down, n3 node_unreachable"},
		{name: "link of the leader", nodes: 3, fault: cutLinks("n1", "n3"), leaders: "n2", moved: "n1 n3", want: "virtual link_broken"},
		{name: "link between followers", nodes: 3, fault: cutLinks("n2", "n3"), leaders: "n1", moved: "n2 n3", want: "virtual link_broken"},
		{name: "a node reaches only the leader", nodes: 5, fault: cutLinks("n5", "n2", "n3", "n4"),
			leaders: "n1", down: "n5", want: "n5 node_down, n5 node_unreachable"},
		{name: "that node has an unreplicated share", nodes: 5, fault: cutLinks("n5", "n2", "n3", "n4"), hasLocal: true,
			leaders: "n1", down: "n5", want: "n5 node_unreachable"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newScratchDir(t)
			synctest.Test(t, func(t *testing.T) { c.run(t, dir) })
		})
	}
}

func (c blameCase) run(t *testing.T, dir string) {
	w := newSimulatedCluster(t, 1, dir)
	w.diskFaultPercent, w.machines = 0, nil
	for i := range c.nodes {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
	}
	defer w.shutDown()
	if !w.bootstrapCluster() {
		return
	}
	w.createShareType()
	for i, m := range w.machines {
		w.mustApply(w.newCreateShareCommand(m, w.machines[(i+1)%c.nodes], w.machines[(i+2)%c.nodes]))
	}
	if c.hasLocal {
		w.mustApply(w.newCreateShareCommand(w.machines[c.nodes-1]))
	}
	if !w.waitFor("all shares are in sync", scale*time.Minute, w.isHealthy) {
		return
	}
	time.Sleep(scale * 5 * time.Second)
	w.network.changeConnectivity(func() { c.fault(w.network) })
	if c.isBusy {
		large := &fsm.CreateType{Type: cairn.ShareType{Name: strings.Repeat("x", 2*maxSmallFrame)}}
		go func() { _, _ = w.machines[0].process.member.Apply(t.Context(), w.newCommandMeta(), large) }() // It cannot be committed.
	}

	time.Sleep(scale * 20 * time.Second)
	leader := w.findLeader()
	if leader == nil || !strings.Contains(c.leaders, leader.name) {
		w.failWithTrace("after 20 s, the leader is not among %s", c.leaders)
		return
	}
	term := leader.member.Status().Term
	if c.moved == "" { // Otherwise clients are served, and nothing is urgent.
		c.checkRoles(w, leader.member.View())
	}
	for range 4 {
		time.Sleep(scale * 15 * time.Second)
		c.checkRoles(w, leader.member.View())
		if got := networkConditions(leader.member.View()); got != c.want || leader.member.Status().Term != term {
			w.failWithTrace("conditions %q in term %d, want %q in term %d", got, leader.member.Status().Term, c.want, term)
			return
		}
	}

	w.network.changeConnectivity(func() {
		clear(w.network.blocked)
		clear(w.network.firewalled)
		clear(w.network.smallMTU)
	})
	if w.waitFor("the repair is noticed", scale*time.Minute, func() bool { return w.isHealthy() && networkConditions(leader.member.View()) == "" }) {
		c.checkRoles(w, leader.member.View())
	}
	w.reportViolations()
}

// checkRoles checks that only the faulty machine was marked down, and that only the expected
// shares have moved, each once.
func (c blameCase) checkRoles(w *world, v *fsm.View) {
	var down []string
	for event := range v.Events(0) {
		if event.Kind == "node.down" {
			down = append(down, event.Ref.Name)
		}
	}
	if got := strings.Join(down, " "); got != c.down {
		w.failWithTrace("marked down: %q, want %q", got, c.down)
	}
	for i, m := range w.machines {
		var moves, want int
		if strings.Contains(c.down+c.moved, m.name) {
			want = 1
		}
		for event := range v.Events(0) {
			if event.Ref.ID == string(w.shares[i]) && (event.Kind == "share.failover" || event.Kind == "share.promoted") {
				moves++
			}
		}
		if moves != want {
			w.failWithTrace("the share of %s has moved %d times, want %d", m.name, moves, want)
		}
	}
}

func networkConditions(v *fsm.View) string {
	var all []string
	for c := range v.Conditions() {
		if c.Resource.Kind == cairn.KindNode || c.Resource.Kind == cairn.KindCluster {
			all = append(all, fmt.Sprint(c.Resource.Name, " ", c.Reason))
		}
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}
