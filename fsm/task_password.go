package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

func passwordOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskPassword,
		Runner:    RunByReplicas,
		Steps:     []string{applyingRules},
		Activity:  "changing a password",
		requests:  []Command{&ResetPassword{}},
		succeeds:  "the active replica enforces the change",
		noReturn:  "the request",
		effect:    ignoresLocks,
		lock:      noLock(),
		isRemoval: true,
		progress:  (*View).ruleProgress,
		waitsFor:  (*View).waitsForRules,
		permanent: permanentFaults{text: "fails if the server rejects a rule"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

// ResetPassword replaces the password of a user rule. For protocols with logins, it replaces the
// password in all of that user's rules in the project.
type ResetPassword struct {
	Rule   cairn.RuleID
	Secret cairn.Secret
}

func (*ResetPassword) opCode() Op                  { return OpResetPassword }
func (c *ResetPassword) idempotencyTarget() string { return "access/" + string(c.Rule) }

func (c *ResetPassword) apply(tx *Tx) (string, error) {
	rule := tx.Rule(c.Rule)
	if rule == nil || rule.State.Denied() {
		return "", notFoundError(cairn.KindRule, c.Rule)
	}
	share := tx.Share(rule.Share)
	switch {
	case share.Deleted():
		return "", wrapf(cairn.ErrPrecondition, "%s: is being deleted", share.Ref())
	case rule.Kind != cairn.AccessUser:
		return "", wrapf(cairn.ErrInvalid, "%s: %s %s has no password", share.Ref(), rule.Kind, rule.Who)
	case rule.Account != "":
		return "", JoinedLoginError(rule.Who, rule.Account)
	case !isValidSecret(c.Secret):
		return "", wrapf(cairn.ErrInvalid, "%s: a new password needs a secret", share.Ref())
	}
	rules, next := []*cairn.AccessRule{rule}, *rule
	if hasLogin(rule) {
		tx.assignLogin(share.Project, &next)
		tx.denyLoginOnTransferredShares(share.Project, rule.Who)
		for other := range tx.RulesOfLogin(share.Project, rule.Who) {
			if other.ID != rule.ID {
				rules = append(rules, other)
			}
		}
	}
	for _, old := range rules {
		row := *old
		row.Initiator, row.UID, row.Secret = next.Initiator, next.UID, c.Secret
		to := tx.applyChangedCredentials(&row)
		tx.emitAccessEvent("access.password", to, row.Who, to.ref())
	}
	return string(c.Rule), nil
}

// task has a subtask for each rule that gets the new password.
func (c *ResetPassword) task(tx *Tx, _ string) (t taskSpec) {
	rule := tx.Rule(c.Rule)
	t.Kind, t.Project, t.Subject = cairn.TaskPassword, tx.Share(rule.Share).Project, string(rule.ID)
	rules := []*cairn.AccessRule{rule}
	if hasLogin(rule) {
		rules = slices.AppendSeq(rules, tx.RulesOfLogin(t.Project, rule.Who))
	}
	for _, r := range rules {
		t.subtasks = append(t.subtasks, tx.newShareTaskSpec(cairn.TaskPassword, r.Share, string(r.ID)))
	}
	return t
}
