package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// An SMB server has one set of accounts for all projects. It compares their names without regard to
// case, and checks access by their user IDs. So from tenancyVersion on, each user of a project has a
// name and a user ID that no other user has. They derive from cairn.Login unless another user has
// them already.

// ResetPassword replaces the password of a user rule. Where protocols have logins, it does so in all
// rules of that user in the project.
type ResetPassword struct {
	Rule   cairn.RuleID
	Secret cairn.Secret
}

func (*ResetPassword) op() Op           { return OpResetPassword }
func (c *ResetPassword) target() string { return "access/" + string(c.Rule) }

func (c *ResetPassword) apply(tx *Tx) (string, error) {
	rule := tx.Rule(c.Rule)
	if rule == nil || rule.State.Denied() {
		return "", missing(cairn.KindRule, c.Rule)
	}
	share := tx.Share(rule.Share)
	switch {
	case share.Deleted():
		return "", cause(cairn.ErrPrecondition, "%s: is being deleted", share.Ref())
	case rule.Kind != cairn.AccessUser:
		return "", cause(cairn.ErrInvalid, "%s: %s %s has no password", share.Ref(), rule.Kind, rule.Who)
	case !isSecret(c.Secret):
		return "", cause(cairn.ErrInvalid, "%s: a new password needs a secret", share.Ref())
	}
	rules, next := []*cairn.AccessRule{rule}, *rule
	if hasLogin(rule) {
		tx.assignLogin(share.Project, &next)
		tx.denyTransferred(share.Project, rule.Who)
		for other := range tx.RulesOfLogin(share.Project, rule.Who) {
			if other.ID != rule.ID {
				rules = append(rules, other)
			}
		}
	}
	for _, old := range rules {
		row := *old
		row.Initiator, row.UID, row.Secret = next.Initiator, next.UID, c.Secret
		to := tx.reapply(&row)
		tx.accessEvent("access.password", to, row.Who, to.ref())
	}
	return string(c.Rule), nil
}

func isSecret(s cairn.Secret) bool { return len(s.Salt) > 0 && len(s.Hash) > 0 }

func hasLogin(r *cairn.AccessRule) bool { return r.Kind == cairn.AccessUser && r.Initiator != "" }

// loginOwner returns the cairn.Login that the rule's login was assigned for: the login without the
// number that makes it unique.
func loginOwner(r *cairn.AccessRule) string {
	if strings.Count(r.Initiator, "+") < 2 {
		return r.Initiator
	}
	return r.Initiator[:strings.LastIndexByte(r.Initiator, '+')]
}

// loginIndex returns the key function of an index that has only the rules with a login.
func loginIndex(key func(*cairn.AccessRule) string) func(*cairn.AccessRule) string {
	return func(r *cairn.AccessRule) string {
		if !hasLogin(r) {
			return ""
		}
		return key(r) + "\x00"
	}
}

func foldedLogin(r *cairn.AccessRule) string { return strings.ToLower(r.Initiator) }

func uidKey(r *cairn.AccessRule) string { return numberKey(uint64(r.LoginUID())) }

// hasForeignLogin reports whether a rule has the login of a project that no longer owns its share.
// Transfers before tenancyVersion left such rules.
func (v *View) hasForeignLogin(r *cairn.AccessRule) bool {
	return hasLogin(r) && v.knows(tenancyVersion) && loginOwner(r) != cairn.Login(v.Share(r.Share).Project, r.Who)
}

// RulesOfLogin yields the rules that grant access to the login of a project's user. They all have
// the same password.
func (v *View) RulesOfLogin(project cairn.ProjectID, user string) iter.Seq[*cairn.AccessRule] {
	return v.rulesOfOwner(cairn.Login(project, user))
}

func (v *View) rulesOfOwner(owner string) iter.Seq[*cairn.AccessRule] {
	return func(yield func(*cairn.AccessRule) bool) {
		for r := range v.rules.by(rulesByLogin, owner+"\x00") {
			if !r.State.Denied() && !v.hasForeignLogin(r) && !yield(r) {
				return
			}
		}
	}
}

