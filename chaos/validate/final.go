package validate

import (
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

// CheckDisksMatchState checks that the objects on each disk are exactly those that the replicated
// state expects.
func CheckDisksMatchState(pools []model.Pool) []Violation {
	var found []Violation
	for _, pool := range pools {
		for _, name := range setDifference(pool.Have, pool.Want) {
			found = append(found, newViolation(pool.Node, "%s is on its disk, but no row refers to it", name))
		}
		for _, name := range setDifference(pool.Want, pool.Have) {
			found = append(found, newViolation(pool.Node, "%s is not on its disk, but a row refers to it", name))
		}
	}
	return found
}

// SameState checks that nodes that have applied the same entry have the same digest.
func SameState(states []model.StateAt) []Violation {
	var found []Violation
	first := map[uint64]model.StateAt{}
	for _, s := range states {
		if s.Diverged {
			found = append(found, newViolation(s.Node, "says that nodes differ at the same entry"))
		}
		other, known := first[s.Index]
		if known && other.Digest != s.Digest {
			found = append(found, newViolation(s.Node, "has digest %s at entry %d, and node %s has %s", s.Digest, s.Index, other.Node, other.Digest))
		}
		if !known {
			first[s.Index] = s
		}
	}
	return found
}

// Settled checks that every transitional state ends within limit after all faults are healed.
func Settled(transient []model.Transient, limit time.Duration) []Violation {
	var found []Violation
	for _, t := range transient {
		if t.For > limit {
			found = append(found, newViolation(t.Resource, "is still %s %s after everything was healed", t.State, t.For.Round(time.Millisecond)))
		}
	}
	return found
}

// ListsWhole checks that no listing of a readable share fails on an idle cluster.
func ListsWhole(lists []model.Listing) []Violation {
	broken := map[string][]string{}
	for _, l := range lists {
		if l.Fault != "" {
			broken[l.Share] = append(broken[l.Share], l.Fault)
		}
	}
	var found []Violation
	for share, faults := range broken {
		found = append(found, newViolation("share "+share, "%d lists failed on an idle cluster, for example: %s", len(faults), faults[0]))
	}
	return sortBySubject(found)
}

// RulesHold checks that clients have exactly the access that they were granted.
func RulesHold(probes []model.Probe) []Violation {
	var found []Violation
	for _, p := range probes {
		if read := p.Granted != ""; read != p.Read {
			found = append(found, newViolation(p.Share, "%s is granted %q, and reading is possible: %t", p.Who, p.Granted, p.Read))
		}
		if write := p.Granted == "rw"; write != p.Write {
			found = append(found, newViolation(p.Share, "%s is granted %q, and writing is possible: %t", p.Who, p.Granted, p.Write))
		}
	}
	return found
}

// Events checks that every watcher received all events since its start, in order and without gaps
// or duplicates, even across reconnects. It also checks that all watchers received the same events.
func Events(streams []model.Stream) []Violation {
	var found []Violation
	seen := map[uint64]model.Event{}
	for _, stream := range streams {
		last := model.Event{Seq: stream.After}
		for _, event := range stream.Events {
			if event.Seq != last.Seq+1 {
				found = append(found, newViolation(stream.Watcher, "saw event %d after event %d", event.Seq, last.Seq))
			}
			if event.Index < last.Index {
				found = append(found, newViolation(stream.Watcher, "saw event %d of entry %d after one of entry %d", event.Seq, event.Index, last.Index))
			}
			last = event
			other, known := seen[event.Seq]
			if known && other != event {
				found = append(found, newViolation(stream.Watcher, "saw event %d as %+v, another watcher as %+v", event.Seq, event, other))
			}
			seen[event.Seq] = event
		}
		if last.Seq < stream.Newest {
			found = append(found, newViolation(stream.Watcher, "ended at event %d of %d", last.Seq, stream.Newest))
		}
	}
	return found
}

// TokensOnce checks that at most one machine joined with each token.
func TokensOnce(joins []model.Join) []Violation {
	var found []Violation
	winner := map[string]string{}
	for _, j := range joins {
		if !j.Joined {
			continue
		}
		other, taken := winner[j.Token]
		if taken && other != j.Machine {
			found = append(found, newViolation(j.Token, "let %s in, and %s too", other, j.Machine))
		}
		winner[j.Token] = j.Machine
	}
	return found
}
