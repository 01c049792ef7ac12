package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Pools is a prometheus.Collector for the node's own pools. Its labels contain no names of user
// resources.
type Pools struct {
	node                                            Node
	size, free, provisioned, provisionable, healthy *prometheus.Desc
	calls, repaired                                 *prometheus.Desc
}

// NewPools returns a collector of pool metrics.
func NewPools(node Node) *Pools {
	return &Pools{
		node:          node,
		size:          newDesc("pool_size_bytes", "Size of a pool.", "pool"),
		free:          newDesc("pool_free_bytes", "Free space of a pool; absent while the pool is unresponsive.", "pool"),
		provisioned:   newDesc("pool_promised_bytes", "Sum of the sizes of shares and volumes in a pool.", "pool"),
		provisionable: newDesc("pool_promisable_bytes", "Capacity that a pool may allocate: its unreserved size times the over-subscription ratio.", "pool"),
		healthy:       newDesc("pool_healthy", "0 if a pool has a fault, such as a missing disk.", "pool"),
		repaired:      newDesc("pool_repaired_bytes_total", "Damaged bytes of synchronous volumes that reads and scrubs have repaired in a pool.", "pool"),
		calls:         newDesc("driver_call_duration_seconds", "Calls to the driver of a pool, and how long they took.", "pool", "verb", "outcome"),
	}
}

// Describe implements prometheus.Collector.
func (p *Pools) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{p.size, p.free, p.provisioned, p.provisionable, p.healthy, p.calls, p.repaired} {
		out <- desc
	}
}

// Collect implements prometheus.Collector.
func (p *Pools) Collect(out chan<- prometheus.Metric) {
	v, free := p.node.State.View(), p.node.Free()
	for pool := range v.PoolsOf(p.node.ID) {
		name := poolName(v, pool.ID)
		emitGauge(out, p.size, float64(pool.Total), name)
		if bytes, known := free[pool.ID]; known {
			emitGauge(out, p.free, float64(bytes), name)
		}
		emitGauge(out, p.provisioned, float64(v.Provisioned(pool.ID)), name)
		emitGauge(out, p.provisionable, float64(pool.Provisionable()), name)
		healthy := 0.0
		if pool.Fault.Healthy() {
			healthy = 1
		}
		emitGauge(out, p.healthy, healthy, name)
		out <- prometheus.MustNewConstMetric(p.repaired, prometheus.CounterValue, float64(pool.RepairedBytes), name)
		for kind, total := range p.node.Calls(pool.ID) {
			out <- prometheus.MustNewConstSummary(p.calls, total.Calls, total.Took.Seconds(), nil, name, kind.Verb, kind.Outcome)
		}
	}
}

// poolName returns a pool's name as NODE/POOL, the form that commands accept.
func poolName(v *fsm.View, id cairn.PoolID) string {
	node, pool := id.Split()
	if row := v.Node(node); row != nil {
		return row.Name + "/" + pool
	}
	return string(id)
}
