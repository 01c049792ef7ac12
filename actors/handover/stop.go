package handover

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// RestartVersion is the command version from which a server restarts itself on request.
const RestartVersion = 11

// CanHandOverAtStop reports whether a clean stop of the node that serves the share promotes a
// standby, if a quorum remains.
func CanHandOverAtStop(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	// Clients that cannot follow continue only if the share is still on the node after a restart.
	if v.Type(s.Type).Failover != cairn.FailoverAuto || s.Server == "" && !policy.CanClientsFollow(v, s) {
		return false
	}
	// Clients would wait at the target too, and NFS clients would spend their grace period on that.
	_, isNeeded := CopiesWithoutNode(v, s.ID, node)
	return !isNeeded && slices.ContainsFunc(policy.Candidates(v, s), policy.Candidate.IsReady)
}

// DelaysRestart reports whether a rolling restart waits for a condition to end: a node, a pool or a
// replica that the cluster counts on does not work.
func DelaysRestart(reason cairn.Reason, health cairn.Health) bool {
	switch reason {
	case cairn.ReasonNoLeader, cairn.ReasonQuorumAtRisk, cairn.ReasonTooFewVoters, cairn.ReasonNodeDown, cairn.ReasonNodeUnreachable,
		cairn.ReasonLinkBroken, cairn.ReasonPoolFault, cairn.ReasonStandbyDown, cairn.ReasonStandbyFault, cairn.ReasonStandbyOutOfSync,
		cairn.ReasonStandbyStale, cairn.ReasonTooFewCopies, cairn.ReasonResuming, cairn.ReasonKeyUnavailable, cairn.ReasonNoPath,
		cairn.LoopServe.Reason():
		return true
	case cairn.ReasonReplicaFault: // Otherwise only a change has failed, and clients are served.
		return health == cairn.HealthUnavailable
	}
	return false
}
