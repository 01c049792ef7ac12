package fsm

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

// maxRevocations is the maximum number of revoked sessions per user that have not yet expired.
const maxRevocations = 4096

// CreateAccount creates a user who has no certificate and no role.
type CreateAccount struct {
	Account cairn.Account
	// Fallback is the user's name if the display name is not a valid name, or was ever in use.
	Fallback string
	// IsSamePerson gives the user the SMB login that an earlier user with its name had in its default
	// project. NeedsLogin rejects a user whom the groups of that project would reject.
	IsSamePerson bool `since:"11"`
	NeedsLogin   bool `since:"11"`
}

// UpdateAccount sets the non-nil fields of a user's account.
type UpdateAccount struct {
	User                                      string
	DisplayName, Description, Email, Password *string
	DefaultProject                            *cairn.ProjectID
	Disabled                                  *bool
	// OldPassword, if set, is the hash that the requester has proved to know.
	OldPassword string
	// NTHash is the sealed NT hash of Password. It may be empty if no SMB login needs it.
	NTHash string `since:"11"`
	// JoinProjects are the projects in which the SMB login with the user's name gets the password.
	// Spaces separate them, because a slice would keep programs from comparing this type.
	JoinProjects string `since:"11"`
}

// RevokeSession records that a session has ended early, and removes the expired records.
type RevokeSession struct {
	User, ID  string
	ExpiresAt int64
}

// revocation is a revoked session. Other sessions have no row, because they are signed.
type revocation RevokeSession

// tombstone is the name of a deleted user or project. Resources and quotas may still refer to the
// name, so it is never chosen for a new one. See also kindLogin.
type tombstone struct {
	Kind cairn.Kind
	Name string
}

func (*CreateAccount) opCode() Op                  { return OpCreateAccount }
func (c *CreateAccount) idempotencyTarget() string { return "account/" + c.Account.DisplayName }

func (*UpdateAccount) opCode() Op                  { return OpUpdateAccount }
func (c *UpdateAccount) idempotencyTarget() string { return "user/" + c.User }

func (*RevokeSession) opCode() Op                  { return OpRevokeSession }
func (c *RevokeSession) idempotencyTarget() string { return "session/" + c.ID }

func (c *CreateAccount) apply(tx *Tx) (string, error) {
	row := cairn.User{Name: c.Account.DisplayName, CreatedAt: tx.meta.At, Account: c.Account}
	if !c.IsSamePerson && !tx.isFreshName(cairn.KindUser, row.Name) || tx.User(row.Name) != nil {
		row.Name = c.Fallback
	}
	if err := cmp.Or(cairn.CheckName("user", row.Name), tx.checkUserDisplayName(row.Name, c.Account.DisplayName)); err != nil {
		return "", err
	}
	if tx.User(row.Name) != nil {
		return "", wrapf(cairn.ErrExists, "user %s", row.Name)
	}
	if err := c.checkLogin(tx, &row); err != nil {
		return "", err
	}
	row.Account.Generation = tx.index
	putRow(tx, tx.users, &row)
	tx.emitEvent("user.created/account", "", userRef(row.Name), row.Name)
	return row.Name, nil
}

func (c *UpdateAccount) apply(tx *Tx) (string, error) {
	old := tx.User(c.User)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindUser, c.User)
	case c.OldPassword != "" && c.OldPassword != old.Account.Password:
		return "", wrapf(cairn.ErrStale, "user %s: another request has changed the password", c.User)
	case c.DisplayName != nil:
		if err := tx.checkUserDisplayName(c.User, *c.DisplayName); err != nil {
			return "", err
		}
	}
	row := *old
	account := &row.Account
	setIfNotNil(&account.DisplayName, c.DisplayName)
	setIfNotNil(&account.Description, c.Description)
	setIfNotNil(&account.Email, c.Email)
	setIfNotNil(&account.DefaultProject, c.DefaultProject)
	setIfNotNil(&account.Disabled, c.Disabled)
	setIfNotNil(&account.Password, c.Password)
	if c.Password != nil && !tx.isPrivileged(old) {
		account.NTHash = c.NTHash
	}
	event := "user.updated"
	switch {
	case account.Disabled && !old.Account.Disabled:
		if tx.isLastAdmin(old) {
			return "", lastAdminError(c.User)
		}
		account.Generation, event = tx.index, "user.updated/disabled"
	case account.Password != old.Account.Password:
		account.Generation, event = tx.index, "user.updated/password"
	case row == *old && c.JoinProjects == "":
		return c.User, nil
	}
	putRow(tx, tx.users, &row)
	tx.emitEvent(event, row.Project, userRef(c.User), c.User)
	if account.Disabled != old.Account.Disabled {
		tx.suspendSeparateRules(&row)
	}
	return c.User, c.updateLogins(tx)
}

