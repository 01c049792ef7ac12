package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

func allowOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskAllow,
		Runner:    RunByReplicas,
		Steps:     []string{applyingRules},
		Activity:  "granting access",
		requests:  []Command{&AllowAccess{}},
		succeeds:  "the active replica enforces the change",
		noReturn:  "the request",
		effect:    changesRules,
		lock:      noLock(),
		progress:  (*View).allowProgress,
		waitsFor:  (*View).waitsForRules,
		permanent: permanentFaults{text: "fails if the server rejects a rule"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; request the opposite"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func denyOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskDeny,
		Runner:    RunByReplicas,
		Steps:     []string{applyingRules},
		Activity:  "revoking access",
		requests:  []Command{&DenyAccess{}},
		succeeds:  "the active replica enforces the change",
		noReturn:  "the request",
		effect:    changesSettings,
		lock:      noLock(),
		isRemoval: true,
		progress:  (*View).denyProgress,
		waitsFor:  (*View).waitsForRules,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; request the opposite"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func setAccessOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskSetAccess,
		Runner:    RunByReplicas,
		Steps:     []string{applyingRules},
		Activity:  "changing access",
		requests:  []Command{&SetAccess{}, &UpdateUserGroup{}},
		succeeds:  "the active replica enforces the change",
		noReturn:  "the request",
		effect:    changesRules,
		lock:      noLock(),
		progress:  (*View).setAccessProgress,
		waitsFor:  (*View).waitsForRules,
		permanent: permanentFaults{text: "fails if the server rejects a rule"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; request the opposite"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func (v *View) allowProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	rule := v.Rule(cairn.RuleID(t.Subject))
	if rule == nil || rule.State.Denied() {
		return failedTaskState(cairn.FaultMissing, "the rule or attachment was removed meanwhile")
	}
	if o := deriveRuleTaskState(s, rule); o.state != cairn.TaskSucceeded || !s.IsVolume() {
		return o
	}
	if rule.Snapshot != "" {
		if o := v.snapshotExportProgress(s, rule.Snapshot); o.state != cairn.TaskSucceeded {
			return o
		}
	}
	// Also wait for any change of the volume's active replica, during which an existing attachment has
	// no address.
	active := v.Replica(s.Active)
	isServed := active.Settled() || v.isServedDuringResize(active)
	return v.shareProgress(s).succeedIf(isServed && active.Want.Revert == "" && !active.Want.Sealed)
}

func (v *View) denyProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	if rule := v.Rule(cairn.RuleID(t.Subject)); rule != nil && !rule.State.Denied() {
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	return v.ruleProgress(t, s)
}

// ruleProgress is the progress of a task that succeeds when its rule is enforced or gone.
func (v *View) ruleProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	if rule := v.Rule(cairn.RuleID(t.Subject)); rule != nil {
		return deriveRuleTaskState(s, rule)
	}
	return derivedTaskState{state: cairn.TaskSucceeded}
}

func (v *View) setAccessProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	return deriveRuleTaskState(s, slices.Collect(v.RulesOf(s.ID, cairn.SnapshotID(t.Subject)))...)
}

func (v *View) waitsForRules(t *cairn.Task) string {
	if other := v.Task(t.Share); v.queuesRules(other) {
		return v.nameOtherTask(other)
	}
	return v.waitsForActiveReplica(t)
}

// AllowAccess adds an access rule to a share, or to its snapshot if Rule.Snapshot is set. If the
// client already has a rule, that rule gets the new level and keeps its ID and secret, and the
// command returns its ID. The metadata and annotations are then added to its own.
type AllowAccess struct {
	Rule cairn.AccessRule
	// Exclusive rejects the command if the client has a rule that is not being denied.
	Exclusive bool `since:"8"`
	// IsReattach rejects the command unless Rule is the attachment of a fenced host.
	IsReattach bool `since:"10"`
	// IsTakeover lets the incoming host write whose attachment has the ID, share and client of Rule.
	IsTakeover bool `since:"11"`
}

// DenyAccess revokes an access rule. The row is removed once the node reports that it enforces the
// revocation.
type DenyAccess struct {
	Rule cairn.RuleID
	// FencedFrom is the volume of a fenced attachment, whose rule may be gone.
	FencedFrom cairn.ShareID `since:"10"`
}

