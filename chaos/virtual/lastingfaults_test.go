package virtual

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// lastingFault breaks one part of a machine. Its fields say what an operator may expect, whatever
// the cluster decides.
type lastingFault struct {
	part     faultyPart
	reasons  []cairn.Reason // Health names the fault with one of these.
	canServe bool           // Clients could still use a replica on the machine.
	inject   func(c *lastingCase, m *machine, peers []string)
}

type faultyPart int

const (
	wholeNode faultyPart = iota
	someLinks
	poolDisk
	fileServer
	clientLink
	clientPort
)

// explains reports whether a condition that names the fault's node is true.
func (f lastingFault) explains(c cairn.Condition) bool {
	return f.part == wholeNode || slices.Contains(f.reasons, c.Reason) || f.part == poolDisk && c.Resource.Kind == cairn.KindPool ||
		f.part == someLinks && c.Reason == cairn.ReasonNodeDown // The leader marks a node down that it blames.
}

func nodeFault(inject func(*lastingCase, *machine, []string)) lastingFault {
	return lastingFault{wholeNode, []cairn.Reason{cairn.ReasonNodeDown, cairn.ReasonNodeUnreachable, cairn.LoopState.Reason()}, false, inject}
}

func partFault(part faultyPart, reason cairn.Reason, inject func(*machine)) lastingFault {
	return lastingFault{part, []cairn.Reason{reason}, false, func(_ *lastingCase, m *machine, _ []string) { inject(m) }}
}

var brokenLinks = lastingFault{someLinks, []cairn.Reason{cairn.ReasonLinkBroken, cairn.ReasonNodeUnreachable}, true, isolateFromPeers(true, true)}

// lastingFaults has the names of package fault, and client-firewall.
var lastingFaults = map[string]lastingFault{
	"kill":  nodeFault(func(c *lastingCase, m *machine, _ []string) { c.killProcess(m, false) }),
	"power": nodeFault(cutPower),
	"zone":  nodeFault(cutPower),
	"stall": nodeFault(func(c *lastingCase, m *machine, _ []string) {
		m.hangLogDisk()
		c.network.changeConnectivity(func() { c.network.paused[m.name] = true })
	}),
	"partition":     nodeFault(isolateFromPeers(true, true)),
	"mute":          nodeFault(isolateFromPeers(true, false)),
	"deaf":          nodeFault(isolateFromPeers(false, true)),
	"link":          brokenLinks,
	"replica-links": brokenLinks,
	"firewall": nodeFault(func(c *lastingCase, m *machine, _ []string) {
		c.network.changeConnectivity(func() { c.network.firewalled[m.address] = true })
	}),
	"mtu": nodeFault(func(c *lastingCase, m *machine, _ []string) {
		c.network.changeConnectivity(func() { c.network.smallMTU[m.name] = true })
	}),
	"hang":       nodeFault(func(_ *lastingCase, m *machine, _ []string) { m.hangLogDisk() }),
	"full-log":   nodeFault(func(_ *lastingCase, m *machine, _ []string) { m.logDiskFull.Store(true) }),
	"pool-error": partFault(poolDisk, cairn.ReasonPoolFault, func(m *machine) { m.store.hasFailed.Store(true) }),
	"pool-hang": partFault(poolDisk, cairn.ReasonPoolFault, func(m *machine) {
		hung := make(chan struct{})
		m.store.hung.Store(&hung)
	}),
	// The node is down while it restarts.
	"pool-missing": {wholeNode, []cairn.Reason{cairn.ReasonPoolFault}, false, func(c *lastingCase, m *machine, _ []string) {
		c.killProcess(m, true)
		m.isPoolMissing = true
		c.startMachine(m)
	}},
	"pool-slow":       {poolDisk, []cairn.Reason{cairn.ReasonPoolSlow}, true, func(_ *lastingCase, m *machine, _ []string) { m.store.isSlow.Store(true) }},
	"nfs-port":        partFault(fileServer, cairn.LoopServe.Reason(), func(m *machine) { m.isServerBroken.Store(true) }),
	"client-link":     partFault(clientLink, cairn.LoopLink.Reason(), func(m *machine) { m.isLinkDown.Store(true) }),
	"client-firewall": partFault(clientPort, cairn.LoopPort.Reason(), func(m *machine) { m.isPortBlocked.Store(true) }),
}

func cutPower(c *lastingCase, m *machine, _ []string) { c.killProcess(m, true) }

// isolateFromPeers returns a function that blocks the traffic between a machine and its peers. Without
// peers, it affects all other machines.
func isolateFromPeers(outgoing, incoming bool) func(*lastingCase, *machine, []string) {
	return func(c *lastingCase, m *machine, peers []string) {
		c.network.changeConnectivity(func() {
			for _, other := range c.machines {
				if other != m && (peers == nil || slices.Contains(peers, other.name)) {
					out, in := [2]string{m.name, other.name}, [2]string{other.name, m.name}
					c.network.blocked[out], c.network.blocked[in] = c.network.blocked[out] || outgoing, c.network.blocked[in] || incoming
				}
			}
		})
	}
}

func (s *poolStore) repair() {
	s.hasFailed.Store(false)
	s.isSlow.Store(false)
	if hung := s.hung.Swap(nil); hung != nil {
		close(*hung)
	}
}

// repairParts ends the faults of a machine that healAllFaults does not.
func (c *lastingCase) repairParts(m *machine) {
	m.store.repair()
	m.isServerBroken.Store(false)
	m.isLinkDown.Store(false)
	m.isPortBlocked.Store(false)
	if m.isPoolMissing && m.process != nil {
		c.killProcess(m, false)
	}
	m.isPoolMissing = false
}
