package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// resumptionVersion is the command version from which shares have ResumingSince.
const resumptionVersion = 10

// markSharesResuming records that the reports of a node's active replicas predate its restart or
// outage. It covers replicated shares, which are served only after their standbys were queried.
func (tx *Tx) markSharesResuming(node cairn.NodeID) {
	if !tx.hasVersion(resumptionVersion) {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOn(node)) {
		s := tx.Share(r.Share)
		if s.Active == r.ID && s.Status == cairn.StatusAvailable && !s.Deleted() && (tx.MirrorSet(s.ID) != nil || tx.CountReplicas(s) > 1) {
			tx.setResumingSince(s, tx.meta.At)
			tx.notifyReplicaReconcilers(s.ID)
		}
	}
}

// endResumption handles a report of the replica. If that is not served, the report has the reason.
func (tx *Tx) endResumption(r *cairn.Replica) {
	if s := tx.Share(r.Share); s.Active == r.ID && s.ResumingSince != 0 {
		tx.setResumingSince(s, 0)
	}
}

func (tx *Tx) setResumingSince(s *cairn.Share, at int64) {
	row := *s
	row.ResumingSince = at
	putRow(tx, tx.shares, &row)
}

func (v *View) resumptionConditions(s *cairn.Share) []cairn.Condition {
	if s.ResumingSince == 0 || !s.Fault.Healthy() {
		return nil
	}
	c := cairn.Condition{
		Health: cairn.HealthUnavailable, Reason: cairn.ReasonResuming, Since: s.ResumingSince,
		Message: "node " + v.Node(v.Replica(s.Active).Node).Name + " has not yet confirmed that it is served again",
	}
	if v.MirrorSet(s.ID) == nil {
		c.Health = cairn.HealthDegraded // A slow sync point can delay the report long after the export.
	}
	return []cairn.Condition{c}
}