// SetAccess atomically replaces all access rules of a share or snapshot with Rules. An existing
// rule keeps its ID and secret.
type SetAccess struct {
	Share    cairn.ShareID
	Snapshot cairn.SnapshotID
	Rules    []cairn.AccessRule
}

func (*AllowAccess) opCode() Op { return OpAllowAccess }
func (c *AllowAccess) idempotencyTarget() string {
	return ruleIdempotencyTarget(c.Rule.Share, c.Rule.Snapshot) + "/" + string(c.Rule.Kind) + "/" + c.Rule.Who
}

func (*DenyAccess) opCode() Op                  { return OpDenyAccess }
func (c *DenyAccess) idempotencyTarget() string { return "access/" + string(c.Rule) }

func (*SetAccess) opCode() Op                  { return OpSetAccess }
func (c *SetAccess) idempotencyTarget() string { return ruleIdempotencyTarget(c.Share, c.Snapshot) }

func ruleIdempotencyTarget(share cairn.ShareID, snapshot cairn.SnapshotID) string {
	if snapshot != "" {
		return "snapshot/" + string(snapshot)
	}
	return "share/" + string(share)
}

func (c *AllowAccess) apply(tx *Tx) (string, error) {
	if c.IsTakeover {
		return c.takeOver(tx)
	}
	if err := tx.checkVolumeAdmits(&c.Rule); err != nil {
		return "", err
	}
	if err := c.replaceFencedHost(tx); err != nil {
		return "", err
	}
	// Hosts that are attached without a service address go on using their node's address.
	s := tx.Share(c.Rule.Share)
	mayAssign := !c.IsReattach && s != nil && s.IsVolume() && tx.ShouldGetAddress(s) && len(tx.ClientsNeedingAddress(s)) == 0
	id, err := c.grant(tx)
	if err == nil && mayAssign && len(tx.ClientsNeedingAddress(s)) > 0 {
		tx.assignAddressIfPossible(s)
	}
	return id, err
}

// grant also serves imports and exports, which have their own preconditions.
func (c *AllowAccess) grant(tx *Tx) (string, error) {
	to, err := tx.findRuleTarget(c.Rule.Share, c.Rule.Snapshot)
	if err != nil {
		return "", err
	}
	if _, err := tx.shareIfTaskCanStart(c.Rule.Share, cairn.TaskAllow); err != nil {
		return "", err
	}
	rule := c.Rule
	if err := tx.checkRule(to, &rule); err != nil {
		return "", err
	}
	if err := tx.orderIncomingHost(to, &rule); err != nil {
		return "", err
	}
	old := tx.findRule(to, &rule)
	if c.Exclusive && old != nil && !old.State.Denied() {
		return "", wrapf(cairn.ErrExists, "%s: has a rule for %s %s", to.ref(), rule.Kind, rule.Who)
	}
	if old != nil && !old.State.Denied() && old.Level != rule.Level && !tx.hasVersion(levelVersion) {
		return "", wrapf(cairn.ErrExists, "%s: %s %s has %s; its level can be changed when every node is upgraded", to.ref(), rule.Kind, rule.Who, old.Level)
	}
	count := tx.rules.raw.len()
	id, changed, err := tx.grantOrUpdateRule(to, &rule)
	if err != nil {
		return "", err
	}
	if row := tx.Rule(id); row.IsIncoming() && !rule.IsIncoming() {
		tx.admitIncomingHost(to, row) // No other host excludes it any longer.
		changed = true
	}
	if rule.Kind == cairn.AccessGroup && tx.deriveMemberRules(to) || changed {
		tx.updateAllDesiredStates(to.share.ID, nil)
	}
	if len(rule.Metadata)+len(rule.Annotations) > 0 {
		row := *tx.Rule(id)
		row.Metadata, row.Annotations = updatedPairs(row.Metadata, rule.Metadata, nil), updatedPairs(row.Annotations, rule.Annotations, nil)
		if err := tx.putRuleWithPairs(&row); err != nil {
			return "", err
		}
	}
	return string(id), tx.checkRulesPerShareLimit(to.share, count)
}

