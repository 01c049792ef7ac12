package server

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// ClusterHealth returns what GetHealth would show an administrator, without its limit. Without a
// quorum it returns only that condition, because the others may be outdated.
func (s *Server) ClusterHealth(v *fsm.View, raft Status, hasQuorum bool) (cairn.Health, []cairn.Condition) {
	all := quorumConditions(v, raft, s.cfg.Self, hasQuorum, true)
	if hasQuorum {
		all = append(slices.AppendSeq(all, placement.Conditions(v)), s.certificateConditions(v)...)
	}
	return overallHealth(all), all
}

// NextStep returns the advice that the API gives for a condition.
func NextStep(c cairn.Condition) string { return remediationAdvice(c) }

// certificateConditions returns the conditions of the certificates of the users and the CA.
func (s *Server) certificateConditions(v *fsm.View) []cairn.Condition {
	all := v.CertificateConditions(s.cfg.Now())
	for _, ca := range s.cfg.Authority.Authorities() {
		if c, ok := cairn.ExpiryCondition(clusterRef(v), "the cluster's CA", ca.NotBefore, ca.NotAfter, s.cfg.Now()); ok {
			c.Health = cairn.HealthAtRisk
			all = append(all, c)
		}
	}
	return all
}