// joinLogin gives a rule that is being granted the login of its user. If the user has a password,
// the rule gets that one instead of its own.
func (tx *Tx) joinLogin(project cairn.ProjectID, row *cairn.AccessRule) {
	if !hasLogin(row) {
		return
	}
	if tx.knows(tenancyVersion) {
		tx.assignLogin(project, row)
	}
	for other := range tx.rulesOfOwner(loginOwner(row)) {
		if other.ID != row.ID {
			row.Secret = other.Secret
			return
		}
	}
	if own := tx.Rule(row.ID); own == nil || own.State.Denied() || tx.hasForeignLogin(own) {
		tx.denyTransferred(project, row.Who) // the password is new
	}
}

// assignLogin sets the name and user ID by which the rule's user logs in to the project's shares.
func (tx *Tx) assignLogin(project cairn.ProjectID, row *cairn.AccessRule) {
	row.Initiator, row.UID = cairn.Login(project, row.Who), 0
	if known := first(tx.rules.by(rulesByLogin, row.Initiator+"\x00")); known != nil {
		row.Initiator, row.UID = known.Initiator, known.UID
		return
	}
	tx.makeLoginUnique(row)
}

// makeLoginUnique changes the name or the user ID of the rule's login if another user has it. A new
// name keeps the user ID, because access lists of files contain it.
func (tx *Tx) makeLoginUnique(row *cairn.AccessRule) {
	owner, uid := loginOwner(row), row.LoginUID()
	isTaken := func(index int, key string) bool {
		for other := range tx.rules.by(index, key+"\x00") {
			if loginOwner(other) != owner {
				return true
			}
		}
		return false
	}
	for n := 2; isTaken(rulesByFoldedLogin, foldedLogin(row)); n++ {
		row.Initiator, row.UID = owner+"+"+strconv.Itoa(n), uid
	}
	for n := 2; isTaken(rulesByUID, uidKey(row)); n++ {
		row.UID = cairn.LoginUID(owner + "+" + strconv.Itoa(n))
	}
}

// denyTransferred denies the rules on shares of other projects that still have the login of the
// project's user. The login gets a new password, and a server cannot keep the old one beside it.
func (tx *Tx) denyTransferred(project cairn.ProjectID, user string) {
	for _, rule := range slices.Collect(tx.rules.by(rulesByLogin, cairn.Login(project, user)+"\x00")) {
		if !rule.State.Denied() && tx.hasForeignLogin(rule) {
			tx.deny(tx.targetOf(rule), rule)
			tx.want(rule.Share, nil)
		}
	}
}

func (tx *Tx) targetOf(rule *cairn.AccessRule) accessTo {
	return accessTo{tx.Share(rule.Share), tx.Snapshot(rule.Snapshot)}
}

// reapply writes a rule whose credentials have changed, and asks its nodes to enforce them.
func (tx *Tx) reapply(row *cairn.AccessRule) accessTo {
	to := tx.targetOf(row)
	if row.State == cairn.RuleActive {
		tx.setState(to, row, cairn.RuleQueuedToUpdate)
	} else {
		put(tx, tx.rules, row)
	}
	tx.want(row.Share, nil)
	return to
}

// separateLogins makes the logins unique that were assigned before tenancyVersion. Of those that
// collide, the one with the oldest rule stays as it is. No password changes.
func (tx *Tx) separateLogins() {
	var oldest []*cairn.AccessRule // of each login
	for r := range tx.rules.by(rulesByLogin, "") {
		switch last := len(oldest) - 1; {
		case last < 0 || loginOwner(oldest[last]) != loginOwner(r):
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
		for _, old := range slices.Collect(tx.rules.by(rulesByLogin, loginOwner(login)+"\x00")) {
			row := *old
			row.Initiator, row.UID = next.Initiator, next.UID
			to := tx.reapply(&row)
			tx.accessEvent("access.login", to, row.Who, to.ref(), row.Initiator)
		}
	}
}
