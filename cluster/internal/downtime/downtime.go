// Package downtime proves that no node had a lease during a past period. A leader grants leases only
// while a majority of the voters acknowledges it. So if a majority was without a leader, no client
// wrote to a share with automatic failover, and a failover loses nothing of that period.
package downtime

import (
	"slices"
	"time"
)

// Voters identifies a Raft configuration.
type Voters struct {
	Hash  uint64 // of the voters' IDs
	Count int
}

// Absence is a period in which no lease rested on one voter's acknowledgement.
type Absence struct {
	From, To time.Time
	Voters   Voters // at From
}

// Between returns for how long between from and to a majority of the voters was absent. The absences of
// one node must not overlap.
func Between(absences []Absence, from, to time.Time) (total time.Duration) {
	edges := []time.Time{from, to}
	for _, a := range absences {
		edges = append(edges, a.From, a.To)
	}
	edges = slices.DeleteFunc(edges, func(t time.Time) bool { return t.Before(from) || t.After(to) })
	slices.SortFunc(edges, time.Time.Compare)
	for i := 1; i < len(edges); i++ {
		if isMajorityAbsent(absences, edges[i-1]) {
			total += edges[i].Sub(edges[i-1])
		}
	}
	return total
}

// isMajorityAbsent counts each configuration by itself, because the others may have replaced an absent
// voter, and then have continued without it.
func isMajorityAbsent(absences []Absence, at time.Time) bool {
	absent := make(map[Voters]int)
	for _, a := range absences {
		if at.Before(a.From) || !at.Before(a.To) {
			continue
		}
		if absent[a.Voters]++; absent[a.Voters] > a.Voters.Count/2 {
			return true
		}
	}
	return false
}
