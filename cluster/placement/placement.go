// Package placement chooses the pool for a replica, and explains the choice. Filters accept or
// reject each pool, and weighers rank the accepted ones. The results depend only on the arguments,
// not on the clock, randomness or map order. Planner builds the commands that create shares from
// these decisions. Only its replica IDs are random.
//
// The package depends on neither Raft nor drivers. Each decision is written into a command, and
// package fsm checks capacity again when it applies that command. So two concurrent decisions
// cannot overfill a pool.
package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Request describes a replica to place.
type Request struct {
	fsm.Fit
	Size int64        // size of the share in bytes
	Zone string       // required zone; "" allows any
	Pool cairn.PoolID // required pool, such as that of a clone's source; "" allows any
	// Zones, unless it is empty, lists the allowed zones.
	Zones []string
	// Incoming is the data that the replica receives at once, in bytes.
	Incoming int64
	// Unreachable lists the nodes that could not receive the data, because their link is broken.
	Unreachable []cairn.NodeID
	// Apart lists the nodes that already have a replica. A second one there would add no
	// redundancy.
	Apart []cairn.NodeID
	// Near lists the shares whose node the replica must use (affinity). Far lists those whose nodes
	// it must avoid (anti-affinity).
	Near, Far []Neighbour
	// Preferred lists nodes that win over all others, whatever their pools' scores.
	Preferred []cairn.NodeID
	// OtherZones has the zone of each other replica. After Preferred, the zone with the fewest wins,
	// whatever its pools' scores.
	OtherZones []string
	// source is the pool that the replica leaves, if Apart does not exclude it.
	source cairn.PoolID
	// failing lists the pools to reject because they keep failing.
	failing []cairn.PoolID
	// cannotServe lists the nodes to reject because they could not serve the share.
	cannotServe []cairn.NodeID
	// avoidsMaintenance rejects the nodes that are in maintenance.
	avoidsMaintenance bool
	// offSiteZones has the zones of the off-site standbys that the replica may replace. A type's
	// expressions see them as requested.
	offSiteZones []string
}

// Neighbour is another share that a new replica must be placed with (affinity) or away from
// (anti-affinity). Nodes lists the nodes to use or to avoid.
type Neighbour struct {
	Name  string
	Nodes []cairn.NodeID
}

// Candidate is a pool with the data that placement needs to evaluate it.
type Candidate struct {
	Pool        *cairn.Pool
	Node        *cairn.Node // nil if the node is not in the state
	Provisioned int64       // bytes provisioned in the pool
	Free        int64       // free bytes on disk, from heartbeats; -1 if unknown
	Leaders     int         // number of active replicas on the node
}

// nearlyFullPercent is the usage level at which health reports a pool as at risk.
const nearlyFullPercent = 95

// isNearlyFull reports whether writes to a new replica might soon fail. A new leader has only the
// recorded usage level.
func (c Candidate) isNearlyFull() bool {
	switch {
	case slices.Contains(c.Pool.Capabilities, cairn.CapThick):
		return false
	case c.Free < 0:
		return c.Pool.Filled >= nearlyFullPercent
	}
	return c.Free <= c.Pool.Total/100*(100-nearlyFullPercent)
}

// Verdict is the result of evaluating one pool.
type Verdict struct {
	Pool      cairn.PoolID
	Node      string
	PoolName  string
	Accepted  bool
	Filter    string // name of the first filter that rejected the pool
	Reason    string // why the filter rejected the pool
	permanent bool   // waiting or freeing space cannot make the pool acceptable
	Note      string // warning about an accepted pool
	Score     float64
	Terms     []Term
}

// Term is one criterion's contribution to a pool's placement score. The score is the sum of Value ×
// Weight over all terms. Value is between 0 and 1.
type Term struct {
	Name          string
	Value, Weight float64
}

// Place returns the best pool among those that pass every filter: by Preferred, then by OtherZones,
// then by score. The lowest ID wins a tie. Unless they are preferred, slow pools come after the
// others, and nearly full ones come last. If no pool passes, the error lists the pools with their
// first failing filter. It wraps cairn.ErrNotSupported if no pool could ever fit, and
// cairn.ErrCapacity otherwise.
func Place(req Request, candidates []Candidate) (*cairn.Pool, error) {
	j, err := newEvaluator(req, candidates)
	if err != nil {
		return nil, err
	}
	var best *cairn.Pool
	var bestScore float64
	var bestRank, bestCount int
	isPreferred := func(c Candidate) bool {
		return slices.Contains(req.Preferred, c.Pool.Node) && j.firstFilterRejection(c) == nil
	}
	hasPreferred := slices.ContainsFunc(candidates, isPreferred)
	for _, c := range candidates {
		if j.firstFilterRejection(c) != nil || hasPreferred && !isPreferred(c) {
			continue
		}
		count, score := req.countInZone(c.zone()), j.scorePool(c, nil)
		rank, _ := c.drawback()
		if best == nil || cmp.Or(rank-bestRank, count-bestCount, cmp.Compare(bestScore, score), cmp.Compare(c.Pool.ID, best.ID)) < 0 {
			best, bestRank, bestCount, bestScore = c.Pool, rank, count, score
		}
	}
	if best == nil {
		return nil, noPoolFitsError(req, j.evaluatePools(candidates))
	}
	return best, nil
}

