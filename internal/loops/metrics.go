package loops

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
)

// Collector is a prometheus.Collector for a node's background loops. Its labels contain no names of
// user resources.
type Collector struct {
	tracker              *Tracker
	failing, lastSuccess *prometheus.Desc
}

// NewCollector returns the collector of a tracker.
func NewCollector(t *Tracker) *Collector {
	labels := []string{"loop"}
	return &Collector{
		tracker:     t,
		failing:     prometheus.NewDesc("cairn_loop_failing", "Background loops of this kind whose last run failed or has stalled.", labels, nil),
		lastSuccess: prometheus.NewDesc("cairn_loop_last_success_timestamp_seconds", "When a background loop of this kind last ran without an error.", labels, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(out chan<- *prometheus.Desc) {
	out <- c.failing
	out <- c.lastSuccess
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(out chan<- prometheus.Metric) {
	for loop, sum := range c.tracker.Summaries() {
		if loop == cairn.LoopPath { // Only some of its failures affect health.
			continue
		}
		out <- prometheus.MustNewConstMetric(c.failing, prometheus.GaugeValue, float64(sum.Failing), string(loop))
		if !sum.LastSuccess.IsZero() {
			out <- prometheus.MustNewConstMetric(c.lastSuccess, prometheus.GaugeValue, float64(sum.LastSuccess.Unix()), string(loop))
		}
	}
}
