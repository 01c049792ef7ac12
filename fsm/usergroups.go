package fsm

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A group rule admits no client by itself. Each user of its group gets a member rule, which is a
// joined login like that of a user rule, and so follows the user's password and state. Every command
// that changes a group rule or a membership derives the member rules again.

// UserGroupsVersion is the command version from which users have groups.
const UserGroupsVersion = 11

// maxGroupsPerUser limits a user's groups in one project, because each of its rules lists them.
const maxGroupsPerUser = 64

const (
	membershipsByUser = 0
	membershipsByGID  = 1
)

func membershipKey(m *cairn.Membership) string {
	return string(m.Project) + "\x00" + m.Group + "\x00" + m.User
}

func groupIDKey(project cairn.ProjectID, group string) string {
	return string(project) + "\x00" + sortableNumberKey(uint64(cairn.UserGroupGID(group)))
}

func newMembershipTable() table[cairn.Membership] {
	return newTable(TableMemberships, membershipKey, indexedBy(
		func(m *cairn.Membership) string { return m.User + "\x00" + string(m.Project) + "\x00" },
		func(m *cairn.Membership) string { return groupIDKey(m.Project, m.Group) }))
}

// Memberships yields the memberships in a project's group, in order of user. "" selects all groups
// of the project, in order of name.
func (v *View) Memberships(project cairn.ProjectID, group string) iter.Seq[*cairn.Membership] {
	if group != "" {
		group += "\x00"
	}
	return scanRows(v.memberships, string(project)+"\x00"+group)
}

// GroupsOfUser returns the names of a user's groups in a project, in order.
func (v *View) GroupsOfUser(project cairn.ProjectID, user string) (groups []string) {
	for m := range scanIndex(v.memberships, membershipsByUser, user+"\x00"+string(project)+"\x00") {
		groups = append(groups, m.Group)
	}
	return groups
}

// UpdateUserGroup adds users to a group of a project, and removes others.
type UpdateUserGroup struct {
	Project     cairn.ProjectID
	Group       string
	Add, Remove []string
}

func (*UpdateUserGroup) opCode() Op { return OpUpdateUserGroup }
func (c *UpdateUserGroup) idempotencyTarget() string {
	return "usergroup/" + string(c.Project) + "/" + c.Group
}

func (c *UpdateUserGroup) apply(tx *Tx) (string, error) {
	if err := cmp.Or(cairn.CheckName("project", string(c.Project)), cairn.CheckUserGroup(c.Group)); err != nil {
		return "", err
	}
	var changed []string
	for _, user := range c.Remove {
		key := membershipKey(&cairn.Membership{Project: c.Project, Group: c.Group, User: user})
		if getRow(tx.memberships, key) == nil {
			return "", wrapf(cairn.ErrNotFound, "user %.60q: is not in group %s of project %s", user, c.Group, c.Project)
		}
		removeRow(tx, tx.memberships, key)
		tx.emitEvent("user.left", c.Project, userRef(user), user, c.Group, c.Project)
		changed = append(changed, user)
	}
	for _, user := range c.Add {
		row := &cairn.Membership{Project: c.Project, Group: c.Group, User: user}
		if getRow(tx.memberships, membershipKey(row)) != nil {
			continue
		}
		if err := tx.checkMembership(row); err != nil {
			return "", err
		}
		putRow(tx, tx.memberships, row)
		tx.emitEvent("user.grouped", c.Project, userRef(user), user, c.Group, c.Project)
		changed = append(changed, user)
	}
	if len(changed) > 0 {
		tx.applyMemberships(c.Project, changed)
	}
	return c.Group, nil
}

func (tx *Tx) checkMembership(m *cairn.Membership) error {
	user := tx.User(m.User)
	switch other := firstRow(scanIndex(tx.memberships, membershipsByGID, groupIDKey(m.Project, m.Group))); {
	case user == nil:
		return notFoundError(cairn.KindUser, m.User)
	case other != nil && other.Group != m.Group:
		return wrapf(cairn.ErrExists, "group %s: would have the ID of group %s; choose another name", m.Group, other.Group)
	case len(tx.GroupsOfUser(m.Project, m.User)) >= maxGroupsPerUser:
		return wrapf(cairn.ErrQuota, "user %s: is in %d groups of project %s, which is the limit; remove it from one", m.User, maxGroupsPerUser, m.Project)
	case !tx.isPrivileged(user) && !tx.hasRoleInProject(user, m.Project):
		return wrapf(cairn.ErrPrecondition, "user %s: has no role in project %s; grant one first", m.User, m.Project)
	}
	_, err := tx.MemberLogin(m.Project, user)
	return err
}

