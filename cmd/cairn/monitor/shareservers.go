package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
)

// ShareServers is a prometheus.Collector that counts share servers. Only the leader exports the
// counts.
type ShareServers struct {
	node    Node
	servers *prometheus.Desc
}

// NewShareServers returns a collector of share servers.
func NewShareServers(node Node) *ShareServers {
	return &ShareServers{node, newDesc("share_servers", "Number of share servers by status, on the leader.", "status")}
}

// Describe implements prometheus.Collector.
func (c *ShareServers) Describe(out chan<- *prometheus.Desc) { out <- c.servers }

// Collect implements prometheus.Collector.
func (c *ShareServers) Collect(out chan<- prometheus.Metric) {
	if !c.node.Leads() {
		return
	}
	counts := map[cairn.ServerStatus]int{cairn.ServerStarting: 0, cairn.ServerActive: 0, cairn.ServerUpdating: 0, cairn.ServerError: 0, cairn.ServerDeleting: 0}
	for server := range c.node.State.View().ShareServers("") {
		counts[server.Status()]++
	}
	for status, count := range counts {
		emitGauge(out, c.servers, float64(count), string(status))
	}
}
