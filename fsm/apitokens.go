package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// maxAPITokens is the maximum number of API tokens per user.
const maxAPITokens = 100

// CreateAPIToken records a token, and deletes the expired tokens of its user. It does not compare
// the token's role with the user's: roles change, so the server does that at every use.
type CreateAPIToken struct {
	Token cairn.APIToken
	// UserCreatedAt distinguishes the user from a later one of the same name.
	UserCreatedAt int64
}

// DeleteAPIToken revokes a token and the tokens that were created with it.
type DeleteAPIToken struct{ ID cairn.TokenID }

func (*CreateAPIToken) opCode() Op { return OpCreateAPIToken }
func (c *CreateAPIToken) idempotencyTarget() string {
	return "apitoken/" + c.Token.User + "/" + c.Token.Name
}

func (*DeleteAPIToken) opCode() Op                  { return OpDeleteAPIToken }
func (c *DeleteAPIToken) idempotencyTarget() string { return "apitoken/" + string(c.ID) }

func (c *CreateAPIToken) apply(tx *Tx) (string, error) {
	row, user := c.Token, tx.User(c.Token.User)
	if user == nil || user.CreatedAt != c.UserCreatedAt {
		return "", notFoundError(cairn.KindUser, row.User)
	}
	if err := tx.checkAPIToken(&row); err != nil {
		return "", err
	}
	tx.removeAPITokens(row.User, func(t *cairn.APIToken) bool { return t.ExpiresAt <= tx.meta.At })
	count := 0
	for other := range tx.APITokens(row.User) {
		if count++; other.Name == row.Name {
			return "", wrapf(cairn.ErrExists, "token %s: user %s has one with that name", row.Name, row.User)
		}
	}
	if count >= maxAPITokens {
		return "", wrapf(cairn.ErrQuota, "user %s: has %d tokens, which is the limit; delete one first", row.User, count)
	}
	row.CreatedAt = tx.meta.At
	putRow(tx, tx.apiTokens, &row)
	tx.emitAPITokenEvent("apitoken.created", &row)
	return string(row.ID), nil
}

func (tx *Tx) checkAPIToken(t *cairn.APIToken) error {
	if err := cmp.Or(checkID(cairn.KindAPIToken, t.ID), cairn.CheckName("token", t.Name)); err != nil {
		return err
	}
	switch parent := tx.APIToken(t.Parent); {
	case !isValidSecret(t.Secret):
		return wrapf(cairn.ErrInvalid, "token %s: has no secret", t.Name)
	case t.Role == "":
		return wrapf(cairn.ErrInvalid, "token %s: has no role", t.Name)
	case t.ExpiresAt <= tx.meta.At:
		return wrapf(cairn.ErrInvalid, "token %s: has expired already", t.Name)
	case tx.APIToken(t.ID) != nil:
		return wrapf(cairn.ErrExists, "token %s: exists", t.ID)
	case t.Parent != "" && parent == nil:
		return notFoundError(cairn.KindAPIToken, t.Parent)
	case parent != nil && t.ExpiresAt > parent.ExpiresAt:
		return wrapf(cairn.ErrDenied, "token %s: would outlive token %s, which creates it; choose a shorter lifetime", t.Name, parent.Name)
	}
	return nil
}

func (c *DeleteAPIToken) apply(tx *Tx) (string, error) {
	token := tx.APIToken(c.ID)
	if token == nil {
		return "", notFoundError(cairn.KindAPIToken, c.ID)
	}
	tx.removeAPIToken(token)
	return string(c.ID), nil
}

func (tx *Tx) removeAPITokens(user string, isSelected func(*cairn.APIToken) bool) {
	for _, token := range slices.Collect(tx.APITokens(user)) {
		// Check that the token still exists: removing its parent token earlier in the loop removes
		// it too.
		if isSelected(token) && tx.APIToken(token.ID) != nil {
			tx.removeAPIToken(token)
		}
	}
}

func (tx *Tx) removeAPIToken(token *cairn.APIToken) {
	removeRow(tx, tx.apiTokens, string(token.ID))
	tx.emitAPITokenEvent("apitoken.deleted", token)
	for _, child := range slices.Collect(scanIndex(tx.apiTokens, apiTokensByParent, string(token.ID)+"\x00")) {
		tx.removeAPIToken(child)
	}
}

func (tx *Tx) emitAPITokenEvent(kind string, t *cairn.APIToken) {
	ref := cairn.Ref{Kind: cairn.KindAPIToken, ID: string(t.ID), Name: t.Name}
	tx.emitEvent(kind, cmp.Or(t.Project, tx.User(t.User).Project), ref, t.Name, t.User)
}

// APIToken returns the token, or nil. It may have expired.
func (v *View) APIToken(id cairn.TokenID) *cairn.APIToken { return getRow(v.apiTokens, string(id)) }

// APITokens yields the tokens of a user in order of name. "" selects all users, in order of name.
func (v *View) APITokens(user string) iter.Seq[*cairn.APIToken] {
	return scanIndex(v.apiTokens, apiTokensByUser, userPrefix(user))
}

func userPrefix(user string) string {
	if user == "" {
		return ""
	}
	return user + "\x00"
}

const (
	apiTokensByUser   = 0
	apiTokensByParent = 1
)

func newAPITokenTable() table[cairn.APIToken] {
	return newTable(TableAPITokens, func(t *cairn.APIToken) string { return string(t.ID) }, indexedBy(
		func(t *cairn.APIToken) string { return t.User + "\x00" + t.Name + "\x00" },
		func(t *cairn.APIToken) string {
			if t.Parent == "" {
				return ""
			}
			return string(t.Parent) + "\x00"
		}))
}
