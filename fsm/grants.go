package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// maxGrants is the maximum number of role grants per user. Every API call reads all grants of its
// user.
const maxGrants = 64

// GrantRole sets the role of a user in a project. In the user's own project it changes User.Role.
type GrantRole struct{ Grant cairn.Grant }

// RevokeRole removes a role that GrantRole has added.
type RevokeRole struct {
	User    string
	Project cairn.ProjectID
}

func (*GrantRole) opCode() Op { return OpGrantRole }
func (c *GrantRole) idempotencyTarget() string {
	return "role/" + c.Grant.User + "/" + string(c.Grant.Project)
}

func (*RevokeRole) opCode() Op                  { return OpRevokeRole }
func (c *RevokeRole) idempotencyTarget() string { return "role/" + c.User + "/" + string(c.Project) }

func (c *GrantRole) apply(tx *Tx) (string, error) {
	row, user := c.Grant, tx.User(c.Grant.User)
	if user == nil {
		return "", notFoundError(cairn.KindUser, row.User)
	}
	if err := cairn.CheckName("project", string(row.Project)); err != nil {
		return "", err
	}
	old := getRow(tx.grants, grantKey(row.User, row.Project))
	switch {
	case row.Role != cairn.UserMember && row.Role != cairn.UserReader:
		return "", wrapf(cairn.ErrInvalid, "user %s: role %.60q: want member or reader in a project", row.User, row.Role)
	case user.Project == "" && user.Role != "" && (user.Role != cairn.UserReader || row.Role == cairn.UserReader):
		return "", wrapf(cairn.ErrPrecondition, "user %s: has role %s in every project already", row.User, user.Role)
	case old != nil && *old == row && user.Project != row.Project, old == nil && user.Project == row.Project && user.Role == row.Role:
		return row.User, nil
	case user.Project == row.Project:
		changed := *user
		changed.Role = row.Role
		putRow(tx, tx.users, &changed)
		removeRow(tx, tx.grants, grantKey(row.User, row.Project))
	case old == nil && tx.hasMaxGrants(row.User):
		return "", maxGrantsError(row.User)
	default:
		putRow(tx, tx.grants, &row)
	}
	tx.emitEvent("user.granted", row.Project, cairn.Ref{Kind: cairn.KindUser, Name: row.User}, row.User, row.Role, row.Project)
	tx.applyAccountState(row.User)
	return row.User, nil
}

func (tx *Tx) hasMaxGrants(user string) bool {
	return len(slices.Collect(tx.Grants(user))) >= maxGrants
}

func maxGrantsError(user string) error {
	return wrapf(cairn.ErrQuota, "user %s: has roles in %d further projects, which is the limit; revoke one first", user, maxGrants)
}

func (c *RevokeRole) apply(tx *Tx) (string, error) {
	user, key := tx.User(c.User), grantKey(c.User, c.Project)
	switch {
	case user == nil:
		return "", notFoundError(cairn.KindUser, c.User)
	case user.Project != "" && user.Project == c.Project:
		return "", wrapf(cairn.ErrPrecondition, "user %s: belongs to project %s; delete the user, or grant it the role reader there", c.User, c.Project)
	case getRow(tx.grants, key) == nil:
		return "", wrapf(cairn.ErrNotFound, "user %s: was granted no role in project %.60q", c.User, c.Project)
	}
	removeRow(tx, tx.grants, key)
	// Keep the API tokens of a reader of all projects, who still has a role in this one.
	if user.Project != "" || user.Role == "" {
		tx.removeProjectTokens(c.User, c.Project)
	}
	tx.emitEvent("user.revoked", c.Project, cairn.Ref{Kind: cairn.KindUser, Name: c.User}, c.User, c.Project)
	tx.applyAccountState(c.User)
	return c.User, nil
}

// removeTokensAndGrants removes a user's API tokens and role grants, so that a later user of the
// same name cannot inherit them.
func (tx *Tx) removeTokensAndGrants(user string) {
	tx.removeAPITokens(user, func(*cairn.APIToken) bool { return true })
	for _, grant := range slices.Collect(tx.Grants(user)) {
		removeRow(tx, tx.grants, grantKey(user, grant.Project))
	}
}

// Grants yields the grants of a user in order of project. "" selects all users, in order of name.
func (v *View) Grants(user string) iter.Seq[*cairn.Grant] {
	return scanRows(v.grants, userPrefix(user))
}

func grantKey(user string, project cairn.ProjectID) string { return user + "\x00" + string(project) }

func newGrantTable() table[cairn.Grant] {
	return newTable(TableGrants, func(g *cairn.Grant) string { return grantKey(g.User, g.Project) })
}
