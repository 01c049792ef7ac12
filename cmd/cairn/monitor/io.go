package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// maxIdleShares is the number of shares on a node beyond which those that have had no I/O get no
// counters. Their zeros would more than triple the size of a scrape.
const maxIdleShares = 1000

// ioMetrics describes the I/O counters of shares and volumes.
type ioMetrics struct {
	reads, writes, readBytes, writtenBytes, seconds *prometheus.Desc
}

func newIOMetrics(labels []string) ioMetrics {
	return ioMetrics{
		reads:        newDesc("share_reads_total", "Read operations of a share or volume; absent if its I/O is not measured.", labels...),
		writes:       newDesc("share_writes_total", "Write operations of a share or volume.", labels...),
		readBytes:    newDesc("share_read_bytes_total", "Bytes read from a share or volume.", labels...),
		writtenBytes: newDesc("share_written_bytes_total", "Bytes written to a share or volume.", labels...),
		seconds:      newDesc("share_io_seconds_total", "Sum of the durations of reads and writes; absent until one has been timed.", labels...),
	}
}

func (m ioMetrics) describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{m.reads, m.writes, m.readBytes, m.writtenBytes, m.seconds} {
		out <- desc
	}
}

// collect emits the counters of a share. shares is the number of shares that the node serves.
func (m ioMetrics) collect(node *Node, share *cairn.Share, shares int, out chan<- prometheus.Metric) {
	if node.IO == nil {
		return
	}
	stats, ok := node.IO(share.Active)
	if !ok || shares > maxIdleShares && stats.Total == (iostat.Amounts{}) {
		return
	}
	labels := shareLabels(share)
	emit := func(desc *prometheus.Desc, value float64) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, value, labels...)
	}
	emit(m.reads, stats.Total.ReadOps)
	emit(m.writes, stats.Total.WriteOps)
	emit(m.readBytes, stats.Total.ReadBytes)
	emit(m.writtenBytes, stats.Total.WriteBytes)
	if stats.Total.TimedOps > 0 {
		emit(m.seconds, stats.Total.Seconds)
	}
}
