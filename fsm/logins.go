package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// An SMB server has one set of accounts for all projects. It compares account names
// case-insensitively and checks access by user ID. From tenancyVersion on, each user of a project
// therefore gets a unique login name and user ID. Both derive from cairn.Login unless they collide
// with another user's.

func isValidSecret(s cairn.Secret) bool { return len(s.Salt) > 0 && len(s.Hash) > 0 }

func hasLogin(r *cairn.AccessRule) bool {
	return (r.Kind == cairn.AccessUser || r.Kind == cairn.AccessMember) && r.Initiator != ""
}

// loginWithoutSuffix returns the rule's login without the numeric suffix that makes it unique,
// which is the user's cairn.Login.
func loginWithoutSuffix(r *cairn.AccessRule) string {
	if strings.Count(r.Initiator, "+") < 2 {
		return r.Initiator
	}
	return r.Initiator[:strings.LastIndexByte(r.Initiator, '+')]
}

// indexOnlyRulesWithLogin wraps an index key function so that the index contains only rules with a
// login.
func indexOnlyRulesWithLogin(key func(*cairn.AccessRule) string) func(*cairn.AccessRule) string {
	return func(r *cairn.AccessRule) string {
		if !hasLogin(r) {
			return ""
		}
		return key(r) + "\x00"
	}
}

func lowercaseLogin(r *cairn.AccessRule) string { return strings.ToLower(r.Initiator) }

func loginUIDIndexKey(r *cairn.AccessRule) string { return sortableNumberKey(uint64(r.LoginUID())) }

// hasLoginOfOtherProject reports whether a rule has the login of a project that no longer owns its
// share. Transfers before tenancyVersion leave such rules.
func (v *View) hasLoginOfOtherProject(r *cairn.AccessRule) bool {
	return hasLogin(r) && v.hasVersion(tenancyVersion) && loginWithoutSuffix(r) != cairn.Login(v.Share(r.Share).Project, r.Who)
}

// RulesOfLogin yields the rules that grant access to the login of a project's user. They all have
// the same password.
func (v *View) RulesOfLogin(project cairn.ProjectID, user string) iter.Seq[*cairn.AccessRule] {
	return v.rulesOfUnsuffixedLogin(cairn.Login(project, user))
}

func (v *View) rulesOfUnsuffixedLogin(owner string) iter.Seq[*cairn.AccessRule] {
	return func(yield func(*cairn.AccessRule) bool) {
		if v.isDormantLogin(owner) {
			return
		}
		for r := range scanIndex(v.rules, rulesByLogin, owner+"\x00") {
			if !r.State.Denied() && !v.hasLoginOfOtherProject(r) && !yield(r) {
				return
			}
		}
	}
}

// fillRuleLoginAndPassword sets the user's login in a rule that is being granted. If the user
// already has a password, in another rule or in an account, the rule gets it instead of its own.
func (tx *Tx) fillRuleLoginAndPassword(project cairn.ProjectID, row *cairn.AccessRule) {
	if !hasLogin(row) {
		return
	}
	if tx.hasVersion(tenancyVersion) {
		tx.assignLogin(project, row)
	}
	for other := range tx.rulesOfUnsuffixedLogin(loginWithoutSuffix(row)) {
		if other.ID != row.ID {
			row.Secret, row.Account, row.NTHash, row.IsSuspended = other.Secret, other.Account, other.NTHash, other.IsSuspended
			return
		}
	}
	if own := tx.Rule(row.ID); own == nil || own.State.Denied() || tx.hasLoginOfOtherProject(own) {
		// Revoke the old rules, because the login gets a new password.
		tx.denyLoginOnTransferredShares(project, row.Who)
		tx.denyDormantLogin(project, row.Who)
		if user := tx.accountForNewLogin(project, row.Who); user != nil && !row.Secret.IsChosenLogin() {
			tx.joinRule(row, project, user, user.Account.NTHash)
			tx.setOwnerOfLogin(project, row.Who, user.Name)
		}
	}
}