// MemberLogin returns the client and the credentials that the user's member rules in a project get,
// or why it can have none.
func (v *View) MemberLogin(project cairn.ProjectID, user *cairn.User) (cairn.AccessRule, error) {
	row := cairn.AccessRule{Kind: cairn.AccessMember, Who: user.Name, Project: project}
	for _, known := range v.joinedRules(user.Name) {
		if v.Share(known.Share).Project == project {
			row.Who = known.Who
			v.joinRule(&row, project, user, known.NTHash)
			return row, nil
		}
	}
	if name := user.DisplayName(); cairn.CheckName("user", name) == nil && cairn.CheckLogin(name) == nil {
		row.Who = name
	}
	switch other := firstRow(v.RulesOfLogin(project, row.Who)); {
	case v.isPrivileged(user):
		return row, wrapf(cairn.ErrPrecondition, "user %s: administers the cluster, so a group cannot make SMB accept its password; add another user for files", user.Name)
	case other != nil && other.Account != "":
		return row, wrapf(cairn.ErrExists, "user %s: the SMB login %s in project %s belongs to user/%s; choose another name", user.Name, row.Who, project, other.Account)
	case other != nil:
		err := wrapf(cairn.ErrPrecondition, "user %s: the SMB login %s in project %s has a password of its own; join it to the user first", user.Name, row.Who, project)
		return row, cairn.CauseLoginNotJoined.Wrap(err, user.Name, string(project))
	}
	v.joinRule(&row, project, user, user.Account.NTHash)
	return row, cmp.Or(cairn.CheckLogin(row.Who), v.checkOwnerOfLogin(project, row.Who, user))
}

// applyMemberships updates the rules of a project after the groups of some users have changed. All
// rules of those users are applied again, because access lists can name any of their groups.
func (tx *Tx) applyMemberships(project cairn.ProjectID, users []string) {
	for _, user := range users {
		for _, old := range tx.joinedRules(user) {
			if row := *old; tx.Share(row.Share).Project == project {
				tx.applyChangedCredentials(&row)
			}
		}
	}
	for _, to := range tx.targetsWithGroupRules(project) {
		if tx.deriveMemberRules(to) {
			tx.updateAllDesiredStates(to.share.ID, nil)
		}
	}
}

// targetsWithGroupRules includes the shares in the recycle bin, which return with their rules.
func (tx *Tx) targetsWithGroupRules(project cairn.ProjectID) (targets []ruleTarget) {
	for rule := range scanIndex(tx.rules, groupRulesByProject, string(project)+"\x00") {
		to := tx.ruleTargetOf(rule)
		if last := len(targets) - 1; last < 0 || targets[last].ref() != to.ref() {
			targets = append(targets, to)
		}
	}
	return targets
}

func groupRuleIndexKey(r *cairn.AccessRule) string {
	if r.Kind != cairn.AccessGroup || r.State.Denied() {
		return ""
	}
	return string(r.Project) + "\x00" + ruleTargetKey(r.Share, r.Snapshot)
}

func (v *View) rulesOfKind(to ruleTarget, kind cairn.AccessKind) []*cairn.AccessRule {
	rules := slices.Collect(scanIndex(v.rules, rulesByTarget, ruleTargetKey(to.share.ID, to.snapshotID())+string(kind)+"\x00"))
	return slices.DeleteFunc(rules, func(r *cairn.AccessRule) bool { return r.State.Denied() })
}

// deriveMemberRules gives each user what any of the target's group rules grants it, and reports
// whether a rule has changed. The caller must then increment the replicas' generation.
func (tx *Tx) deriveMemberRules(to ruleTarget) (changed bool) {
	wanted := make(map[string]*cairn.AccessRule) // by user
	for _, group := range tx.rulesOfKind(to, cairn.AccessGroup) {
		for m := range tx.Memberships(to.share.Project, group.Who) {
			row := cmp.Or(wanted[m.User], &cairn.AccessRule{ID: group.ID, Level: cairn.AccessRO})
			if group.Level == cairn.AccessRW {
				row.Level = cairn.AccessRW
			}
			row.IsAdmin, row.HasHome = row.IsAdmin || group.IsAdmin, row.HasHome || group.HasHome
			wanted[m.User] = row
		}
	}
	for _, old := range tx.rulesOfKind(to, cairn.AccessMember) {
		switch want := wanted[old.Account]; {
		case want == nil:
			tx.denyRule(to, old)
			changed = true
		case !hasSameLevel(old, want):
			row := *old
			copyLevel(&row, want)
			tx.updateRule(to, &row)
			changed = true
		}
		delete(wanted, old.Account)
	}
	for _, user := range slices.Sorted(maps.Keys(wanted)) {
		changed = tx.grantMemberRule(to, tx.User(user), wanted[user]) || changed
	}
	return changed
}

