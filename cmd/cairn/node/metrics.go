package node

import (
	"context"
	"iter"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/monitor"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/internal/loops"
)

// sample is a metric whose value is read at scrape time.
type sample struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	read func() float64
}

// samples is a prometheus.Collector for values that other components already count.
type samples []sample

// Describe implements prometheus.Collector.
func (s samples) Describe(out chan<- *prometheus.Desc) {
	for _, one := range s {
		out <- one.desc
	}
}

// Collect implements prometheus.Collector.
func (s samples) Collect(out chan<- prometheus.Metric) {
	for _, one := range s {
		out <- prometheus.MustNewConstMetric(one.desc, one.kind, one.read())
	}
}

func newCallbackMetric(kind prometheus.ValueType, name, help string, read func() float64) sample {
	return sample{prometheus.NewDesc("cairn_"+name, help, nil, nil), kind, read}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// newRegistry creates a Prometheus registry with the node's metrics. The API server registers
// further metrics in it.
func newRegistry(n *Node, files *webdav.Exporter) *prometheus.Registry {
	member, runtime, actor, gw := n.member, n.runtime, n.actor, n.gateway
	gauge, counter := prometheus.GaugeValue, prometheus.CounterValue
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		samples{
			newCallbackMetric(gauge, "raft_leader", "1 on the Raft leader.", func() float64 { return boolToFloat(member.IsLeader()) }),
			newCallbackMetric(gauge, "lease_valid", "1 while this node holds a lease.", func() float64 { return boolToFloat(member.LeaseValid()) }),
			newCallbackMetric(gauge, "lease_margin_seconds", "Shortest time that was left of this node's lease at a renewal in the last half minute; 0 if it was lost.",
				func() float64 { return max(0, member.LeaseMargin().Seconds()) }),
			newCallbackMetric(counter, "failovers_total", "Shares and volumes that this node, as the leader, has failed over.", func() float64 { return float64(n.failover.Failovers()) }),
			newCallbackMetric(gauge, "state_index", "Last log entry that is part of the state.", func() float64 { return float64(member.View().Index()) }),
			newCallbackMetric(gauge, "state_diverged", "1 if the state differs from the leader's.", func() float64 {
				_, diverged := member.Machine().Divergence()
				return boolToFloat(diverged)
			}),
			newCallbackMetric(gauge, "actors_queued", "Actors that wait to run.", func() float64 { return float64(runtime.Stats().Queued) }),
			newCallbackMetric(gauge, "actors_running", "Reconcile runs in progress.", func() float64 { return float64(runtime.Stats().Running) }),
			newCallbackMetric(gauge, "actors_slow", "Reconcile runs that have been in progress for a long time.", func() float64 { return float64(runtime.Stats().Slow) }),
			newCallbackMetric(counter, "actors_passes_total", "Reconcile runs that have finished.", func() float64 { return float64(runtime.Stats().Passes) }),
			newCallbackMetric(counter, "actors_failures_total", "Reconcile runs that failed.", func() float64 { return float64(runtime.Stats().Failures) }),
			newCallbackMetric(counter, "actors_panics_total", "Reconcile runs that panicked.", func() float64 { return float64(runtime.Stats().Panics) }),
			newCallbackMetric(gauge, "orphans", "Complete objects on the pools that belong to no share.", func() float64 { return float64(len(actor.Orphans())) }),
			newCallbackMetric(counter, "webdav_requests_total", "Requests for shares and snapshots.", func() float64 { return float64(files.Counters().Requests) }),
			newCallbackMetric(counter, "webdav_refused_total", "Requests answered with a status of 400 or more.", func() float64 { return float64(files.Counters().Refused) }),
			newCallbackMetric(counter, "webdav_received_bytes_total", "Bytes of request bodies.", func() float64 { return float64(files.Counters().BytesIn) }),
			newCallbackMetric(counter, "webdav_sent_bytes_total", "Bytes of response bodies.", func() float64 { return float64(files.Counters().BytesOut) }),
			newCallbackMetric(counter, "gateway_forwarded_total", "Requests that were forwarded to another node and got a response.", func() float64 { return float64(gw.Counters().Forwarded) }),
			newCallbackMetric(counter, "gateway_waited_total", "Requests that had to wait because no node served the share.", func() float64 { return float64(gw.Counters().Waited) }),
			newCallbackMetric(counter, "gateway_refused_total", "Requests that no node served in time.", func() float64 { return float64(gw.Counters().Refused) }),
			newCallbackMetric(counter, "gateway_lost_total", "Requests whose connection to another node broke before the response.", func() float64 { return float64(gw.Counters().Lost) }),
		},
		monitor.NewPools(n.storageMetricsSources()),
		monitor.NewShareServers(n.storageMetricsSources()),
		loops.NewCollector(&n.loops),
	)
	return registry
}

// storageMetricsSources returns the data sources for the storage metrics collectors.
func (n *Node) storageMetricsSources() monitor.Node {
	return monitor.Node{
		ID: n.member.Identity().Node, State: n.member, Leads: n.member.IsLeader, Free: n.free.Bytes, Usage: n.meter.Read, IO: n.io.Read, Mirrors: n.actor.MirrorStatus,
		Lags: func() map[cairn.ReplicaID]time.Duration {
			lags := make(map[cairn.ReplicaID]time.Duration)
			// Passing nil selects all replicas on this node.
			for _, state := range n.actor.SyncStates(context.Background(), nil) {
				if !state.AsOf.IsZero() {
					lags[state.Replica] = max(0, time.Since(state.AsOf))
				}
			}
			return lags
		},
		Calls: func(id cairn.PoolID) iter.Seq2[calls.Kind, calls.Total] {
			if p := n.pools.Find(id); p != nil {
				if driver, ok := p.Driver().(interface{ Calls() *calls.Calls }); ok {
					return driver.Calls().Totals
				}
			}
			return func(func(calls.Kind, calls.Total) bool) {}
		},
	}
}