// assignLogin sets the name and user ID with which the rule's user logs in to the project's shares.
func (tx *Tx) assignLogin(project cairn.ProjectID, row *cairn.AccessRule) {
	row.Initiator, row.UID = cairn.Login(project, row.Who), 0
	if known := firstRow(scanIndex(tx.rules, rulesByLogin, row.Initiator+"\x00")); known != nil {
		row.Initiator, row.UID = known.Initiator, known.UID
		return
	}
	tx.makeLoginUnique(row)
}

// makeLoginUnique changes the name or user ID of the rule's login if it collides with another
// user's. A renamed login keeps its user ID, because file ACLs contain that ID.
func (tx *Tx) makeLoginUnique(row *cairn.AccessRule) {
	owner, uid := loginWithoutSuffix(row), row.LoginUID()
	isTaken := func(index int, key string) bool {
		for other := range scanIndex(tx.rules, index, key+"\x00") {
			if loginWithoutSuffix(other) != owner {
				return true
			}
		}
		return false
	}
	for n := 2; isTaken(rulesByFoldedLogin, lowercaseLogin(row)); n++ {
		row.Initiator, row.UID = owner+"+"+strconv.Itoa(n), uid
	}
	for n := 2; isTaken(rulesByUID, loginUIDIndexKey(row)); n++ {
		row.UID = cairn.LoginUID(owner + "+" + strconv.Itoa(n))
	}
}

// denyLoginOnTransferredShares revokes the user's access to shares that were transferred to other
// projects but still use the user's login. The login is getting a new password, and an SMB server
// cannot accept both passwords.
func (tx *Tx) denyLoginOnTransferredShares(project cairn.ProjectID, user string) {
	for _, rule := range slices.Collect(scanIndex(tx.rules, rulesByLogin, cairn.Login(project, user)+"\x00")) {
		if !rule.State.Denied() && tx.hasLoginOfOtherProject(rule) {
			tx.denyRule(tx.ruleTargetOf(rule), rule)
			tx.updateAllDesiredStates(rule.Share, nil)
		}
	}
}

func (tx *Tx) ruleTargetOf(rule *cairn.AccessRule) ruleTarget {
	return ruleTarget{tx.Share(rule.Share), tx.Snapshot(rule.Snapshot)}
}

// applyChangedCredentials writes a rule whose credentials have changed, and asks the share's nodes
// to enforce the new credentials.
func (tx *Tx) applyChangedCredentials(row *cairn.AccessRule) ruleTarget {
	to := tx.ruleTargetOf(row)
	if row.State == cairn.RuleActive {
		tx.queueRuleChange(to, row, cairn.RuleQueuedToUpdate)
	} else {
		putRow(tx, tx.rules, row)
	}
	tx.updateAllDesiredStates(row.Share, nil)
	return to
}

// deduplicateLogins resolves collisions between logins that were assigned before tenancyVersion.
// Among colliding logins, the one with the oldest rule is unchanged. All passwords stay the same.
func (tx *Tx) deduplicateLogins() {
	var oldest []*cairn.AccessRule // oldest rule of each login
	for r := range scanIndex(tx.rules, rulesByLogin, "") {
		switch last := len(oldest) - 1; {
		case last < 0 || loginWithoutSuffix(oldest[last]) != loginWithoutSuffix(r):
			oldest = append(oldest, r)
		case r.CreatedAt < oldest[last].CreatedAt:
			oldest[last] = r
		}
	}
	slices.SortStableFunc(oldest, func(a, b *cairn.AccessRule) int { return cmp.Compare(b.CreatedAt, a.CreatedAt) })
	for _, login := range oldest {
		next := *login
		if tx.makeLoginUnique(&next); next.Initiator == login.Initiator && next.UID == login.UID {
			continue
		}
		for _, old := range slices.Collect(scanIndex(tx.rules, rulesByLogin, loginWithoutSuffix(login)+"\x00")) {
			row := *old
			row.Initiator, row.UID = next.Initiator, next.UID
			to := tx.applyChangedCredentials(&row)
			tx.emitAccessEvent("access.login", to, row.Who, to.ref(), row.Initiator)
		}
	}
}
