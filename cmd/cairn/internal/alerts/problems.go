package alerts

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
)

const (
	// maxPerClass bounds a message and its record: one node can affect 25,000 shares.
	maxPerClass = 20
	maxText     = 500 // bytes of a problem's message

	// classRedundancy has the conditions that follow each other while a lost copy or vote is restored.
	classRedundancy = "redundancy"
)

// key identifies a problem.
type key struct{ owner, class string }

type problems map[key]cairn.Problem

func indexProblems(list []cairn.Problem) problems {
	all := make(problems)
	for _, p := range list {
		all[key{p.Owner, p.Class}] = p
	}
	return all
}

// sorted lists likely causes before their effects.
func (all problems) sorted() []cairn.Problem {
	rank := func(p cairn.Problem) int {
		if p.Owner == "" {
			return 2
		}
		return min(len(p.Project), 1)
	}
	return slices.SortedFunc(maps.Values(all), func(a, b cairn.Problem) int {
		return cmp.Or(rank(a)-rank(b), b.Health.Severity()-a.Health.Severity(),
			cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Class, b.Class))
	})
}

func classOf(c cairn.Condition) string {
	switch c.Reason {
	case cairn.ReasonQuorumAtRisk, cairn.ReasonTooFewVoters, cairn.ReasonTwoVoters, cairn.ReasonStandbyDown, cairn.ReasonStandbyFault, cairn.ReasonStandbysApart,
		cairn.ReasonStandbyOutOfSync, cairn.ReasonReplicaMissing, cairn.ReasonNoSpareReplica, cairn.ReasonZoneAtRisk, cairn.LoopReplication.Reason():
		return classRedundancy
	}
	return string(c.Reason)
}

// isRoutine reports whether a problem also occurs without a fault, while a replica or node is added.
func isRoutine(p cairn.Problem) bool {
	return p.Reason == cairn.ReasonTooFewVoters || p.Reason == cairn.ReasonStandbyOutOfSync && p.Health == cairn.HealthDegraded
}

// groupConditions turns conditions into problems, and returns the worst condition of each. Reported
// problems retain their keys. Beyond maxPerClass, the others share one problem without an owner.
func groupConditions(conditions []cairn.Condition, reported problems) (problems, map[key]cairn.Condition) {
	all, worst, used := make(problems), make(map[key]cairn.Condition), make(map[string]int)
	for k := range reported {
		if used[k.class]++; k.owner == "" {
			used[k.class] += maxPerClass // Its members must not get keys of their own, and count as new.
		}
	}
	seen := make(map[key]bool)
	for _, c := range conditions {
		own := key{cmp.Or(c.Resource.ID, c.Resource.String()), classOf(c)}
		k := own
		if all[k].Count+reported[k].Count == 0 {
			if used[k.class]++; used[k.class] > maxPerClass {
				k.owner = ""
			}
		}
		p := all[k]
		if c.Health.Severity() > p.Health.Severity() || isRoutine(p) && c.Health == p.Health {
			worst[k], p = c, cairn.Problem{
				Owner: k.owner, Class: k.class, Count: p.Count,
				Resource: c.Resource.String(), Project: c.Project, Health: c.Health, Reason: c.Reason, Message: toLine(c.Message, maxText),
			}
		}
		if k.class != classRedundancy || !seen[own] {
			p.Count++
		}
		all[k], seen[own] = p, true
	}
	// A node that is down hides the other conditions of itself, its pools and its shares.
	for k, p := range reported {
		node, _ := cairn.PoolID(k.owner).Split()
		isMirrorBack := k.class == classRedundancy && seen[key{k.owner, string(cairn.ReasonStandbyStale)}]
		if all[k].Count == 0 && !isMirrorBack && seen[key{string(node), string(cairn.ReasonNodeDown)}] {
			all[k] = p
		}
	}
	return all, worst
}

// toLine keeps text from adding lines to a message or its headers.
func toLine(text string, maxBytes int) string {
	if len(text) > maxBytes {
		text = strings.ToValidUTF8(text[:maxBytes], "") + "…"
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}
