package monitor

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/usage"
)

// maxShares limits how many of a node's shares and volumes get their own series. Beyond it, only
// the fullest shares and the standbys with the largest lag are exported.
const maxShares = 10_000

// maxReadingAge is the age at which a usage measurement is no longer exported.
const maxReadingAge = time.Hour

// Shares is a prometheus.Collector for shares and volumes. Its labels name user resources, so
// access to it must be restricted.
type Shares struct {
	node                                Node
	size, used, lag, transition, faults *prometheus.Desc
	mirrors                             mirrorMetrics
	io                                  ioMetrics

	mu       sync.Mutex
	deleting map[cairn.ShareID]time.Time // when each share was first seen in the deleting status
}

// NewShares returns a collector of share and volume metrics.
func NewShares(node Node) *Shares {
	labels := []string{"project", "resource"}
	return &Shares{
		node:       node,
		mirrors:    newMirrorMetrics(),
		io:         newIOMetrics(labels),
		size:       newDesc("share_size_bytes", "Size of a share or volume, on the node that serves it.", labels...),
		used:       newDesc("share_used_bytes", "Data in a share or volume, without its snapshots; absent if it is not known.", labels...),
		lag:        newDesc("replica_lag_seconds", "Replication lag of a standby, on the node of the standby.", append(labels, "pool")...),
		transition: newDesc("share_transition_seconds", "How long a share or volume has been changing its state, on the leader.", append(labels, "status")...),
		faults:     newDesc("share_fault", "1 for a share or volume with a fault, on the leader.", append(labels, "code")...),
	}
}

// Describe implements prometheus.Collector.
func (s *Shares) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{s.size, s.used, s.lag, s.transition, s.faults} {
		out <- desc
	}
	s.mirrors.describe(out)
	s.io.describe(out)
}

// reading is one measured value of a share.
type reading struct {
	share *cairn.Share
	pool  string
	value float64 // measured value; negative if unknown
}

// topReadings limits a list of share measurements to maxShares entries. It keeps those that the
// rank function scores highest.
func topReadings(all []reading, rank func(reading) float64) []reading {
	if len(all) > maxShares {
		slices.SortFunc(all, func(a, b reading) int { return cmp.Compare(rank(b), rank(a)) })
		all = all[:maxShares]
	}
	return all
}

// Collect implements prometheus.Collector.
func (s *Shares) Collect(out chan<- prometheus.Metric) {
	v := s.node.State.View()
	used, lags := s.localUsageAndLag(v)
	for _, r := range topReadings(used, func(r reading) float64 { return r.value / float64(r.share.Size) }) {
		emitGauge(out, s.size, float64(r.share.Size), shareLabels(r.share)...)
		s.mirrors.collect(&s.node, v, r.share, out)
		s.io.collect(&s.node, r.share, len(used), out)
		if r.value >= 0 {
			emitGauge(out, s.used, r.value, shareLabels(r.share)...)
		}
	}
	for _, r := range topReadings(lags, func(r reading) float64 { return r.value }) {
		// The pool label is needed because a moving share may have two replicas on one node.
		emitGauge(out, s.lag, r.value, append(shareLabels(r.share), r.pool)...)
	}
	if s.node.Leads() {
		s.collectLeaderMetrics(v, out)
	}
}

// shareLabels returns the Prometheus label values for a share: its project and its KIND/NAME
// reference. `cairn why` accepts both as they are.
func shareLabels(share *cairn.Share) []string {
	return []string{string(share.Project), share.Ref().String()}
}

// localUsageAndLag returns the used bytes of this node's active replicas and the lag of its
// standbys.
func (s *Shares) localUsageAndLag(v *fsm.View) (used, lags []reading) {
	lagByReplica := s.node.Lags()
	for r := range v.ReplicasOn(s.node.ID) {
		share := v.Share(r.Share)
		if share == nil || share.Bin.At != 0 {
			continue
		}
		lag, known := lagByReplica[r.ID]
		switch {
		case r.ID == share.Active:
			value := -1.0
			if found, ok := s.node.Usage(r.Pool, usage.Place{Replica: r.ID}); ok && time.Since(found.At) < maxReadingAge {
				value = float64(found.Bytes)
			}
			used = append(used, reading{share: share, value: value})
		case known && v.MirrorSet(share.ID) == nil:
			lags = append(lags, reading{share, poolName(v, r.Pool), lag.Seconds()})
		}
	}
	return used, lags
}

// collectLeaderMetrics emits the faults and status transitions of shares. Only the leader calls it,
// so that each share has one series instead of one per node.
func (s *Shares) collectLeaderMetrics(v *fsm.View, out chan<- prometheus.Metric) {
	s.mu.Lock()
	defer s.mu.Unlock()
	deleting, sent, now := make(map[cairn.ShareID]time.Time), 0, time.Now()
	for share := range v.Shares("") {
		if sent >= maxShares {
			break
		}
		if share.Bin.At != 0 { // Skip shares in the recycle bin, whose names may duplicate those of other shares.
			continue
		}
		if !share.Fault.Healthy() {
			emitGauge(out, s.faults, 1, append(shareLabels(share), string(share.Fault.Code))...)
			sent++
		}
		task := v.Task(share.ID)
		var since time.Time
		switch {
		case share.Status == cairn.StatusDeleting:
			// Use the time at which this node first saw the deletion, because the replicated state
			// does not record its start.
			if since = s.deleting[share.ID]; since.IsZero() {
				since = now
			}
			deleting[share.ID] = since
		case task.Running():
			since = time.Unix(0, task.StartedAt)
		case share.Status == cairn.StatusCreating:
			since = time.Unix(0, share.CreatedAt)
		default:
			continue
		}
		emitGauge(out, s.transition, max(0, now.Sub(since).Seconds()), append(shareLabels(share), cairn.ManilaStatus(share, task))...)
		sent++
	}
	s.deleting = deleting
}
