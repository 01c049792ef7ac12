package virtual

import "slices"

// lastingFaults has the names of package fault. Each function breaks one machine.
var lastingFaults = map[string]func(c *lastingCase, m *machine, peers []string){
	"kill":  func(c *lastingCase, m *machine, _ []string) { c.killProcess(m, false) },
	"power": cutPower,
	"zone":  cutPower,
	"stall": func(c *lastingCase, m *machine, _ []string) {
		m.hangLogDisk()
		c.network.changeConnectivity(func() { c.network.paused[m.name] = true })
	},
	"partition":     isolateFromPeers(true, true),
	"mute":          isolateFromPeers(true, false),
	"deaf":          isolateFromPeers(false, true),
	"link":          isolateFromPeers(true, true),
	"replica-links": isolateFromPeers(true, true),
	"firewall": func(c *lastingCase, m *machine, _ []string) {
		c.network.changeConnectivity(func() { c.network.firewalled[m.address] = true })
	},
	"mtu": func(c *lastingCase, m *machine, _ []string) {
		c.network.changeConnectivity(func() { c.network.smallMTU[m.name] = true })
	},
	"hang":       func(_ *lastingCase, m *machine, _ []string) { m.hangLogDisk() },
	"full-log":   func(_ *lastingCase, m *machine, _ []string) { m.logDiskFull.Store(true) },
	"pool-error": func(_ *lastingCase, m *machine, _ []string) { m.store.hasFailed.Store(true) },
	"pool-hang": func(_ *lastingCase, m *machine, _ []string) {
		hung := make(chan struct{})
		m.store.hung.Store(&hung)
	},
	"pool-missing": func(c *lastingCase, m *machine, _ []string) {
		c.killProcess(m, true)
		m.isPoolMissing = true
		c.startMachine(m)
	},
}

func cutPower(c *lastingCase, m *machine, _ []string) { c.killProcess(m, true) }

// isolateFromPeers returns a function that blocks the traffic between a machine and its peers. Without
// peers, it affects all other machines.
func isolateFromPeers(outgoing, incoming bool) func(*lastingCase, *machine, []string) {
	return func(c *lastingCase, m *machine, peers []string) {
		c.network.changeConnectivity(func() {
			for _, other := range c.machines {
				if other != m && (peers == nil || slices.Contains(peers, other.name)) {
					c.network.blocked[[2]string{m.name, other.name}] = outgoing
					c.network.blocked[[2]string{other.name, m.name}] = incoming
				}
			}
		})
	}
}

func (c *lastingCase) repairPool(m *machine) {
	m.store.hasFailed.Store(false)
	if hung := m.store.hung.Swap(nil); hung != nil {
		close(*hung)
	}
	if m.isPoolMissing && m.process != nil {
		c.killProcess(m, false)
	}
	m.isPoolMissing = false
}
