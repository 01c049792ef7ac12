// Package placement decides which pool takes a replica, and says why: filters that a pool passes or not, then weighers
// that order those that pass. Pure functions of their arguments: no clock, no randomness, no map order.
// Planner builds the commands that create shares from these decisions; only its replica IDs are random.
//
// It knows no Raft and no driver. What it decides is written into a command, and package fsm checks capacity again when
// it applies that command; so two decisions made at the same time cannot overfill a pool.
package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Request is what has to be placed.
type Request struct {
	fsm.Fit
	Size int64        // bytes
	Zone string       // "" is any
	Pool cairn.PoolID // "" is any; else the only one that may take it, such as the pool of a clone's source
	// Apart are the nodes that have a replica already: another one there would protect from nothing.
	Apart []cairn.NodeID
	// Near are other shares that it has to be with, and Far those that it must not meet.
	Near, Far []Neighbour
}

// Neighbour is another share, with the nodes that count.
type Neighbour struct {
	Name  string
	Nodes []cairn.NodeID
}

// Candidate is a pool as the leader knows it.
type Candidate struct {
	Pool        *cairn.Pool
	Node        *cairn.Node // nil if the node has no row
	Provisioned int64       // bytes promised on the pool
	Free        int64       // bytes free on the storage, by telemetry; -1 is unknown
	Leaders     int         // active replicas on the node
}

// Verdict is what became of one pool.
type Verdict struct {
	Pool     cairn.PoolID
	Node     string
	PoolName string
	Accepted bool
	Filter   string // the first rule that the pool does not keep
	Reason   string // what speaks against it
	never    bool   // neither time nor space changes that
	Note     string // what to know of a pool that is accepted
	Score    float64
	Terms    []Term
}

// Term is one part of a score, which is the sum of Value times Weight. Value is between 0 and 1.
type Term struct {
	Name          string
	Value, Weight float64
}

// Place chooses the pool with the highest score of those that pass every filter, the lowest ID among equals. The error wraps
// cairn.ErrNotSupported if a pool of this kind does not exist at all, else cairn.ErrCapacity, and names pools with their first failing filter.
func Place(req Request, candidates []Candidate) (*cairn.Pool, error) {
	j, err := judgeOf(req, candidates)
	if err != nil {
		return nil, err
	}
	var best *cairn.Pool
	var most float64
	for _, c := range candidates {
		if j.misfit(c) != nil {
			continue
		}
		if score := j.score(c, nil); best == nil || score > most || score == most && c.Pool.ID < best.ID {
			best, most = c.Pool, score
		}
	}
	if best == nil {
		return nil, refusal(req, j.verdicts(candidates))
	}
	return best, nil
}

// Explain says what Place thinks of each candidate, in order of node name and pool name.
func Explain(req Request, candidates []Candidate) ([]Verdict, error) {
	j, err := judgeOf(req, candidates)
	if err != nil {
		return nil, err
	}
	return j.verdicts(candidates), nil
}

// Candidates gathers every pool of the view. free reports the free bytes of a pool, -1 if they are not known.
func Candidates(v *fsm.View, free func(cairn.PoolID) int64) []Candidate {
	var all []Candidate
	for p := range v.Pools() {
		all = append(all, Candidate{
			Pool:        p,
			Node:        v.Node(p.Node),
			Provisioned: v.Provisioned(p.ID),
			Free:        free(p.ID),
			Leaders:     v.CountOn(p.Node, cairn.RoleActive),
		})
	}
	return all
}

// judge has what all candidates are judged by.
type judge struct {
	Request
	wishes wishes
	// leaders is how many active replicas the node with most of them has.
	leaders int
}

func judgeOf(req Request, all []Candidate) (j judge, err error) {
	j.Request = req
	for _, c := range all {
		j.leaders = max(j.leaders, c.Leaders)
	}
	j.wishes, err = wishesOf(req.Type)
	return j, err
}

func (j *judge) verdicts(candidates []Candidate) (all []Verdict) {
	for _, c := range candidates {
		v := Verdict{Pool: c.Pool.ID, Node: nodeName(c), PoolName: c.Pool.Name}
		if m := j.misfit(c); m != nil {
			v.Filter, v.Reason, v.never = m.Rule, m.Reason, m.Never
		} else {
			v.Accepted, v.Note = true, Overcommitted(j.Size, c.Free)
			v.Score = j.score(c, func(t Term) { v.Terms = append(v.Terms, t) })
		}
		all = append(all, v)
	}
	slices.SortFunc(all, func(a, b Verdict) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.PoolName, b.PoolName), cmp.Compare(a.Pool, b.Pool))
	})
	return all
}

// score sums up the terms, and shows each of them, if somebody wants to see it.
func (j *judge) score(c Candidate, show func(Term)) (sum float64) {
	for _, w := range weighers {
		if w.wished && j.wishes.goodness == nil {
			continue
		}
		value := w.value(j, c)
		sum += value * w.weight
		if show != nil {
			show(Term{Name: w.name, Value: value, Weight: w.weight})
		}
	}
	return sum
}

// Overcommitted says what an operator should know of a share that is larger than what its pool has free now; "" of all others. free is -1 if it is not known.
func Overcommitted(size, free int64) string {
	if free < 0 || size <= free {
		return ""
	}
	return fmt.Sprintf("has %s free on disk now, less than %s: it promises more than it has", cairn.FormatSize(free), cairn.FormatSize(size))
}

func nodeName(c Candidate) string {
	if c.Node != nil {
		return c.Node.Name
	}
	return string(c.Pool.Node)
}

// mostReasons is how many pools an error speaks of.
const mostReasons = 16

// refusal explains why no pool was chosen.
func refusal(req Request, verdicts []Verdict) error {
	if len(verdicts) == 0 {
		return fmt.Errorf("no pool fits a share of %s: the cluster has no pools: %w", cairn.FormatSize(req.Size), cairn.ErrCapacity)
	}
	cause := cairn.ErrNotSupported
	var reasons []string
	for _, v := range verdicts {
		if len(reasons) < mostReasons {
			reasons = append(reasons, fmt.Sprintf("%s/%s: %s: %s", v.Node, v.PoolName, v.Filter, v.Reason))
		}
		if !v.never {
			cause = cairn.ErrCapacity
		}
	}
	if more := len(verdicts) - len(reasons); more > 0 {
		reasons = append(reasons, fmt.Sprintf("and %d more pools", more))
	}
	return cairn.CauseNoPoolFits.Wrap(fmt.Errorf("no pool fits a share of %s: %s: %w", cairn.FormatSize(req.Size), strings.Join(reasons, "; "), cause), req.Size)
}
