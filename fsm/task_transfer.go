package fsm

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"slices"

	"github.com/cairn-storage/cairn"
)

func transferOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskTransfer,
		Runner:    RunByReplicas,
		Steps:     []string{applyingRules},
		Activity:  "changing its project",
		requests:  []Command{&AcceptShare{}},
		succeeds:  "the logins of the new project are in force",
		noReturn:  "the request",
		effect:    changesInPlace,
		lock:      noLock(),
		progress:  (*View).transferProgress,
		waitsFor:  (*View).waitsForActiveReplica,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; request the opposite"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func (v *View) transferProgress(_ *cairn.Task, s *cairn.Share) derivedTaskState {
	return runningTaskState(applyingRules, s.Fault).succeedIf(!slices.ContainsFunc(slices.Collect(v.allRulesOf(s.ID)), func(r *cairn.AccessRule) bool {
		return hasLogin(r) && mayUseOldPassword(r)
	}))
}

// OfferShare offers a share for transfer to another project. Any user with the offer's key can
// accept it until the offer expires. The zero Offer withdraws the offer.
type OfferShare struct {
	ID    cairn.ShareID
	Offer cairn.Offer
}

// AcceptShare transfers an offered share, with its snapshots, to Project. Hash is the hash of the
// offer's key, which proves that the caller has the key.
type AcceptShare struct {
	ID      cairn.ShareID
	Hash    []byte
	Project cairn.ProjectID
	Name    string // new name of the share; "" keeps the current one
	// Closed denies all access rules. Otherwise existing clients keep their access.
	Closed bool
	// Secrets holds the passwords for users with logins who have no password in the new project
	// yet.
	Secrets []UserSecret `since:"8"`
}

// UserSecret is the secret of a user's new password.
type UserSecret struct {
	User   string
	Secret cairn.Secret
}

func (*OfferShare) opCode() Op                  { return OpOfferShare }
func (c *OfferShare) idempotencyTarget() string { return "share/" + string(c.ID) + "/offer" }

func (*AcceptShare) opCode() Op                  { return OpAcceptShare }
func (c *AcceptShare) idempotencyTarget() string { return "share/" + string(c.ID) + "/accept" }

func (c *OfferShare) apply(tx *Tx) (string, error) {
	old := tx.Share(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindShare, c.ID)
	}
	if err := tx.checkCanChangeSettings(old); err != nil {
		return "", err
	}
	switch {
	case c.Offer.Until == 0 && old.Offer.Until == 0:
		return string(c.ID), nil
	case c.Offer.Until == 0:
		c.Offer = cairn.Offer{}
	case old.Network != "":
		return "", wrapf(cairn.ErrNotSupported, "%s: cannot be transferred, because its share network belongs to its project; copy its data instead", old.Ref())
	case len(c.Offer.Secret.Hash) != sha256.Size || len(c.Offer.Secret.Salt) == 0:
		return "", wrapf(cairn.ErrInvalid, "%s: an offer needs a secret", old.Ref())
	case c.Offer.Until <= tx.meta.At:
		return "", wrapf(cairn.ErrInvalid, "%s: the offer has already expired", old.Ref())
	}
	row := *old
	row.Offer = c.Offer
	putRow(tx, tx.shares, &row)
	if row.Offer.Until == 0 {
		tx.emitEvent("share.offered/ended", row.Project, row.Ref(), row.Name)
		return string(c.ID), nil
	}
	tx.emitEvent("share.offered", row.Project, row.Ref(), row.Name)
	return string(c.ID), nil
}

func (c *AcceptShare) apply(tx *Tx) (string, error) {
	if err := cairn.CheckName("project", string(c.Project)); err != nil {
		return "", err
	}
	offered := tx.Share(c.ID)
	if offered == nil || offered.Offer.Until <= tx.meta.At || subtle.ConstantTimeCompare(offered.Offer.Secret.Hash, c.Hash) != 1 {
		return "", wrapf(cairn.ErrDenied, "the key is not valid, or no longer; ask for a new one")
	}
	old, err := tx.shareIfTaskCanStart(c.ID, cairn.TaskTransfer)
	if err != nil {
		return "", err
	}
	row := *old
	row.Project, row.Name, row.Offer = c.Project, cmp.Or(c.Name, old.Name), cairn.Offer{}
	row.Creator, row.Public = tx.meta.Creator, false // The new project did not ask to be listed.
	tx.recordNaming(&row)
	if err := tx.checkCanTransfer(old, row.Project); err != nil {
		return "", err
	}
	if err := tx.checkTypeOffered(&row); err != nil {
		return "", err
	}
	if err := cairn.CheckName("share", row.Name); err != nil {
		return "", err
	}
	if other := tx.ShareByName(row.Project, row.Format, row.Name); other != nil {
		return "", cairn.CauseTransferNameTaken.Wrap(wrapf(cairn.ErrExists, "%s: project %s has another one with this name; choose a new name", row.Ref(), row.Project))
	}
	used := tx.quotaUsageOf(old)
	tx.refundQuota(old, used)
	if err := tx.chargeQuota(&row, used); err != nil {
		return "", err
	}
	if tx.hasVersion(tenancyVersion) {
		row.Schedule, row.Backups = cairn.Schedule{}, cairn.BackupPlan{}
	}
	row.ApartFrom = nil // The new project must not learn about the shares of the old one.
	// The old project knows the secrets of the fenced hosts.
	row.FencedHosts = nil
	tx.writeTransferredShare(&row)
	if err := tx.transferDocuments(&row); err != nil {
		return "", err
	}
	if c.Closed {
		for _, rule := range slices.Collect(tx.allRulesOf(row.ID)) {
			if !rule.State.Denied() {
				tx.denyRule(ruleTarget{&row, tx.Snapshot(rule.Snapshot)}, rule)
			}
		}
		tx.updateAllDesiredStates(row.ID, nil)
	}
	tx.clearUnusedRegistrations(row.ID)
	if tx.hasVersion(tenancyVersion) {
		tx.transferRules(&row, c.Secrets)
		tx.emitScheduleEvent(row.Project, row.Ref(), old.Schedule, row.Schedule)
		tx.emitBackupPlanEvent(row.Project, row.Ref(), tx.BackupPlanOf(old), tx.BackupPlanOf(&row))
	}
	// Emit the event in both projects, because each project sees only its own events.
	for _, project := range []cairn.ProjectID{old.Project, row.Project} {
		tx.emitEvent("share.transferred", project, row.Ref(), row.Name, old.Project, row.Project)
	}
	return string(c.ID), nil
}

