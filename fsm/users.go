package fsm

import "github.com/cairn-storage/cairn"

// CreateUser records a user and its client certificate. For an existing user with the same role and
// project, it records a renewed certificate.
type CreateUser struct{ User cairn.User }

// DeleteUser revokes a user's certificate, API tokens and roles.
type DeleteUser struct{ Name string }

func (*CreateUser) opCode() Op                  { return OpCreateUser }
func (c *CreateUser) idempotencyTarget() string { return "user/" + c.User.Name }

func (*DeleteUser) opCode() Op                  { return OpDeleteUser }
func (c *DeleteUser) idempotencyTarget() string { return "user/" + c.Name }

func (c *CreateUser) apply(tx *Tx) (string, error) {
	row := c.User
	if err := checkUser(&row); err != nil {
		return "", err
	}
	row.CreatedAt = tx.meta.At
	ref := cairn.Ref{Kind: cairn.KindUser, Name: row.Name}
	if old := tx.User(row.Name); old != nil {
		if old.Role == "" {
			return "", wrapf(cairn.ErrExists, "user %s: exists and logs in with a password; choose another name", row.Name)
		}
		if old.Role != row.Role || old.Project != row.Project {
			return "", wrapf(cairn.ErrExists, "user %s: exists with role %s and project %q", row.Name, old.Role, old.Project)
		}
		row.CreatedAt, row.Account = old.CreatedAt, old.Account
		if tx.hasVersion(alertsVersion) {
			row.RenewedAt = tx.meta.At
		}
		putRow(tx, tx.users, &row)
		tx.emitEvent("user.renewed", row.Project, ref, row.Name)
		return row.Name, nil
	}
	putRow(tx, tx.users, &row)
	tx.emitEvent("user.created", row.Project, ref, row.Name, row.Role)
	return row.Name, nil
}

func checkUser(u *cairn.User) error {
	if err := cairn.CheckName("user", u.Name); err != nil {
		return err
	}
	switch u.Role {
	case cairn.UserAdmin, cairn.UserOperator:
		if u.Project != "" {
			return wrapf(cairn.ErrInvalid, "user %s: role %s is for every project", u.Name, u.Role)
		}
	case cairn.UserMember:
		if u.Project == "" {
			return wrapf(cairn.ErrInvalid, "user %s: role %s needs a project", u.Name, u.Role)
		}
	case cairn.UserReader:
	default:
		return wrapf(cairn.ErrInvalid, "user %s: role %q: want admin, operator, member or reader", u.Name, u.Role)
	}
	if u.Project == "" {
		return nil
	}
	return cairn.CheckName("project", string(u.Project))
}

func (c *DeleteUser) apply(tx *Tx) (string, error) {
	user := tx.User(c.Name)
	if user == nil {
		return "", notFoundError(cairn.KindUser, c.Name)
	}
	if tx.isLastAdmin(user) {
		return "", lastAdminError(c.Name)
	}
	tx.retireLogins(user)
	tx.removeTokensAndGrants(c.Name)
	tx.removeMemberships(c.Name)
	if tx.hasVersion(accountsVersion) {
		tx.removeRevocations(c.Name)
		putRow(tx, tx.tombstones, &tombstone{cairn.KindUser, c.Name})
	}
	removeRow(tx, tx.users, c.Name)
	tx.emitEvent("user.deleted", user.Project, cairn.Ref{Kind: cairn.KindUser, Name: c.Name}, c.Name)
	return c.Name, nil
}

// isLastAdmin reports whether the user is the only enabled administrator with a certificate. Other
// administrators do not count, because they cannot issue certificates.
func (tx *Tx) isLastAdmin(user *cairn.User) bool {
	if user.Role != cairn.UserAdmin {
		return false
	}
	for u := range tx.Users() {
		if u.Role == cairn.UserAdmin && !u.Account.Disabled && u.Name != user.Name {
			return false
		}
	}
	return true
}

func lastAdminError(user string) error {
	return wrapf(cairn.ErrPrecondition, "user %s: is the last administrator; create another one first", user)
}