// grantRule ensures that the rule is enforced or will be. A denied rule whose row still exists is
// revived under its old ID, with the new level and secret. A rule that failed to apply is retried.
func (tx *Tx) grantRule(to ruleTarget, old, rule *cairn.AccessRule) (id cairn.RuleID, changed bool, err error) {
	row := *rule
	switch {
	case old == nil && tx.Rule(rule.ID) != nil:
		return "", false, wrapf(cairn.ErrExists, "access %s: that identifier is taken", rule.ID)
	case old != nil && !old.State.Denied() && old.State != cairn.RuleError:
		return old.ID, false, nil
	case old != nil && old.State == cairn.RuleError && !tx.hasLoginOfOtherProject(old):
		row = *old
	case rule.Kind.HasSecret() && !isValidSecret(rule.Secret):
		return "", false, wrapf(cairn.ErrInvalid, "%s: a new %s rule needs a secret", to.ref(), rule.Kind)
	case old != nil:
		row.ID, row.CreatedAt = old.ID, old.CreatedAt
	}
	row.Share, row.Snapshot = to.share.ID, to.snapshotID()
	copyLevel(&row, rule)
	if !row.Kind.HasSecret() {
		row.Secret = cairn.Secret{}
	}
	if project := to.share.Project; hasLogin(&row) {
		if err := tx.checkOwnerOfLogin(project, row.Who, tx.NamesakeOfLogin(project, row.Who)); err != nil {
			return "", false, err
		}
	}
	tx.fillRuleLoginAndPassword(to.share.Project, &row)
	if tx.hasVersion(tenancyVersion) {
		row.Project = to.share.Project
	}
	if old == nil {
		row.CreatedAt = tx.meta.At
		if err := tx.assignLUN(to, &row); err != nil {
			return "", false, err
		}
	}
	tx.queueRuleChange(to, &row, cairn.RuleQueuedToApply)
	tx.emitAccessEvent("access.allowed", to, row.Kind, row.Who, row.FullLevel(), to.ref())
	return row.ID, true, nil
}

func (tx *Tx) emitAccessEvent(kind string, to ruleTarget, args ...any) {
	tx.emitEvent(kind, to.share.Project, to.ref(), args...)
}

func (c *DenyAccess) apply(tx *Tx) (string, error) {
	if tx.forgetFencedHost(c.share(tx), func(f cairn.FencedHost) bool { return f.Rule == c.Rule }) {
		return string(c.Rule), nil
	}
	rule := tx.Rule(c.Rule)
	if rule == nil || rule.Kind == cairn.AccessMember {
		return "", notFoundError(cairn.KindRule, c.Rule)
	}
	if rule.State.Denied() {
		return string(c.Rule), nil
	}
	to, err := tx.findRuleTarget(rule.Share, rule.Snapshot)
	if err != nil {
		return "", err
	}
	if err := tx.CheckLocks(to.share.ID, cairn.TaskDeny); err != nil {
		return "", err
	}
	tx.removeRule(to, rule)
	if rule.Kind == cairn.AccessGroup {
		tx.deriveMemberRules(to)
	}
	if isWritingHost(rule) {
		tx.clearUnusedRegistrations(rule.Share)
	}
	tx.updateAllDesiredStates(to.share.ID, nil)
	return string(c.Rule), nil
}

func (c *DenyAccess) share(tx *Tx) cairn.ShareID {
	if rule := tx.Rule(c.Rule); rule != nil {
		return rule.Share
	}
	return c.FencedFrom
}

// removeRule denies a rule on request. A login with a password of its own ends with its last rule.
func (tx *Tx) removeRule(to ruleTarget, rule *cairn.AccessRule) {
	if tx.denyRule(to, rule); hasLogin(rule) {
		tx.denyDormantLogin(to.share.Project, rule.Who)
	}
}

func (tx *Tx) denyRule(to ruleTarget, rule *cairn.AccessRule) {
	row := *rule
	tx.queueRuleChange(to, &row, cairn.RuleQueuedToDeny)
	tx.emitAccessEvent("access.denied", to, row.Kind, row.Who, to.ref())
}

