package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateJoinToken lets one machine join under a name. The secret itself never enters the log, only its SHA-256. A token for a member that has lost
// its data directory declares that member lost: whatever is found of the directory later has no part in the cluster any more.
type CreateJoinToken struct{ Token cairn.JoinToken }

// ConsumeJoinToken trades a token for a place in the cluster. KeyHash is the SHA-256 of the joiner's public key: whoever
// asks again with the same key gets the same answer, and everybody else comes too late.
type ConsumeJoinToken struct {
	ID         cairn.TokenID
	SecretHash []byte
	KeyHash    []byte
}

// DeleteJoinToken takes a token back.
type DeleteJoinToken struct{ ID cairn.TokenID }

func (*CreateJoinToken) op() Op           { return OpCreateJoinToken }
func (c *CreateJoinToken) target() string { return "token/" + c.Token.Name }

func (*ConsumeJoinToken) op() Op           { return OpConsumeJoinToken }
func (c *ConsumeJoinToken) target() string { return "token/" + string(c.ID) }

func (*DeleteJoinToken) op() Op           { return OpDeleteJoinToken }
func (c *DeleteJoinToken) target() string { return "token/" + string(c.ID) }

func (c *CreateJoinToken) apply(tx *Tx) (string, error) {
	row := c.Token
	if err := checkID(cairn.KindToken, row.ID); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindNode, row.Node); err != nil {
		return "", err
	}
	if err := cairn.CheckName("node", row.Name); err != nil {
		return "", err
	}
	switch {
	case len(row.SecretHash) != sha256.Size:
		return "", cause(cairn.ErrInvalid, "token for node %s: the secret's hash has %d bytes, want %d", row.Name, len(row.SecretHash), sha256.Size)
	case row.ExpiresAt <= tx.meta.At:
		return "", cause(cairn.ErrInvalid, "token for node %s: would have expired when it is made", row.Name)
	case tx.Token(row.ID) != nil:
		return "", cause(cairn.ErrExists, "token %s: exists", row.ID)
	}
	node := tx.Node(row.Node)
	if err := mayAwait(tx, &row, node); err != nil {
		return "", err
	}
	for _, other := range slices.Collect(tx.Tokens()) {
		switch {
		case other.Name != row.Name:
		case row.Rejoin && (len(other.UsedBy) > 0 || other.ExpiresAt <= tx.meta.At):
			remove(tx, tx.tokens, string(other.ID))
		case len(other.UsedBy) > 0 || other.ExpiresAt > tx.meta.At:
			return "", cause(cairn.ErrExists, "token for node %s: token %s is for that name; delete it first", row.Name, other.ID)
		}
	}
	if row.Rejoin {
		lost := *node
		tx.giveUp(&lost)
		put(tx, tx.nodes, &lost)
	}
	row.UsedBy, row.CreatedAt = nil, tx.meta.At
	put(tx, tx.tokens, &row)
	tx.event("token.created", "", tokenRef(&row), row.Name)
	return string(row.ID), nil
}

// mayAwait checks that a machine may join as the token's node, which is nil if it is not a member.
func mayAwait(tx *Tx, token *cairn.JoinToken, node *cairn.Node) error {
	switch {
	case token.Rejoin && (node == nil || node.Name != token.Name):
		return cause(cairn.ErrNotFound, "token for node %s: is not a member, so there is nothing to rejoin", token.Name)
	case token.Rejoin && node.State == cairn.NodeUp:
		return cause(cairn.ErrPrecondition, "token for node %s: is up; stop its server, and wait until it counts as down", token.Name)
	case token.Rejoin:
		return nil
	case node != nil:
		return cause(cairn.ErrExists, "token for node %s: node identifier %s is taken", token.Name, token.Node)
	case tx.NodeByName(token.Name) != nil:
		return cairn.CauseNodeIsMember.Wrap(cause(cairn.ErrExists, "token for node %s: a node of that name is a member; if its data directory is lost, create a token for rejoining", token.Name),
			token.Name)
	}
	return nil
}

func tokenRef(t *cairn.JoinToken) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindToken, ID: string(t.ID), Name: t.Name}
}

func (c *ConsumeJoinToken) apply(tx *Tx) (string, error) {
	token := tx.Token(c.ID)
	switch {
	case token == nil:
		return "", cause(cairn.ErrNotFound, "join token: is not known; it may have been deleted")
	case !bytes.Equal(token.SecretHash, c.SecretHash):
		return "", cause(cairn.ErrDenied, "join token for node %s: wrong secret", token.Name)
	case len(c.KeyHash) != sha256.Size:
		return "", cause(cairn.ErrInvalid, "join token for node %s: the key's hash has %d bytes, want %d", token.Name, len(c.KeyHash), sha256.Size)
	case bytes.Equal(token.UsedBy, c.KeyHash):
		if node := tx.Node(token.Node); node != nil && node.Lost {
			return "", cause(cairn.ErrPrecondition, "join token for node %s: is from before that node was declared lost; make a new one", token.Name)
		}
		return string(token.Node), nil
	case len(token.UsedBy) > 0:
		return "", cause(cairn.ErrPrecondition, "join token for node %s: was used by another machine; a token works only once, so create a new one", token.Name)
	case token.ExpiresAt <= tx.meta.At:
		return "", cause(cairn.ErrPrecondition, "join token for node %s: has expired; create a new one", token.Name)
	}
	row := *token
	row.UsedBy = c.KeyHash
	put(tx, tx.tokens, &row)
	if token.Rejoin {
		node := *tx.Node(token.Node)
		// Its last version may be from long ago, and must not hold the others back until it registers.
		node.Lost, node.CommandVersion = false, max(node.CommandVersion, tx.understood())
		put(tx, tx.nodes, &node)
	}
	tx.event("token.used", "", tokenRef(&row), row.Name)
	return string(row.Node), nil
}

func (c *DeleteJoinToken) apply(tx *Tx) (string, error) {
	token := tx.Token(c.ID)
	if token == nil {
		return "", missing(cairn.KindToken, c.ID)
	}
	remove(tx, tx.tokens, string(c.ID))
	tx.event("token.deleted", "", tokenRef(token), token.Name)
	return string(c.ID), nil
}
