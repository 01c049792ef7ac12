package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateJoinToken creates a token with which one machine can join. Only the SHA-256 of the secret
// enters the log. A token without a name gets it from the machine that consumes it. A rejoin token,
// for a member that has lost its data directory, also declares that member lost, so the cluster
// rejects the old directory if it reappears.
type CreateJoinToken struct{ Token cairn.JoinToken }

// ConsumeJoinToken redeems a join token. KeyHash is the SHA-256 of the joining node's public key. A
// retry with the same key gets the same result, and any other key is rejected.
type ConsumeJoinToken struct {
	ID         cairn.TokenID
	SecretHash []byte
	KeyHash    []byte
	// Name is the name that the machine has chosen, if the token was created without one.
	Name      string `since:"9"`
	IsWitness bool   `since:"11"`
}

// DeleteJoinToken revokes a join token.
type DeleteJoinToken struct{ ID cairn.TokenID }

func (*CreateJoinToken) opCode() Op                  { return OpCreateJoinToken }
func (c *CreateJoinToken) idempotencyTarget() string { return "token/" + c.Token.Name }

func (*ConsumeJoinToken) opCode() Op                  { return OpConsumeJoinToken }
func (c *ConsumeJoinToken) idempotencyTarget() string { return "token/" + string(c.ID) }

func (*DeleteJoinToken) opCode() Op                  { return OpDeleteJoinToken }
func (c *DeleteJoinToken) idempotencyTarget() string { return "token/" + string(c.ID) }

func (c *CreateJoinToken) apply(tx *Tx) (string, error) {
	row := c.Token
	if err := checkID(cairn.KindToken, row.ID); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindNode, row.Node); err != nil {
		return "", err
	}
	if row.Name != "" || row.Rejoin || !tx.hasVersion(UnnamedTokenVersion) {
		if err := cairn.CheckName("node", row.Name); err != nil {
			return "", err
		}
	}
	switch {
	case len(row.SecretHash) != sha256.Size:
		return "", wrapf(cairn.ErrInvalid, "token for node %s: the secret's hash has %d bytes, want %d", tokenNodeName(&row), len(row.SecretHash), sha256.Size)
	case row.ExpiresAt <= tx.meta.At:
		return "", wrapf(cairn.ErrInvalid, "token for node %s: has already expired", tokenNodeName(&row))
	case tx.Token(row.ID) != nil:
		return "", wrapf(cairn.ErrExists, "token %s: exists", row.ID)
	}
	node := tx.Node(row.Node)
	if err := checkNodeMayJoin(tx, &row, node); err != nil {
		return "", err
	}
	for _, other := range slices.Collect(tx.Tokens()) {
		switch {
		case row.Name == "" || other.Name != row.Name:
		case row.Rejoin && (len(other.UsedBy) > 0 || other.ExpiresAt <= tx.meta.At), tx.isTokenOfWitness(other):
			removeRow(tx, tx.tokens, string(other.ID))
		case len(other.UsedBy) > 0 || other.ExpiresAt > tx.meta.At:
			return "", wrapf(cairn.ErrExists, "token for node %s: token %s is for that name; delete it first", row.Name, other.ID)
		}
	}
	if row.Rejoin {
		lost := *node
		tx.markNodeLost(&lost)
		putRow(tx, tx.nodes, &lost)
	}
	row.UsedBy, row.IsWitness, row.CreatedAt = nil, false, tx.meta.At
	putRow(tx, tx.tokens, &row)
	tx.emitEvent("token.created", "", tokenRef(&row), tokenNodeName(&row))
	return string(row.ID), nil
}

// checkNodeMayJoin returns an error unless a machine may join as the token's node. node is that
// node's row, or nil if it is not a member.
func checkNodeMayJoin(tx *Tx, token *cairn.JoinToken, node *cairn.Node) error {
	switch {
	case token.Rejoin && (node == nil || node.Name != token.Name):
		return wrapf(cairn.ErrNotFound, "token for node %s: is not a member, so there is nothing to rejoin", token.Name)
	case token.Rejoin && node.State == cairn.NodeUp:
		return wrapf(cairn.ErrPrecondition, "token for node %s: is up; stop its server, and wait until it counts as down", token.Name)
	case token.Rejoin:
		return nil
	case node != nil:
		return wrapf(cairn.ErrExists, "token for node %s: node identifier %s is taken", token.Name, token.Node)
	case tx.hasStorageNode(token.Name):
		return cairn.CauseNodeIsMember.Wrap(wrapf(cairn.ErrExists, "token for node %s: a node of that name is a member; if its data directory is lost, create a token for rejoining", token.Name),
			token.Name)
	}
	return nil
}