// drawback returns why other pools come first. A higher rank is worse.
func (c Candidate) drawback() (rank int, text string) {
	switch {
	case c.isNearlyFull():
		return 2, "is nearly full"
	case c.Pool.IsSlow():
		return 1, "has a slow disk"
	}
	return 0, ""
}

// Explain returns, for each candidate pool, why Place would reject it or how Place would score it.
// The result is ordered by node name and pool name.
func Explain(req Request, candidates []Candidate) ([]Verdict, error) {
	j, err := newEvaluator(req, candidates)
	if err != nil {
		return nil, err
	}
	return j.evaluatePools(candidates), nil
}

// Candidates returns every pool in the view as a candidate. free returns a pool's free bytes, or -1
// if they are unknown.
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

// evaluator filters and scores the candidate pools for one placement request.
type evaluator struct {
	Request
	exprs expressions
	// maxActive is the highest number of active replicas on any candidate's node.
	maxActive int
}

func newEvaluator(req Request, all []Candidate) (j evaluator, err error) {
	j.Request = req
	for _, c := range all {
		j.maxActive = max(j.maxActive, c.Leaders)
	}
	j.exprs, err = compileTypeExpressions(req.Type)
	return j, err
}

func (j *evaluator) evaluatePools(candidates []Candidate) (all []Verdict) {
	for _, c := range candidates {
		v := Verdict{Pool: c.Pool.ID, Node: nodeName(c), PoolName: c.Pool.Name}
		if m := j.firstFilterRejection(c); m != nil {
			v.Filter, v.Reason, v.permanent = m.Rule, m.Reason, m.Never
		} else {
			v.Accepted, v.Note = true, Overcommitted(j.Size, c.Free)
			if _, drawback := c.drawback(); drawback != "" {
				v.Note = strings.TrimPrefix(v.Note+"; "+drawback+", so other pools come first", "; ")
			}
			v.Score = j.scorePool(c, func(t Term) { v.Terms = append(v.Terms, t) })
		}
		all = append(all, v)
	}
	slices.SortFunc(all, func(a, b Verdict) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.PoolName, b.PoolName), cmp.Compare(a.Pool, b.Pool))
	})
	return all
}

// scorePool returns the pool's score, the weighted sum of all ranking criteria. It passes each
// summand to onTerm, which may be nil.
func (j *evaluator) scorePool(c Candidate, onTerm func(Term)) (sum float64) {
	for _, w := range weighers {
		if w.needsGoodness && j.exprs.goodness == nil {
			continue
		}
		value := w.value(j, c)
		sum += value * w.weight
		if onTerm != nil {
			onTerm(Term{Name: w.name, Value: value, Weight: w.weight})
		}
	}
	return sum
}

// Overcommitted returns a warning if size exceeds the pool's free bytes, and "" otherwise. free is
// -1 if it is unknown.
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

// maxReasons limits the number of pools that an error lists.
const maxReasons = 16

// noPoolFitsError returns an error that explains why each pool was rejected.
func noPoolFitsError(req Request, verdicts []Verdict) error {
	if len(verdicts) == 0 {
		return fmt.Errorf("no pool fits a %s of %s: the cluster has no pools: %w", req.kind(), cairn.FormatSize(req.Size), cairn.ErrCapacity)
	}
	cause := cairn.ErrNotSupported
	var reasons []string
	for _, v := range verdicts {
		if len(reasons) < maxReasons {
			reasons = append(reasons, fmt.Sprintf("%s/%s: %s: %s", v.Node, v.PoolName, v.Filter, v.Reason))
		}
		if !v.permanent {
			cause = cairn.ErrCapacity
		}
	}
	if more := len(verdicts) - len(reasons); more > 0 {
		reasons = append(reasons, fmt.Sprintf("and %d more pools", more))
	}
	err := fmt.Errorf("no pool fits a %s of %s: %s: %w", req.kind(), cairn.FormatSize(req.Size), strings.Join(reasons, "; "), cause)
	closed := findClosedPool(verdicts)
	if req.Type == nil || req.hasOtherConstraints() {
		return cairn.CauseNoPoolFits.Wrap(err, req.Size, "", "", closed.State, closed.Name)
	}
	return cairn.CauseNoPoolFits.Wrap(err, req.Size, req.Type.Name, req.Protocol, closed.State, closed.Name)
}

// findClosedPool returns a node or pool that an operator has closed for new replicas, if there is one.
func findClosedPool(verdicts []Verdict) cairn.Origin {
	for _, v := range verdicts {
		switch v.Filter {
		case "draining":
			return cairn.Origin{State: cairn.OriginDraining, Name: v.Node}
		case "frozen":
			return cairn.Origin{State: cairn.OriginFrozen, Name: v.Node + "/" + v.PoolName}
		}
	}
	return cairn.Origin{}
}

// hasOtherConstraints reports whether more than its size, type and protocol restricts the request.
func (r *Request) hasOtherConstraints() bool {
	return r.Zone != "" || r.Pool != "" || r.Driver != "" || r.Network != nil || r.Replicated || len(r.Needs)+len(r.Apart)+len(r.Near)+len(r.Far) > 0
}

// kind returns what messages call the thing that is being placed.
func (r *Request) kind() cairn.Kind {
	if r.Protocol.Traits().Format == cairn.FormatBlock || r.Type != nil && r.Type.Format == cairn.FormatBlock {
		return cairn.KindVolume
	}
	return cairn.KindShare
}