func (c *SetAccess) apply(tx *Tx) (string, error) {
	to, err := tx.findRuleTarget(c.Share, c.Snapshot)
	if err != nil {
		return "", err
	}
	if to.share.IsVolume() {
		return "", wrapf(cairn.ErrNotSupported, "%s: is a volume, which hosts attach; access rules are for file shares", to.ref())
	}
	if _, err := tx.shareIfTaskCanStart(c.Share, cairn.TaskSetAccess); err != nil {
		return "", err
	}
	before := slices.Collect(tx.RulesOf(c.Share, c.Snapshot))
	kept := make(map[cairn.RuleID]bool, len(c.Rules))
	anyChanged, count := false, tx.rules.raw.len()
	for i := range c.Rules {
		rule := c.Rules[i]
		if err := tx.checkRule(to, &rule); err != nil {
			return "", err
		}
		id, changed, err := tx.grantOrUpdateRule(to, &rule)
		if err != nil {
			return "", err
		}
		if kept[id] {
			return "", wrapf(cairn.ErrInvalid, "%s: %s %s is listed twice", to.ref(), rule.Kind, rule.Who)
		}
		kept[id] = true
		anyChanged = anyChanged || changed
	}
	for _, rule := range before {
		if !kept[rule.ID] && !rule.State.Denied() && rule.Kind != cairn.AccessMember {
			tx.removeRule(to, rule)
			anyChanged = true
		}
	}
	if tx.deriveMemberRules(to) || anyChanged {
		tx.updateAllDesiredStates(c.Share, nil)
	}
	return string(c.Share), tx.checkRulesPerShareLimit(to.share, count)
}

// grantOrUpdateRule grants a new rule or changes the level of an existing one. It returns the
// rule's ID and whether anything changed.
func (tx *Tx) grantOrUpdateRule(to ruleTarget, rule *cairn.AccessRule) (cairn.RuleID, bool, error) {
	old := tx.findRule(to, rule)
	if err := tx.checkHostMayAttach(to, old, rule); err != nil {
		return "", false, err
	}
	if old != nil && old.ReplaysWrites && !rule.ReplaysWrites {
		// The caller gets the same secret, and may pass it to a client that replays nothing.
		row := *old
		row.ReplaysWrites, old = false, &row
		putRow(tx, tx.rules, old)
	}
	if old != nil && old.Machine == "" && rule.Machine != "" {
		row := *old
		row.Machine, old = rule.Machine, &row
		putRow(tx, tx.rules, old)
	}
	if old != nil {
		old = tx.updatePortals(old, rule)
	}
	if old == nil || old.State.Denied() || old.State == cairn.RuleError || hasSameLevel(old, rule) {
		return tx.grantRule(to, old, rule)
	}
	row := *old
	copyLevel(&row, rule)
	tx.updateRule(to, &row)
	tx.emitAccessEvent("access.changed", to, row.Kind, row.Who, row.FullLevel(), to.ref())
	return row.ID, true, nil
}

// updateRule writes a changed rule, and has its node apply the change.
func (tx *Tx) updateRule(to ruleTarget, row *cairn.AccessRule) {
	switch row.State {
	case cairn.RuleQueuedToApply, cairn.RuleApplying:
		putRow(tx, tx.rules, row) // The rule was never enforced, so its state does not change.
	default:
		tx.queueRuleChange(to, row, cairn.RuleQueuedToUpdate)
	}
}

const applyingRules = "rules are being applied"

func deriveRuleTaskState(s *cairn.Share, rules ...*cairn.AccessRule) derivedTaskState {
	done := true
	for _, rule := range rules {
		if rule.State == cairn.RuleError {
			return failedTaskState(cairn.FaultExport, "the rule for %s %s cannot be applied", rule.Kind, rule.Who)
		}
		done = done && rule.State == cairn.RuleActive
	}
	return runningTaskState(applyingRules, s.Fault).succeedIf(done)
}

func (c *AllowAccess) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskAllow, c.Rule.Share, id)
}

func (c *DenyAccess) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskDeny, c.share(tx), id)
}

func (c *SetAccess) task(tx *Tx, _ string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskSetAccess, c.Share, string(c.Snapshot))
}