// checkNodeNameIsFree returns an error if a member has the name, or if a token reserves it. The name of
// the witness is free for its successor.
func (tx *Tx) checkNodeNameIsFree(name string) error {
	if err := cairn.CheckName("node", name); err != nil {
		return err
	}
	isTaken := tx.hasStorageNode(name)
	for token := range tx.Tokens() {
		isTaken = isTaken || token.Name == name && !tx.isTokenOfWitness(token) && (len(token.UsedBy) > 0 || token.ExpiresAt > tx.meta.At)
	}
	if isTaken {
		return wrapf(cairn.ErrExists, "node %s: a member or another join token has that name; join with another name, and the same token", name)
	}
	return nil
}

// tokenNodeName returns the name of the token's node for messages.
func tokenNodeName(t *cairn.JoinToken) string { return cmp.Or(t.Name, "(unnamed)") }

func tokenRef(t *cairn.JoinToken) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindToken, ID: string(t.ID), Name: t.Name}
}

func (c *ConsumeJoinToken) apply(tx *Tx) (string, error) {
	token := tx.Token(c.ID)
	switch {
	case token == nil:
		return "", wrapf(cairn.ErrNotFound, "join token: is not known; it may have been deleted")
	case !bytes.Equal(token.SecretHash, c.SecretHash):
		return "", wrapf(cairn.ErrDenied, "join token for node %s: wrong secret", tokenNodeName(token))
	case len(c.KeyHash) != sha256.Size:
		return "", wrapf(cairn.ErrInvalid, "join token for node %s: the key's hash has %d bytes, want %d", tokenNodeName(token), len(c.KeyHash), sha256.Size)
	case bytes.Equal(token.UsedBy, c.KeyHash):
		if c.Name != "" && c.Name != token.Name {
			return "", wrapf(cairn.ErrPrecondition, "join token: this machine has already used it as node %s; join with that name", token.Name)
		}
		if c.IsWitness != token.IsWitness { // Otherwise a witness could repeat its join to get the keys.
			return "", wrapf(cairn.ErrPrecondition, "join token: this machine has already used it as %s; join in that role, or create a new token", roleName(token.IsWitness))
		}
		if node := tx.Node(token.Node); node != nil && node.Lost {
			return "", wrapf(cairn.ErrPrecondition, "join token for node %s: is from before that node was declared lost; create a new one", token.Name)
		}
		return string(token.Node), nil
	case len(token.UsedBy) > 0:
		return "", wrapf(cairn.ErrPrecondition, "join token for node %s: was used by another machine; a token works only once, so create a new one", token.Name)
	case token.ExpiresAt <= tx.meta.At:
		return "", wrapf(cairn.ErrPrecondition, "join token for node %s: has expired; create a new one", tokenNodeName(token))
	}
	row := *token
	row.UsedBy, row.IsWitness = c.KeyHash, c.IsWitness
	if row.Name == "" {
		if err := tx.checkNodeNameIsFree(c.Name); err != nil {
			return "", err
		}
		row.Name = c.Name
	}
	if err := tx.checkRoleOfJoiner(&row); err != nil {
		return "", err
	}
	putRow(tx, tx.tokens, &row)
	if token.Rejoin {
		node := *tx.Node(token.Node)
		// Raise the rejoining node's recorded command version. An old value would lower the
		// cluster's version until the node registers.
		node.Lost, node.CommandVersion = false, max(node.CommandVersion, tx.minNodeVersion())
		putRow(tx, tx.nodes, &node)
	}
	tx.emitEvent("token.used", "", tokenRef(&row), row.Name)
	return string(row.Node), nil
}

func (c *DeleteJoinToken) apply(tx *Tx) (string, error) {
	token := tx.Token(c.ID)
	if token == nil {
		return "", notFoundError(cairn.KindToken, c.ID)
	}
	removeRow(tx, tx.tokens, string(c.ID))
	tx.emitEvent("token.deleted", "", tokenRef(token), tokenNodeName(token))
	return string(c.ID), nil
}
