package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// mirrorMetrics describes the synchronous volumes whose primary is on this node.
type mirrorMetrics struct {
	copies, minCopies, state, latency, compared, total *prometheus.Desc
	scrubbedAt, repaired, different                    *prometheus.Desc
}

func newMirrorMetrics() mirrorMetrics {
	const project, resource, pool = "project", "resource", "pool"
	return mirrorMetrics{
		copies:    newDesc("volume_copies", "Replicas of a synchronous volume that are in sync, with the active one, on the node that serves it.", project, resource),
		minCopies: newDesc("volume_min_copies", "Replicas in sync below which the hosts of a synchronous volume wait.", project, resource),
		state:     newDesc("mirror_state", "1 for the state of a mirror: in_sync, catching_up or out_of_sync.", project, resource, pool, "state"),
		latency:   newDesc("mirror_latency_seconds", "Moving average of the time until a mirror that is in sync acknowledges a write.", project, resource, pool),
		compared:  newDesc("mirror_compared_bytes", "Bytes that a mirror has compared in its current catch-up.", project, resource, pool),
		total:     newDesc("mirror_to_compare_bytes", "Estimated bytes that a mirror has to compare in its current catch-up.", project, resource, pool),

		scrubbedAt: newDesc("volume_scrub_timestamp_seconds", "When the last complete scrub of a synchronous volume ended; absent before the first.", project, resource),
		repaired:   newDesc("volume_scrub_repaired_bytes", "Bytes that the last complete scrub has repaired.", project, resource),
		different:  newDesc("volume_different_bytes", "Bytes that a scrub could not repair.", project, resource),
	}
}

func (m *mirrorMetrics) describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{m.copies, m.minCopies, m.state, m.latency, m.compared, m.total, m.scrubbedAt, m.repaired, m.different} {
		out <- desc
	}
}

// collect emits the series of a volume that this node serves. It does nothing for other kinds of
// shares.
func (m *mirrorMetrics) collect(node *Node, v *fsm.View, share *cairn.Share, out chan<- prometheus.Metric) {
	set := v.MirrorSet(share.ID)
	if set == nil {
		return
	}
	emitGauge(out, m.copies, float64(len(set.Members)), shareLabels(share)...)
	emitGauge(out, m.minCopies, float64(set.MinCopies), shareLabels(share)...)
	emitGauge(out, m.different, float64(set.Scrub.Differences.Bytes), shareLabels(share)...)
	if last := &set.Scrub.Last; last.EndedAt != 0 {
		emitGauge(out, m.scrubbedAt, float64(last.EndedAt)/1e9, shareLabels(share)...)
		emitGauge(out, m.repaired, float64(last.Progress.RepairedBytes), shareLabels(share)...)
	}
	measured := make(map[cairn.ReplicaID]mirror.MirrorStatus)
	for _, status := range node.Mirrors(share.Active) {
		measured[status.Replica] = status
	}
	for r := range v.ReplicasOf(share.ID) {
		if r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present || r.IsAsync {
			continue
		}
		labels, status, state := append(shareLabels(share), poolName(v, r.Pool)), measured[r.ID], cairn.MirrorOutOfSync
		switch {
		case r.State == cairn.ReplicaInSync:
			if state = cairn.MirrorInSync; status.Latency > 0 {
				emitGauge(out, m.latency, status.Latency.Seconds(), labels...)
			}
		case status.IsCatchingUp:
			state = cairn.MirrorCatchingUp
			emitGauge(out, m.compared, float64(status.Compared), labels...)
			emitGauge(out, m.total, float64(status.Total), labels...)
		}
		emitGauge(out, m.state, 1, append(labels, string(state))...)
	}
}
