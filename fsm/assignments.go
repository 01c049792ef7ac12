package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// AssignRole adds one role to those that a user has in a project, or in the cluster if Project is
// empty. In contrast, GrantRole replaces them.
type AssignRole struct {
	User    string
	Project cairn.ProjectID
	Role    cairn.UserRole
}

// UnassignRole removes one role that AssignRole or GrantRole has added.
type UnassignRole AssignRole

func (*AssignRole) opCode() Op { return OpAssignRole }
func (c *AssignRole) idempotencyTarget() string {
	return "role/" + c.User + "/" + string(c.Project) + "/" + string(c.Role)
}

func (*UnassignRole) opCode() Op                  { return OpUnassignRole }
func (c *UnassignRole) idempotencyTarget() string { return (*AssignRole)(c).idempotencyTarget() }

func (c *AssignRole) apply(tx *Tx) (string, error) {
	user, roles := tx.User(c.User), getRow(tx.grants, grantKey(c.User, c.Project)).Roles()
	switch {
	case user == nil:
		return "", notFoundError(cairn.KindUser, c.User)
	case c.Project != "" && tx.Project(c.Project) == nil:
		return "", notFoundError(cairn.KindProject, c.Project)
	case c.Role != cairn.UserAdmin && c.Role != cairn.UserMember && c.Role != cairn.UserReader:
		return "", wrapf(cairn.ErrInvalid, "user %s: role %.60q: want admin, member or reader", c.User, c.Role)
	case slices.Contains(roles, c.Role), user.Project == c.Project && user.Role == c.Role:
		return c.User, nil
	case roles == nil && tx.hasMaxGrants(c.User):
		return "", maxGrantsError(c.User)
	}
	putRow(tx, tx.grants, cairn.NewGrant(c.User, c.Project, append(roles, c.Role)))
	tx.emitAssignmentEvent("user.granted", c)
	tx.applyAccountState(c.User)
	return c.User, nil
}

func (c *UnassignRole) apply(tx *Tx) (string, error) {
	user, key := tx.User(c.User), grantKey(c.User, c.Project)
	roles := getRow(tx.grants, key).Roles()
	switch at := slices.Index(roles, c.Role); {
	case user == nil:
		return "", notFoundError(cairn.KindUser, c.User)
	case user.Project == c.Project && user.Role == c.Role:
		return "", wrapf(cairn.ErrPrecondition, "user %s: role %s belongs to the user's certificate; delete the user instead", c.User, c.Role)
	case at < 0:
		return "", wrapf(cairn.ErrNotFound, "user %s: was not assigned the role %.60q there", c.User, c.Role)
	case len(roles) > 1:
		putRow(tx, tx.grants, cairn.NewGrant(c.User, c.Project, slices.Delete(roles, at, at+1)))
	default:
		removeRow(tx, tx.grants, key)
		if c.Project != "" && c.Project != user.Project {
			tx.removeProjectTokens(c.User, c.Project)
		}
	}
	tx.emitAssignmentEvent("user.revoked", (*AssignRole)(c))
	tx.applyAccountState(c.User)
	return c.User, nil
}

func (tx *Tx) emitAssignmentEvent(kind string, c *AssignRole) {
	if c.Project == "" {
		tx.emitEvent(kind+"/cluster", "", userRef(c.User), c.User, c.Role)
	} else {
		tx.emitEvent(kind+"/assignment", c.Project, userRef(c.User), c.User, c.Role, c.Project)
	}
}

// removeProjectTokens removes the API tokens that a user created for a project, or a later grant
// would reactivate them. "" selects all users.
func (tx *Tx) removeProjectTokens(user string, project cairn.ProjectID) {
	tx.removeAPITokens(user, func(t *cairn.APIToken) bool { return t.Project == project || t.DefaultProject == project })
}
