package monitor

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
)

// Conditions is a prometheus.Collector of health conditions. Only the leader exports them, so each
// has one series. Its labels name users' resources.
type Conditions struct {
	node      Node
	condition *prometheus.Desc
}

// NewConditions returns a collector of health conditions.
func NewConditions(node Node) *Conditions {
	return &Conditions{node, newDesc("health_condition", "1 for each reason why a resource is not healthy, on the leader.", "project", "resource", "reason", "health")}
}

// Describe implements prometheus.Collector.
func (c *Conditions) Describe(out chan<- *prometheus.Desc) { out <- c.condition }

// Collect implements prometheus.Collector.
func (c *Conditions) Collect(out chan<- prometheus.Metric) {
	if !c.node.Leads() {
		return
	}
	// Skip duplicate series: two standbys can have the same condition, and a deleted share can have
	// the same name as another share.
	type series struct {
		project  cairn.ProjectID
		resource string
		reason   cairn.Reason
		health   cairn.Health
	}
	sent, v := make(map[series]bool), c.node.State.View()
	for _, condition := range slices.AppendSeq(v.CertificateConditions(time.Now()), placement.Conditions(v)) {
		s := series{condition.Project, condition.Resource.String(), condition.Reason, condition.Health}
		if !sent[s] {
			emitGauge(out, c.condition, 1, string(s.project), s.resource, string(s.reason), string(s.health))
		}
		if sent[s] = true; len(sent) == maxShares {
			return
		}
	}
}
