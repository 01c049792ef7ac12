package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A change of an access rule is queued, dispatched to the node, and ended by the node's report.

// RulesDuringResizeVersion is the command version from which changes of rules do not wait for a
// resize, which may fail for as long as its pool is full.
const RulesDuringResizeVersion = 10

// DenyWhileGoneVersion is the command version from which a replica that has lost its data confirms
// revocations.
const DenyWhileGoneVersion = 10

// canDispatchRules reports whether rule changes can be sent to the node now. Otherwise they are
// queued.
func (tx *Tx) canDispatchRules(to ruleTarget) bool {
	return to.share.Status == cairn.StatusAvailable && !tx.queuesRules(tx.Task(to.share.ID)) &&
		(to.snapshot == nil || to.snapshot.Status == cairn.StatusAvailable)
}

// queuesRules reports whether changes of rules wait for an exclusive task, which may be nil.
func (v *View) queuesRules(t *cairn.Task) bool {
	if !t.Running() || IsReplicating(t) || isCopyingWhileServed(t) {
		return false
	}
	return v.runningResize(t.Share) == nil || !v.hasVersion(RulesDuringResizeVersion)
}

// isServedDuringResize reports whether a replica is exported, whatever fault its resize has.
func (v *View) isServedDuringResize(r *cairn.Replica) bool {
	return v.hasVersion(RulesDuringResizeVersion) && v.runningResize(r.Share) != nil && r.Have.Generation == r.Generation && len(r.Have.Locations) > 0
}

// dispatchedState maps each queued rule state to the state that follows when the change is sent to
// the node.
var dispatchedState = map[cairn.RuleState]cairn.RuleState{
	cairn.RuleQueuedToApply:  cairn.RuleApplying,
	cairn.RuleQueuedToUpdate: cairn.RuleUpdating,
	cairn.RuleQueuedToDeny:   cairn.RuleDenying,
}

// dispatchQueuedRules sends the queued rule changes of a share to its node, if the share accepts
// them now, and reports whether it sent any. The caller must increment the replicas' generation.
func (tx *Tx) dispatchQueuedRules(s *cairn.Share) (dispatched bool) {
	for _, rule := range slices.Collect(tx.allRulesOf(s.ID)) {
		next, queued := dispatchedState[rule.State]
		if queued && tx.canDispatchRules(ruleTarget{s, tx.Snapshot(rule.Snapshot)}) {
			row := *rule
			row.State = next
			putRow(tx, tx.rules, &row)
			dispatched = true
		}
	}
	return dispatched
}

// queueRuleChange writes the rule in the given queued state, or in the matching dispatched state if
// the target accepts rule changes now.
func (tx *Tx) queueRuleChange(to ruleTarget, rule *cairn.AccessRule, queued cairn.RuleState) {
	rule.State = queued
	if tx.canDispatchRules(to) {
		rule.State = dispatchedState[queued]
	}
	putRow(tx, tx.rules, rule)
}

// resumeQueuedRules dispatches the changes of rules that an exclusive task has held back.
func (tx *Tx) resumeQueuedRules(id cairn.ShareID) {
	if tx.dispatchQueuedRules(tx.Share(id)) {
		tx.updateAllDesiredStates(id, nil)
	}
}

// updateRuleStates marks pending access rule changes as enforced or failed, based on the replica's
// report. The report is for the current generation, so it covers all pending changes. The rules
// stay pending if the replica may not have applied them, or if applying the report has changed the
// desired state. A replica that is gone serves no client, so it enforces only revocations.
func (r *report) updateRuleStates() {
	isExported := r.isReplicaPresentAndHealthy() || r.c.HasOnlyResizeFailed
	if !isExported && !r.c.IsGone || r.desiredChanged {
		return
	}
	for _, rule := range slices.Collect(r.allRulesOf(r.share.ID)) {
		switch to := (ruleTarget{&r.share, r.Snapshot(rule.Snapshot)}); {
		case r.replicaEnforcingRules(to) != r.replica.ID:
		case !isExported && rule.State != cairn.RuleDenying:
		case r.c.RuleFault.Healthy() || len(r.c.Refused) > 0 && !slices.Contains(r.c.Refused, rule.ID):
			r.markRuleEnforced(to, rule)
		default:
			r.markRuleFailed(to, rule)
		}
	}
}

func (r *report) markRuleEnforced(to ruleTarget, rule *cairn.AccessRule) {
	row := *rule
	switch rule.State {
	case cairn.RuleDenying:
		removeRow(r.Tx, r.rules, string(rule.ID))
		r.emitAccessEvent("access.removed", to, row.Kind, row.Who, to.ref())
	case cairn.RuleApplying, cairn.RuleUpdating, cairn.RuleError:
		row.State = cairn.RuleActive
		putRow(r.Tx, r.rules, &row)
		r.emitAccessEvent("access.applied", to, row.Kind, row.Who, row.FullLevel(), to.ref())
	}
}

// markRuleFailed sets a rule that was being applied or updated to the error state. A rule that is
// being denied keeps its state, because a rule in the error state counts as granted.
func (r *report) markRuleFailed(to ruleTarget, rule *cairn.AccessRule) {
	switch rule.State {
	case cairn.RuleApplying, cairn.RuleUpdating:
		row := *rule
		row.State = cairn.RuleError
		putRow(r.Tx, r.rules, &row)
		r.emitAccessEvent("access.error", to, row.Kind, row.Who, to.ref(), truncateMessage(r.c.RuleFault.Message))
	}
}
