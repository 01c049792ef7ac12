package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// A joined login is an SMB login that has the password and the state of a user of the cluster. Each
// of its rules has a copy of both, and every command that changes the user updates the copies.

func accountIndexKey(r *cairn.AccessRule) string {
	if r.Account == "" || r.State.Denied() {
		return ""
	}
	return r.Account + "\x00"
}

// joinedRules returns the granted rules that have the password of a user. "" selects all users.
func (v *View) joinedRules(user string) []*cairn.AccessRule {
	return slices.Collect(scanIndex(v.rules, rulesByAccount, userPrefix(user)))
}

// JoinedLoginError rejects a password for a login that has the password of a user.
func JoinedLoginError(who, user string) error {
	return wrapf(cairn.ErrPrecondition, "user %s: logs in with the password of user/%s, which only that user or an administrator can change", who, user)
}

// isPrivileged reports whether the user is an administrator or an operator. SMB does not limit
// guesses, so a member must not be able to make it accept such a user's password.
func (v *View) isPrivileged(user *cairn.User) bool {
	return user.Role == cairn.UserAdmin || user.Role == cairn.UserOperator ||
		slices.ContainsFunc(slices.Collect(v.Grants(user.Name)), func(g *cairn.Grant) bool { return g.Role == cairn.UserAdmin })
}

func (v *View) hasRoleInProject(user *cairn.User, project cairn.ProjectID) bool {
	return user.Project == project || getRow(v.grants, grantKey(user.Name, project)) != nil
}

// NamesakeOfLogin returns the user who has the name of a login and a role in its project, or nil.
func (v *View) NamesakeOfLogin(project cairn.ProjectID, who string) *cairn.User {
	for _, user := range []*cairn.User{v.UserByDisplayName(who), v.User(who)} {
		if user != nil && v.hasRoleInProject(user, project) {
			return user
		}
	}
	return nil
}

// accountForNewLogin returns the user whom a login without rules joins, or nil.
func (v *View) accountForNewLogin(project cairn.ProjectID, who string) *cairn.User {
	if user := v.NamesakeOfLogin(project, who); user != nil && user.Account.NTHash != "" {
		return user
	}
	return nil
}

// AccountOfLogin returns the user whose password a new SMB rule for who would get, or nil.
func (v *View) AccountOfLogin(project cairn.ProjectID, who string) *cairn.User {
	if rule := firstRow(v.RulesOfLogin(project, who)); rule != nil {
		return v.User(rule.Account)
	}
	return v.accountForNewLogin(project, who)
}

// NeedsNTHash reports whether a command that sets the password of a user must include its NT hash.
// user is nil for a new one.
func (v *View) NeedsNTHash(user *cairn.User) bool {
	switch {
	case !v.hasVersion(JoinedLoginsVersion):
		return false
	case user != nil && len(v.joinedRules(user.Name)) > 0:
		return true
	case user != nil && v.isPrivileged(user):
		return false
	}
	for pool := range scanRows(v.pools, "") {
		if slices.Contains(pool.Protocols, cairn.ProtocolSMB) || slices.Contains(pool.Capabilities, cairn.ProtocolSMB.VolumeCapability()) {
			return true
		}
	}
	// The nodes may not have reported the protocol yet, or serve it only in share servers.
	return v.Setting(string(cairn.ProtocolSMB)) != nil || firstRow(scanIndex(v.rules, rulesByLogin, "")) != nil
}

// SeparateRules yields the granted rules that have the name of a user, but a password of their own.
// It reads all rules.
func (v *View) SeparateRules(user *cairn.User) iter.Seq[*cairn.AccessRule] {
	return func(yield func(*cairn.AccessRule) bool) {
		for r := range scanRows(v.rules, "") {
			isNamesake := r.Kind == cairn.AccessUser && (r.Who == user.Name || r.Who == user.DisplayName())
			if isNamesake && r.Account == "" && !r.State.Denied() && !yield(r) {
				return
			}
		}
	}
}

