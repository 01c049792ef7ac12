package policy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// history has the role failures of a share, the oldest first.
type history struct {
	all    []cairn.RoleFailure
	now    time.Time
	window time.Duration
	budget int
}

func (p Roles) historyOf(share *cairn.Share) history {
	h := history{all: share.RoleFailures, now: p.Now, window: p.window(), budget: Budget}
	if p.View.CommandVersion() < fsm.RoleFailuresVersion {
		h.all, h.budget = inferRoleFailures(p.View, share), inferredBudget
	}
	return h
}

func (p Roles) window() time.Duration { return cmp.Or(p.Window, p.scaled(BudgetWindow)) }

// inferredBudget is what a share with two replicas can reach, because each has one inferred failure.
const inferredBudget = 2

// inferRoleFailures serves a cluster with nodes of an earlier release, which records none. It takes
// the last time at which each replica fell out of sync for a failure.
func inferRoleFailures(v *fsm.View, share *cairn.Share) (all []cairn.RoleFailure) {
	for r := range v.ReplicasOf(share.ID) {
		kind := cairn.RoleFailedOver
		if server := v.ShareServer(share.Server); server != nil && server.Node == r.Node && r.ID != share.Active {
			kind = cairn.RoleHandedOver // The share has left its server behind.
		}
		if r.OutOfSyncAt != 0 {
			all = append(all, cairn.RoleFailure{Replica: r.ID, Kind: kind, At: r.OutOfSyncAt})
		}
	}
	if task := v.Task(share.ID); task.IsFailedPromotion() {
		all = append(all, cairn.RoleFailure{Replica: task.Target(), Kind: cairn.RoleNotTaken, At: task.EndedAt})
	}
	slices.SortFunc(all, func(a, b cairn.RoleFailure) int { return cmp.Compare(a.At, b.At) })
	return all
}

// age is absolute, so that a failure that a wrong clock has dated in the future expires too.
func (h history) age(f cairn.RoleFailure) time.Duration { return h.now.Sub(time.Unix(0, f.At)).Abs() }

// recent returns the failures that count against the budget.
func (h history) recent() []cairn.RoleFailure {
	return slices.DeleteFunc(slices.Clone(h.all), func(f cairn.RoleFailure) bool { return h.age(f) >= h.window })
}

// count returns how many recent failures of one kind the replica has.
func (h history) count(id cairn.ReplicaID, kind cairn.RoleFailureKind) (n int) {
	for _, f := range h.recent() {
		if f.Replica == id && f.Kind == kind {
			n++
		}
	}
	return n
}

// lastFailure returns when the replica last failed, or 0. It looks beyond the window, so that the
// attempt after a cooldown has another target.
func (h history) lastFailure(id cairn.ReplicaID) (at int64) {
	for _, f := range h.all {
		if f.Replica == id && h.age(f) < 2*h.window {
			at = f.At
		}
	}
	return at
}

// cooldown returns how long a promotion waits whose clients are served, because the last one has
// paused them in vain. Within the budget, failures that faults of their targets explain delay nothing.
func (h history) cooldown(v *fsm.View) time.Duration {
	failed := slices.DeleteFunc(h.recent(), func(f cairn.RoleFailure) bool { return f.Kind != cairn.RoleNotTaken })
	isUnexplained := func(f cairn.RoleFailure) bool { return !isKnownToBeFaulty(v, f.Replica) }
	if len(failed) < h.budget && !slices.ContainsFunc(failed, isUnexplained) {
		return 0
	}
	return h.window - h.age(failed[len(failed)-1])
}

// isKnownToBeFaulty is also true for a replica that has been replaced.
func isKnownToBeFaulty(v *fsm.View, id cairn.ReplicaID) bool {
	row := v.Replica(id)
	if row == nil {
		return true
	}
	c := NewCandidate(v, row)
	return !c.IsComplete() || !c.canBePromoted()
}

// exhaustedFor returns the time until the budget allows a change that clients do not need.
func (h history) exhaustedFor() time.Duration {
	recent := h.recent()
	if len(recent) < h.budget {
		return 0
	}
	return h.window - h.age(recent[len(recent)-h.budget])
}

// retryDelay returns how long clients that are not served wait for a replica. Only a replica that has
// itself just failed is delayed, and only beyond the budget: the fault may follow the share.
func (h history) retryDelay(id cairn.ReplicaID) time.Duration {
	recent := h.recent()
	if len(recent) < h.budget || !slices.ContainsFunc(recent, func(f cairn.RoleFailure) bool { return f.Replica == id }) {
		return 0
	}
	delay := h.window / (BudgetWindow / RetryDelay) << (len(recent) - h.budget)
	return max(0, delay-h.age(recent[len(recent)-1]))
}

// reboundDelay returns how long a drain waits after the role has failed back to the replica that it
// had just left. The next standby may have a fault too, which its node has yet to find.
func (h history) reboundDelay(active *cairn.Replica) time.Duration {
	recent, delay := h.recent(), h.window/(BudgetWindow/RetryDelay)
	if len(recent) == 0 {
		return 0
	}
	last := recent[len(recent)-1]
	if away := time.Duration(last.At - active.OutOfSyncAt); last.Kind == cairn.RoleNotTaken || last.Replica == active.ID || active.OutOfSyncAt == 0 || away < 0 || away >= delay {
		return 0
	}
	return max(0, delay-h.age(last))
}

func (c Choice) waitsForCooldown(left time.Duration) Choice {
	return c.waits("a promotion was cancelled", fmt.Sprintf("its last promotion was cancelled; the next attempt is in %s", left.Round(time.Second)))
}

func (c Choice) waitsForBudget(left time.Duration) Choice {
	return c.waits("it has moved too often", fmt.Sprintf("it has moved too often; the next attempt is in %s", left.Round(time.Second)))
}

// need says how much clients depend on a change of roles.
type need int

const (
	optional  need = iota // Clients are served, and the cluster wants a better node.
	requested             // Clients are served, and an operator wants another node.
	urgent                // Clients are not served.
)

// chooseWithinBudget completes a choice with the best of the candidates, of which there must be one.
func (p Roles) chooseWithinBudget(c Choice, share *cairn.Share, candidates []Candidate, n need) Choice {
	h := p.historyOf(share)
	switch {
	case n == urgent:
		delay := h.retryDelay(candidates[0].Row.ID)
		if candidates = filter(candidates, func(c Candidate) bool { return h.retryDelay(c.Row.ID) == 0 }); len(candidates) == 0 {
			return c.waitsForBudget(delay)
		}
	case h.cooldown(p.View) > 0:
		return c.waitsForCooldown(h.cooldown(p.View))
	case n == optional && h.exhaustedFor() > 0:
		return c.waitsForBudget(h.exhaustedFor())
	}
	c.To = p.best(candidates)
	return c
}