// transferRules moves the access rules of a share to its new project. A rule with a login gets the
// login and password that its user has in the new project. Otherwise the old password would open
// the new project's other shares. If the user has no password there, the rule is denied.
func (tx *Tx) transferRules(s *cairn.Share, secrets []UserSecret) {
	fresh := make(map[string]cairn.Secret, len(secrets))
	for _, one := range secrets {
		fresh[one.User] = one.Secret
	}
	for _, old := range slices.Collect(tx.allRulesOf(s.ID)) {
		row := *old
		row.Project = s.Project
		if (row.Kind == cairn.AccessGroup || row.Kind == cairn.AccessMember) && !row.State.Denied() {
			tx.denyRule(tx.ruleTargetOf(&row), &row) // The group stays in its project.
			tx.updateAllDesiredStates(s.ID, nil)
			continue
		}
		if !hasLogin(&row) || row.State.Denied() {
			putRow(tx, tx.rules, &row)
			continue
		}
		next := row
		// Give the rule a login of the new project. A share that returns to its login's project
		// keeps that login.
		if tx.hasLoginOfOtherProject(&row) {
			next.Secret, next.Account, next.NTHash, next.IsSuspended = cairn.Secret{}, "", "", false
			if tx.checkOwnerOfLogin(s.Project, row.Who, tx.NamesakeOfLogin(s.Project, row.Who)) == nil {
				next.Secret = fresh[row.Who]
				tx.fillRuleLoginAndPassword(s.Project, &next)
			}
		}
		if isValidSecret(next.Secret) || next.Account != "" {
			tx.applyChangedCredentials(&next)
			continue
		}
		tx.denyRule(tx.ruleTargetOf(&row), &row)
		tx.updateAllDesiredStates(s.ID, nil)
	}
}

// checkCanTransfer returns an error if the share is already in the target project, or something in
// its current project depends on it.
func (tx *Tx) checkCanTransfer(s *cairn.Share, to cairn.ProjectID) error {
	if s.Project == to {
		return wrapf(cairn.ErrInvalid, "%s: already belongs to project %s", s.Ref(), to)
	}
	if err := cmp.Or(tx.checkNotInGroup(s), tx.checkShareHasNoLocks(s.Ref().String(), s)); err != nil {
		return err
	}
	// Any condition that blocks deleting the snapshots also blocks a transfer.
	if err := tx.checkCanDeleteSnapshots(s); err != nil {
		return err
	}
	return tx.checkUnused(s)
}

// writeTransferredShare writes a share with its new project, and updates the project in its
// snapshots, tasks and move.
func (tx *Tx) writeTransferredShare(row *cairn.Share) {
	putRow(tx, tx.shares, row)
	for _, old := range slices.Collect(tx.SnapshotsOf(row.ID)) {
		snap := *old
		snap.Project, snap.Creator = row.Project, row.Creator
		putRow(tx, tx.snapshots, &snap)
	}
	tx.moveTasksToNewProject(row)
	if old := tx.Task(row.ID); old != nil {
		task := *old
		task.Project = row.Project
		putRow(tx, tx.tasks, &task)
	}
	if old := tx.Move(row.ID); old != nil {
		move := *old
		move.Project = row.Project
		putRow(tx, tx.moves, &move)
	}
}

// mayUseOldPassword reports whether a node may still enforce the rule with its previous password.
func mayUseOldPassword(r *cairn.AccessRule) bool {
	return r.State == cairn.RuleQueuedToUpdate || r.State == cairn.RuleUpdating || r.State == cairn.RuleApplying
}

func (c *AcceptShare) task(tx *Tx, _ string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskTransfer, c.ID, "")
}