// joinRule gives a rule the password and the state of a user. It does not write the row.
func (v *View) joinRule(row *cairn.AccessRule, project cairn.ProjectID, user *cairn.User, hash string) {
	hasRole := v.isPrivileged(user) || v.hasRoleInProject(user, project) && !v.ProjectOrDefaults(project).Disabled
	row.Secret, row.Account, row.NTHash = cairn.Secret{}, user.Name, hash
	row.IsSuspended = user.Account.Disabled || hash == "" || !hasRole
}

// updateJoinedRule writes a rule with the state of a user and the given hash, if that changes it.
func (tx *Tx) updateJoinedRule(old *cairn.AccessRule, user *cairn.User, hash string) {
	row := *old
	tx.joinRule(&row, tx.Share(row.Share).Project, user, hash)
	if row.Account == old.Account && row.NTHash == old.NTHash && row.IsSuspended == old.IsSuspended {
		return
	}
	switch to := tx.applyChangedCredentials(&row); {
	case old.Account == "":
		tx.emitAccessEvent("access.joined", to, row.Who, to.ref(), user.Name)
	case row.IsSuspended == old.IsSuspended:
		tx.emitAccessEvent("access.password", to, row.Who, to.ref())
	case row.IsSuspended:
		tx.emitAccessEvent("access.suspended", to, row.Who, to.ref(), user.Name)
	default:
		tx.emitAccessEvent("access.resumed", to, row.Who, to.ref(), user.Name)
	}
}

// updateSuspensions suspends and resumes the joined logins of a user. "" selects all users.
func (tx *Tx) updateSuspensions(user string) {
	for _, rule := range tx.joinedRules(user) {
		tx.updateJoinedRule(rule, tx.User(rule.Account), rule.NTHash)
	}
}

// applyAccountState follows a change of a user's roles or state.
func (tx *Tx) applyAccountState(name string) {
	if user := tx.User(name); user.Account.NTHash != "" && tx.isPrivileged(user) {
		row := *user
		row.Account.NTHash = ""
		putRow(tx, tx.users, &row)
	}
	tx.updateSuspensions(name)
}

// updateLogins applies the command to the user's logins, after the user's row has been written.
func (c *UpdateAccount) updateLogins(tx *Tx) error {
	user := tx.User(c.User)
	if c.Password != nil {
		for _, rule := range tx.joinedRules(c.User) {
			tx.updateJoinedRule(rule, user, c.NTHash)
		}
	}
	tx.applyAccountState(c.User)
	for name := range strings.FieldsSeq(c.JoinProjects) {
		project := cairn.ProjectID(name)
		who := user.DisplayName()
		if firstRow(tx.RulesOfLogin(project, who)) == nil && (tx.ownerOfLogin(project, who) == nil || firstRow(tx.RulesOfLogin(project, user.Name)) != nil) {
			who = user.Name
		}
		rules := slices.Collect(tx.RulesOfLogin(project, who))
		switch {
		case c.Password == nil || c.NTHash == "":
			return wrapf(cairn.ErrInvalid, "user %s: joining a login needs a new password", c.User)
		case len(rules) == 0 && tx.ownerOfLogin(project, who) == nil:
			return wrapf(cairn.ErrNotFound, "user %s: no SMB share of project %s has a rule for that name; add one first", c.User, project)
		case len(rules) > 0 && cmp.Or(rules[0].Account, c.User) != c.User:
			return JoinedLoginError(rules[0].Who, rules[0].Account)
		case !tx.isPrivileged(user) && !tx.hasRoleInProject(user, project):
			return wrapf(cairn.ErrPrecondition, "user %s: has no role in project %s; grant one first", c.User, project)
		}
		for _, rule := range rules {
			tx.updateJoinedRule(rule, user, c.NTHash)
		}
		tx.setOwnerOfLogin(project, who, user.Name)
		tx.applyMemberships(project, nil) // Group rules can now admit the user.
	}
	return nil
}
