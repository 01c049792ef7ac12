package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Files and access lists identify a user by the name of its login, so whoever gets a leaver's login
// gets the leaver's files. A tombstone therefore records the user of each login, and outlives both.

// kindLogin is the kind of those tombstones. Their name has the login's name, its project and its
// user, separated by spaces. The user is empty once it is deleted.
const kindLogin cairn.Kind = "login"

func loginPrefix(project cairn.ProjectID, who string) string {
	return who + " " + string(project) + " "
}

// ownerOfLogin returns the tombstone of a login, or nil.
func (v *View) ownerOfLogin(project cairn.ProjectID, who string) *tombstone {
	return firstRow(scanRows(v.tombstones, tombstoneKey(kindLogin, loginPrefix(project, who))))
}

func (tx *Tx) setOwnerOfLogin(project cairn.ProjectID, who, user string) {
	row := &tombstone{kindLogin, loginPrefix(project, who) + user}
	if old := tx.ownerOfLogin(project, who); old != nil {
		if old.Name == row.Name {
			return
		}
		removeRow(tx, tx.tombstones, tombstoneKey(kindLogin, old.Name))
	}
	putRow(tx, tx.tombstones, row)
}

// checkOwnerOfLogin rejects the first rule of a login that was another user's. user is the one who
// has its name now, or nil.
func (v *View) checkOwnerOfLogin(project cairn.ProjectID, who string, user *cairn.User) error {
	record := v.ownerOfLogin(project, who)
	if record == nil || firstRow(v.RulesOfLogin(project, who)) != nil {
		return nil
	}
	owner := strings.TrimPrefix(record.Name, loginPrefix(project, who))
	if owner != "" && (user == nil || user.Name == owner) {
		return nil
	}
	err := wrapf(cairn.ErrExists, "user %s: would get the SMB files of an earlier user with that name in project %s; choose another name, unless it is the same person", who, project)
	if user == nil || v.User(user.Name) == nil {
		return cairn.CauseLeaverName.Wrap(err, who, string(project))
	}
	return cairn.CauseLoginNotJoined.Wrap(err, user.Name, string(project))
}

// checkLogin decides about the login of a new user in its default project.
func (c *CreateAccount) checkLogin(tx *Tx, user *cairn.User) error {
	project, who := user.Account.DefaultProject, user.DisplayName()
	if c.IsSamePerson {
		if tx.ownerOfLogin(project, who) == nil {
			return wrapf(cairn.ErrNotFound, "user %.60q: no earlier user with that name had an SMB login in project %q; add it as a new person", who, project)
		}
		tx.setOwnerOfLogin(project, who, user.Name)
	}
	if err := tx.checkOwnerOfLogin(project, who, user); err != nil || !c.NeedsLogin {
		return err
	}
	if rule := firstRow(tx.RulesOfLogin(project, who)); rule != nil && rule.Account == "" {
		return cairn.CauseLoginNotJoined.Wrap(wrapf(cairn.ErrPrecondition,
			"user %s: the SMB login with that name in project %s has a password of its own; add the user without groups, and then join them", who, project), user.Name, string(project))
	}
	if cairn.CheckName("user", who) != nil {
		return wrapf(cairn.ErrInvalid, "user %.60q: cannot log in over SMB with that name; use lowercase ASCII letters, digits, dots and dashes", who)
	}
	if err := cairn.CheckLogin(who); err != nil {
		return err
	}
	_, err := tx.MemberLogin(project, user)
	return err
}

// EndsWithUser reports whether one of the SeparateRules of a user is suspended and revoked with it.
// A name in a project where the user has no role may well be that of another person.
func (v *View) EndsWithUser(user *cairn.User, rule *cairn.AccessRule) bool {
	namesake := v.NamesakeOfLogin(v.Share(rule.Share).Project, rule.Who)
	return v.hasVersion(JoinedLoginsVersion) && (namesake != nil && namesake.Name == user.Name || namesake == nil && rule.IsSuspended)
}

// suspendSeparateRules follows a user who has been disabled or enabled.
func (tx *Tx) suspendSeparateRules(user *cairn.User) {
	for _, old := range slices.Collect(tx.SeparateRules(user)) {
		if old.IsSuspended == user.Account.Disabled || !tx.EndsWithUser(user, old) {
			continue
		}
		row, event := *old, "access.resumed/separate"
		if row.IsSuspended = user.Account.Disabled; row.IsSuspended {
			event = "access.suspended/separate"
		}
		to := tx.applyChangedCredentials(&row)
		tx.emitAccessEvent(event, to, row.Who, to.ref(), user.Name)
	}
}

// retireLogins revokes the rules of a user who is being deleted, and reserves the names of its
// logins. The user must still have its roles.
func (tx *Tx) retireLogins(user *cairn.User) {
	rules := slices.DeleteFunc(slices.Collect(tx.SeparateRules(user)), func(r *cairn.AccessRule) bool { return !tx.EndsWithUser(user, r) })
	for _, rule := range append(rules, tx.joinedRules(user.Name)...) {
		row, to := *rule, tx.ruleTargetOf(rule)
		row.NTHash, row.IsSuspended = "", true
		tx.denyRule(to, &row)
		tx.updateAllDesiredStates(rule.Share, nil)
		if hasLogin(rule) {
			tx.setOwnerOfLogin(to.share.Project, rule.Who, "")
		}
	}
	for _, record := range slices.Collect(scanRows(tx.tombstones, tombstoneKey(kindLogin, ""))) {
		if parts := strings.Split(record.Name, " "); parts[2] == user.Name {
			tx.setOwnerOfLogin(cairn.ProjectID(parts[1]), parts[0], "")
		}
	}
}

// isDormantLogin reports whether a login has a password of its own, and rules only on deleted
// shares. No command can change those, so a new rule must not get their password.
func (v *View) isDormantLogin(login string) bool {
	if !v.hasVersion(JoinedLoginsVersion) {
		return false
	}
	for r := range scanIndex(v.rules, rulesByLogin, login+"\x00") {
		if !r.State.Denied() && !v.hasLoginOfOtherProject(r) && (r.Account != "" || !v.Share(r.Share).Deleted()) {
			return false
		}
	}
	return true
}

// denyDormantLogin revokes the rules of a dormant login, which would return with their shares.
func (tx *Tx) denyDormantLogin(project cairn.ProjectID, who string) {
	login := cairn.Login(project, who)
	if !tx.isDormantLogin(login) {
		return
	}
	for _, rule := range slices.Collect(scanIndex(tx.rules, rulesByLogin, login+"\x00")) {
		if !rule.State.Denied() && !tx.hasLoginOfOtherProject(rule) {
			tx.denyRule(tx.ruleTargetOf(rule), rule)
			tx.updateAllDesiredStates(rule.Share, nil)
		}
	}
}
