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

// maxShares bounds how many shares and volumes of a node have series of their own: the fullest, and the standbys that are furthest behind.
const maxShares = 10_000

// oldest is how old a reading may be that still counts.
const oldest = time.Hour

// Shares is a prometheus.Collector of shares and volumes. It names what users have, so not everybody may see it.
type Shares struct {
	node                                Node
	size, used, lag, transition, faults *prometheus.Desc

	mu       sync.Mutex
	deleting map[cairn.ShareID]time.Time // first seen
}

// NewShares makes the collector.
func NewShares(node Node) *Shares {
	labels := []string{"project", "resource"}
	return &Shares{
		node:       node,
		size:       gauge("share_size_bytes", "Size of a share or volume, on the node that serves it.", labels...),
		used:       gauge("share_used_bytes", "Data in a share or volume, without its snapshots; absent if it is not known.", labels...),
		lag:        gauge("replica_lag_seconds", "Time since a standby last had everything, on the node of the standby.", append(labels, "pool")...),
		transition: gauge("share_transition_seconds", "How long a share or volume has been changing its state, on the leader.", append(labels, "status")...),
		faults:     gauge("share_fault", "1 for a share or volume with a fault, on the leader.", append(labels, "code")...),
	}
}

// Describe implements prometheus.Collector.
func (s *Shares) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{s.size, s.used, s.lag, s.transition, s.faults} {
		out <- desc
	}
}

// reading is a number that a share has.
type reading struct {
	share *cairn.Share
	pool  string
	value float64 // negative is not known
}

// most keeps the readings that rank highest, if there are too many.
func most(all []reading, rank func(reading) float64) []reading {
	if len(all) > maxShares {
		slices.SortFunc(all, func(a, b reading) int { return cmp.Compare(rank(b), rank(a)) })
		all = all[:maxShares]
	}
	return all
}

// Collect implements prometheus.Collector.
func (s *Shares) Collect(out chan<- prometheus.Metric) {
	v := s.node.State.View()
	used, lags := s.here(v)
	for _, r := range most(used, func(r reading) float64 { return r.value / float64(r.share.Size) }) {
		set(out, s.size, float64(r.share.Size), labels(r.share)...)
		if r.value >= 0 {
			set(out, s.used, r.value, labels(r.share)...)
		}
	}
	for _, r := range most(lags, func(r reading) float64 { return r.value }) {
		set(out, s.lag, r.value, append(labels(r.share), r.pool)...) // while a share moves it may have two on one node
	}
	if s.node.Leads() {
		s.decided(v, out)
	}
}

// labels name a share as cairn why takes it.
func labels(share *cairn.Share) []string {
	return []string{string(share.Project), share.Ref().String()}
}

// here is what the node's own replicas hold, and how far those are behind that are standbys.
func (s *Shares) here(v *fsm.View) (used, lags []reading) {
	behind := s.node.Lags()
	for r := range v.ReplicasOn(s.node.ID) {
		share := v.Share(r.Share)
		if share == nil || share.Bin.At != 0 {
			continue
		}
		lag, known := behind[r.ID]
		switch {
		case r.ID == share.Active:
			value := -1.0
			if found, ok := s.node.Usage(r.Pool, usage.Place{Replica: r.ID}); ok && time.Since(found.At) < oldest {
				value = float64(found.Bytes)
			}
			used = append(used, reading{share: share, value: value})
		case known:
			lags = append(lags, reading{share, poolName(v, r.Pool), lag.Seconds()})
		}
	}
	return used, lags
}

// decided is what only the leader tells, or every share would have it from each node.
func (s *Shares) decided(v *fsm.View, out chan<- prometheus.Metric) {
	s.mu.Lock()
	defer s.mu.Unlock()
	deleting, sent, now := make(map[cairn.ShareID]time.Time), 0, time.Now()
	for share := range v.Shares("") {
		if sent >= maxShares {
			break
		}
		if share.Bin.At != 0 { // another one may have its name
			continue
		}
		if !share.Fault.Healthy() {
			set(out, s.faults, 1, append(labels(share), string(share.Fault.Code))...)
			sent++
		}
		task := v.Task(share.ID)
		var since time.Time
		switch {
		case share.Status == cairn.StatusDeleting: // nobody has written down since when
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
		set(out, s.transition, max(0, now.Sub(since).Seconds()), append(labels(share), cairn.ManilaStatus(share, task))...)
		sent++
	}
	s.deleting = deleting
}
