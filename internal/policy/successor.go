package policy

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Resignation is why the primary of a synchronous volume gives up its role by itself.
type Resignation int

// The resignations.
const (
	// WorseData means that the primary's data is lost, unreadable or older than another replica's. It
	// must not serve, so neither the budget nor the type nor a defect of the successor keeps it.
	WorseData Resignation = iota
	// CannotExport means that the primary's node cannot serve the data.
	CannotExport
	// CutOff means that the primary reaches none of its mirrors.
	CutOff
)

// Successor returns the replica that replaces a primary, or "" if the primary waits. The caller
// specifies the replicas whose data is safe.
func (p Roles) Successor(share *cairn.Share, why Resignation, safe []cairn.ReplicaID) cairn.ReplicaID {
	set, standbys := p.View.MirrorSet(share.ID), Candidates(p.View, share)
	if set == nil {
		return ""
	}
	able := classifyMirrors(set, filter(standbys, func(c Candidate) bool {
		switch {
		case !slices.Contains(safe, c.Row.ID):
			return false
		case why == WorseData:
			return true
		case p.View.Type(share.Type).Failover != cairn.FailoverAuto || c.Grade() == fitness.Unfit:
			return false
		}
		return why != CutOff || p.reachesAnother(c, standbys)
	}))
	to := p.best(able)
	if to != nil && why != WorseData {
		to = p.chooseWithinBudget(Choice{}, share, able, urgent).To
	}
	if to == nil {
		return ""
	}
	return to.Row.ID
}

// reachesAnother reports whether a standby would have a mirror without the primary.
func (p Roles) reachesAnother(c Candidate, standbys []Candidate) bool {
	return slices.ContainsFunc(standbys, func(other Candidate) bool {
		return other.Row.ID != c.Row.ID && !other.Row.IsAsync && other.IsComplete() && !p.View.IsLinkBroken(c.Node.ID, other.Node.ID)
	})
}
