package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"
)

const day = 24 * time.Hour

type plannedUnit struct {
	check
	age       string // of the last pass
	isDue     bool
	isChanged bool // one of its own files has changed
}

// plan returns the due units in the order in which they run, and then the others.
func (r repository) plan(units []check) ([]plannedUnit, error) {
	history, err := r.readHistory()
	if err != nil {
		return nil, err
	}
	passes, err := r.readPasses()
	if err != nil {
		return nil, err
	}
	var changed, due, current []plannedUnit
	changesSince := map[string][]string{}
	for _, c := range shuffle(units, history[0]) {
		base, age, hasPassed := findBase(history, passes[c.name])
		changes, ok := changesSince[base.hash]
		if !ok {
			if changes, err = r.listChanges(base.hash); err != nil {
				return nil, err
			}
			changesSince[base.hash] = changes
		}
		switch {
		case slices.ContainsFunc(changes, c.isOwn):
			changed = append(changed, plannedUnit{check: c, age: age, isDue: true, isChanged: true})
		case !hasPassed || slices.ContainsFunc(changes, c.isInput):
			due = append(due, plannedUnit{check: c, age: age, isDue: true})
		default:
			current = append(current, plannedUnit{check: c, age: age})
		}
	}
	slices.SortFunc(current, func(a, b plannedUnit) int { return strings.Compare(a.name, b.name) })
	changed, err = r.orderByRecency(changed, history)
	return slices.Concat(changed, interleave(due), current), err
}

// orderByRecency puts the units of the latest commits first, because a busy day changes most units.
func (r repository) orderByRecency(units []plannedUnit, history []commit) (order []plannedUnit, err error) {
	for depth := 4; depth < len(history) && len(units) > 0; depth *= 4 {
		changes, err := r.listChanges(history[depth].hash)
		if err != nil {
			return nil, err
		}
		var recent []plannedUnit
		recent, units = partition(units, func(u plannedUnit) bool { return slices.ContainsFunc(changes, u.isOwn) })
		order = append(order, interleave(recent)...)
	}
	return append(order, interleave(units)...), nil
}

func partition[T any](all []T, isMatch func(T) bool) (matches, others []T) {
	for _, item := range all {
		if isMatch(item) {
			matches = append(matches, item)
		} else {
			others = append(others, item)
		}
	}
	return matches, others
}

// findBase returns the commit from which a unit's changes count: that of its last pass. If the
// history has none, the last day of commits stands for the submission, whose start a clone does
// not know.
func findBase(history []commit, lastPass string) (base commit, age string, hasPassed bool) {
	age = "never"
	if lastPass != "" {
		if i := slices.IndexFunc(history, func(c commit) bool { return strings.HasPrefix(c.hash, lastPass) }); i >= 0 {
			return history[i], fmt.Sprintf("%d commits, %d days", i, time.Since(history[i].date)/day), true
		}
		age = "unknown commit"
	}
	for _, base = range history {
		if history[0].date.Sub(base.date) > day {
			break
		}
	}
	return base, age, false
}

// shuffle orders the units by the commit alone. An order by age would repeat the same units on
// every machine that discards its clone, and with it the record of their passes.
func shuffle(units []check, head commit) []check {
	return slices.SortedFunc(slices.Values(units), func(a, b check) int {
		x, y := sha256.Sum256([]byte(head.hash+a.name)), sha256.Sum256([]byte(head.hash+b.name))
		return bytes.Compare(x[:], y[:])
	})
}

// interleave puts two frequent units before each other one. Nearly every change makes more frequent
// units due than fit into a run, so with strict precedence the others would never run.
func interleave(units []plannedUnit) (order []plannedUnit) {
	frequent, others := partition(units, func(u plannedUnit) bool { return u.isFrequent })
	for _, u := range others {
		n := min(2, len(frequent))
		order, frequent = append(append(order, frequent[:n]...), u), frequent[n:]
	}
	return append(order, frequent...)
}
