// Package monitor exports storage metrics to Prometheus. Each node reports its own pools and
// replicas, and only the leader reports the cluster-wide state of shares. Every series therefore
// has one source, and a scrape contacts no other node and no disk.
package monitor

import (
	"iter"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/iostat"
	"github.com/cairn-storage/cairn/usage"
)

// Node provides a node's data to the collectors. All fields but IO are required, and none of the
// functions may block.
type Node struct {
	ID    cairn.NodeID
	State interface{ View() *fsm.View }
	Leads func() bool
	// Free returns the free bytes of each responsive pool.
	Free  func() map[cairn.PoolID]int64
	Usage func(cairn.PoolID, usage.Place) (usage.Reading, bool)
	// IO returns the I/O of a replica, or false if it is not measured.
	IO func(cairn.ReplicaID) (iostat.Stats, bool)
	// Lags returns the lag of this node's standbys. It omits unknown values.
	Lags func() map[cairn.ReplicaID]time.Duration
	// Mirrors returns the state of the mirrors of a primary on this node.
	Mirrors func(primary cairn.ReplicaID) []mirror.MirrorStatus
	// Calls returns the cumulative call statistics of a pool's driver.
	Calls func(cairn.PoolID) iter.Seq2[calls.Kind, calls.Total]
}

// newDesc returns the descriptor of a metric, with the prefix cairn_.
func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("cairn_"+name, help, labels, nil)
}

func emitGauge(out chan<- prometheus.Metric, desc *prometheus.Desc, value float64, labels ...string) {
	out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}