func (tx *Tx) checkUserDisplayName(user, displayName string) error {
	if other := tx.UserByDisplayName(displayName); other != nil && other.Name != user {
		return wrapf(cairn.ErrExists, "user %.60q: another user has that name", displayName)
	}
	return checkLoginName(cairn.KindUser, displayName)
}

// checkLoginName validates the display name of a user or project.
func checkLoginName(kind cairn.Kind, name string) error {
	isControl := func(r rune) bool { return r < ' ' || r == 0x7f }
	if strings.Trim(name, " ") == "" || len(name) > cairn.MaxNameLength || !utf8.ValidString(name) || strings.ContainsFunc(name, isControl) {
		return wrapf(cairn.ErrInvalid, "%s name %.60q: want 1 to %d bytes of text without control characters", kind, name, cairn.MaxNameLength)
	}
	return nil
}

// isFreshName reports whether name is valid, and no deleted user or project had it.
func (tx *Tx) isFreshName(kind cairn.Kind, name string) bool {
	return cairn.CheckName(string(kind), name) == nil && getRow(tx.tombstones, tombstoneKey(kind, name)) == nil
}

func (c *RevokeSession) apply(tx *Tx) (string, error) {
	user := tx.User(c.User)
	if user == nil {
		return "", notFoundError(cairn.KindUser, c.User)
	}
	for {
		oldest := firstRow(scanIndex(tx.revocations, revocationsByExpiry, ""))
		if oldest == nil || oldest.ExpiresAt > tx.meta.At {
			break
		}
		removeRow(tx, tx.revocations, revocationKey(oldest.User, oldest.ID))
	}
	putRow(tx, tx.revocations, (*revocation)(new(*c)))
	// End all of the user's sessions at the limit, because a revocation must not fail.
	if tx.revocations.raw.tally.get(c.User).rows > maxRevocations {
		row := *user
		row.Account.Generation = tx.index
		putRow(tx, tx.users, &row)
		tx.removeRevocations(c.User)
	}
	return c.ID, nil
}

func (tx *Tx) removeRevocations(user string) {
	for _, r := range slices.Collect(scanRows(tx.revocations, userPrefix(user))) {
		removeRow(tx, tx.revocations, revocationKey(user, r.ID))
	}
}

// IsSessionRevoked reports whether a session that has not expired was revoked.
func (v *View) IsSessionRevoked(user, id string) bool {
	return getRow(v.revocations, revocationKey(user, id)) != nil
}

// UserByDisplayName returns the user who logs in with that name, or nil.
func (v *View) UserByDisplayName(name string) *cairn.User {
	if user := firstRow(scanIndex(v.users, usersByDisplayName, name+"\x00")); user != nil && user.DisplayName() == name {
		return user
	}
	if user := v.User(name); user != nil && user.DisplayName() == name {
		return user
	}
	return nil
}

func userRef(name string) cairn.Ref { return cairn.Ref{Kind: cairn.KindUser, Name: name} }

func revocationKey(user, id string) string             { return user + "\x00" + id }
func tombstoneKey(kind cairn.Kind, name string) string { return string(kind) + "\x00" + name }

const (
	usersByDisplayName    = 0
	projectsByDisplayName = 0
	revocationsByExpiry   = 0
)

// accountTables holds the tables of projects, revoked sessions, deleted names and groups of users.
type accountTables struct {
	projects    table[cairn.Project]
	revocations table[revocation]
	tombstones  table[tombstone]
	memberships table[cairn.Membership]
}

func newAccountTables() accountTables {
	return accountTables{
		projects: newTable(TableProjects, func(p *cairn.Project) string { return string(p.ID) }, indexedBy(func(p *cairn.Project) string { return p.DisplayName + "\x00" })),
		revocations: newTable(TableRevocations, func(r *revocation) string { return revocationKey(r.User, r.ID) }, indexedBy(
			func(r *revocation) string { return sortableNumberKey(uint64(r.ExpiresAt)) }),
			rowCountsByKey(func(r *revocation) string { return r.User })),
		tombstones:  newTable(TableTombstones, func(t *tombstone) string { return tombstoneKey(t.Kind, t.Name) }),
		memberships: newMembershipTable(),
	}
}

func newUserTable() table[cairn.User] {
	return newTable(TableUsers, func(u *cairn.User) string { return u.Name }, indexedBy(func(u *cairn.User) string {
		if u.Account.DisplayName == "" {
			return ""
		}
		return u.Account.DisplayName + "\x00"
	}))
}
