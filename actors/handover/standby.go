// Package handover holds what the leader's jobs share: the standbys that they query, and why a share
// is waiting. Package internal/policy makes the decisions.
package handover

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Standby is a standby replica that is a candidate for promotion. Its field Obstacle explains why it
// cannot serve the share now, and QueryErr why its node has not responded.
type Standby policy.Candidate

// NewStandby returns a standby with the obstacle that the replicated state shows, if any.
func NewStandby(view *fsm.View, row *cairn.Replica) Standby {
	return Standby(policy.NewCandidate(view, row))
}

// Standbys returns the replicas of a share that are not active.
func Standbys(view *fsm.View, share *cairn.Share) (out []Standby) {
	for _, c := range policy.Candidates(view, share) {
		out = append(out, Standby(c))
	}
	return out
}

// FailoverStandbys is like Standbys, for a share that has lost its active replica. If no standby is
// ready, it accepts those that could serve some clients.
func FailoverStandbys(view *fsm.View, share *cairn.Share) []Standby {
	all := Standbys(view, share)
	if !slices.ContainsFunc(all, Standby.IsReady) {
		for i := range all {
			if policy.Candidate(all[i]).Grade() == fitness.LastResort {
				all[i].Obstacle = ""
			}
		}
	}
	return all
}

// IsComplete reports whether the replica's data exists in a working pool on a node that is up.
func (s Standby) IsComplete() bool { return policy.Candidate(s).IsComplete() }

// IsReady reports whether the replica may become active without force.
func (s Standby) IsReady() bool { return policy.Candidate(s).IsReady() }

// DescribeState explains why the standby cannot become active. If the standby is ready, it returns
// "node <name> " followed by fallback.
func (s Standby) DescribeState(fallback string) string {
	return policy.Candidate(s).DescribeState(fallback)
}

// DescribeStandbys joins the DescribeState texts of all standbys.
func DescribeStandbys[S interface{ DescribeState(string) string }](standbys []S, fallback string) string {
	return policy.Describe(standbys, fallback)
}