// grantMemberRule adds a rule with the level of want, and an ID that derives from that of want.
func (tx *Tx) grantMemberRule(to ruleTarget, user *cairn.User, want *cairn.AccessRule) bool {
	row, err := tx.MemberLogin(to.share.Project, user)
	if err != nil {
		tx.emitAccessEvent("access.skipped", to, to.ref(), err.Error())
		return false
	}
	row.ID, row.Share, row.Snapshot, row.CreatedAt = want.ID, to.share.ID, to.snapshotID(), tx.meta.At
	copyLevel(&row, want)
	if denied := tx.findRule(to, &row); denied != nil {
		row.ID = denied.ID
	} else {
		for seed := row.Who; tx.Rule(row.ID) != nil; seed += "+" {
			row.ID = cairn.RuleID(SubtaskID(cairn.TaskID(want.ID), seed))
		}
	}
	tx.assignLogin(to.share.Project, &row)
	tx.denyLoginOnTransferredShares(to.share.Project, row.Who)
	tx.denyDormantLogin(to.share.Project, row.Who)
	tx.setOwnerOfLogin(to.share.Project, row.Who, user.Name)
	tx.queueRuleChange(to, &row, cairn.RuleQueuedToApply)
	tx.emitAccessEvent("access.allowed", to, row.Kind, row.Who, row.FullLevel(), to.ref())
	return true
}

func hasSameLevel(a, b *cairn.AccessRule) bool {
	return a.Level == b.Level && a.IsAdmin == b.IsAdmin && a.HasHome == b.HasHome
}

func copyLevel(to, from *cairn.AccessRule) {
	to.Level, to.IsAdmin, to.HasHome = from.Level, from.IsAdmin, from.HasHome
}

// checkOfficeRule rejects a group rule, or a level beyond rw, where SMB does not enforce it.
func (tx *Tx) checkOfficeRule(to ruleTarget, r *cairn.AccessRule) error {
	hasRole, isGroup := r.IsAdmin || r.HasHome, r.Kind == cairn.AccessGroup
	switch {
	case len(r.Groups) > 0, hasRole && r.Level != cairn.AccessRW:
		return wrapf(cairn.ErrInvalid, "%s: the rule contradicts itself", to.ref())
	case hasRole && (!to.share.Protocol.Traits().Logins || r.Kind != cairn.AccessUser && !isGroup):
		return wrapf(cairn.ErrNotSupported, "%s: level %s is only for user and group rules of SMB shares; use rw", to.ref(), r.FullLevel())
	case !isGroup:
		return nil
	case !to.share.Protocol.Traits().Logins:
		return wrapf(cairn.ErrNotSupported, "%s: group rules are only for SMB shares", to.ref())
	case !tx.hasVersion(UserGroupsVersion):
		return wrapf(cairn.ErrUpgrade, "%s: group rules can be added when every node is upgraded", to.ref())
	}
	if err := cairn.CheckUserGroup(r.Who); err != nil {
		return err
	}
	if firstRow(tx.Memberships(to.share.Project, r.Who)) == nil && tx.findRule(to, r) == nil {
		return wrapf(cairn.ErrNotFound, "group %s: has no users in project %s; add one first", r.Who, to.share.Project)
	}
	return nil
}

// removeMemberships removes a user who is being deleted from all groups.
func (tx *Tx) removeMemberships(user string) {
	for _, m := range slices.Collect(scanIndex(tx.memberships, membershipsByUser, user+"\x00")) {
		removeRow(tx, tx.memberships, membershipKey(m))
	}
}

// removeUserGroups removes the groups of a project that is being deleted.
func (tx *Tx) removeUserGroups(project cairn.ProjectID) {
	var users []string
	for _, m := range slices.Collect(tx.Memberships(project, "")) {
		removeRow(tx, tx.memberships, membershipKey(m))
		users = append(users, m.User)
	}
	slices.Sort(users)
	tx.applyMemberships(project, slices.Compact(users))
}

// task has a subtask for each share or snapshot on which a rule of the users is changing.
func (c *UpdateUserGroup) task(tx *Tx, _ string) (t taskSpec) {
	for _, name := range slices.Concat(c.Add, c.Remove) {
		for _, rule := range tx.changingRulesOfUser(c.Project, name) {
			part := tx.newShareTaskSpec(cairn.TaskSetAccess, rule.Share, string(rule.Snapshot))
			if !slices.ContainsFunc(t.subtasks, func(s taskSpec) bool { return s.Share == part.Share && s.Subject == part.Subject }) {
				t.subtasks = append(t.subtasks, part)
			}
		}
	}
	if len(t.subtasks) > 0 {
		t.Kind, t.Project, t.Subject = cairn.TaskSetAccess, c.Project, "group "+c.Group
	}
	return t
}

// changingRulesOfUser includes denied rules, and omits shares that no node serves any longer.
func (v *View) changingRulesOfUser(project cairn.ProjectID, user string) (rules []*cairn.AccessRule) {
	for rule := range scanIndex(v.rules, rulesNotActive, "") {
		if rule.Account == user && rule.State != cairn.RuleError && rule.Project == project && !v.Share(rule.Share).Deleted() {
			rules = append(rules, rule)
		}
	}
	return rules
}
