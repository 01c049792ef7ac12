package cluster

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

// A secret that is shown only once must be identical when the request is retried with the same
// idempotency token. Secrets are therefore derived from that token and the cluster key, which only
// nodes hold, and are never stored.

// deriveSecret derives 32 bytes for the given purpose. They are random if the request has no
// idempotency token.
func (n *Node) deriveSecret(purpose, token, name string) ([]byte, error) {
	if token == "" {
		return identity.NewSecret()
	}
	mac := hmac.New(sha256.New, n.identity.Secret())
	for _, part := range []string{purpose, token, name} {
		fmt.Fprintf(mac, "%d:%s", len(part), part) // Writing to a hash never fails.
	}
	return mac.Sum(nil), nil
}

// CreateToken creates a join token for a node with the given name, and returns it with the node's
// future ID. If name is empty, the joining machine chooses it.
//
// A ttl of 0 means one hour. CreateToken must run on the leader, after the leader has
// registered itself with Announce. If another node registered first, the node that created the
// cluster would be missing from the member list and count as removed.
func (n *Node) CreateToken(ctx context.Context, meta fsm.Meta, name string, ttl time.Duration) (string, cairn.NodeID, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return "", "", fmt.Errorf("join token: %w", err)
	}
	return n.createToken(ctx, meta, cairn.JoinToken{Node: cairn.NodeID(id.String()), Name: name}, ttl)
}

// RejoinToken creates a join token for an existing member that has lost its data directory. It also
// marks the member as lost.
func (n *Node) RejoinToken(ctx context.Context, meta fsm.Meta, name string, ttl time.Duration) (string, cairn.NodeID, error) {
	row := cairn.JoinToken{Name: name, Rejoin: true}
	if node := n.View().NodeByName(name); node != nil {
		row.Node = node.ID
	}
	return n.createToken(ctx, meta, row, ttl)
}

func (n *Node) createToken(ctx context.Context, meta fsm.Meta, token cairn.JoinToken, ttl time.Duration) (string, cairn.NodeID, error) {
	t := n.term.Load()
	switch {
	case t == nil || !n.engine.Leading():
		return "", "", n.notLeaderError()
	case n.View().Node(n.identity.Node) == nil:
		return "", "", fmt.Errorf("join token: the leader %s has not announced itself yet: %w", n.identity.Name, cairn.ErrUnavailable)
	case token.Node == "":
		return "", "", fmt.Errorf("join token: node %s is not a member, so there is nothing to rejoin: %w", token.Name, cairn.ErrNotFound)
	}
	ttl, err := identity.TokenTTL(ttl)
	if err != nil {
		return "", "", err
	}
	secret, err := n.deriveSecret("join token", meta.Token, token.Name)
	if err != nil {
		return "", "", err
	}
	id, err := uuid.NewV7()
	if err != nil {
		return "", "", fmt.Errorf("join token: %w", err)
	}
	token.ID, token.SecretHash, token.ExpiresAt = cairn.TokenID(id.String()), identity.SecretHash(secret), time.Unix(0, meta.At).Add(ttl).UnixNano()
	result, err := n.Apply(ctx, meta, &fsm.CreateJoinToken{Token: token})
	if err == nil {
		err = result.Err
	}
	if err != nil {
		return "", "", err
	}
	t.wakeMembershipLoop()
	// On a retry, result.ID identifies the token that the first attempt created.
	row := n.View().Token(cairn.TokenID(result.ID))
	if row == nil {
		return "", "", fmt.Errorf("join token for node %s: the request was carried out, and it is gone since, used or deleted: %w", token.Name, cairn.ErrNotFound)
	}
	var incarnation int64
	if node := n.View().Node(row.Node); node != nil {
		incarnation = node.Incarnation
	}
	text, err := Token{
		ID: row.ID, Cluster: n.identity.Cluster.ID, ClusterName: n.identity.Cluster.Name,
		Fingerprint: n.identity.Issuer().Fingerprint(), Node: row.Node, Name: row.Name, Secret: secret,
		Addresses: n.memberAddresses(), ExpiresAt: row.ExpiresAt, Incarnation: incarnation,
	}.Encode()
	return text, row.Node, err
}

// IssueUser signs a user's certificate request and commits the user to the replicated state. The
// certificate is valid only once the state holds its serial number. IssueUser must run on the
// leader.
func (n *Node) IssueUser(ctx context.Context, meta fsm.Meta, name string, role cairn.UserRole, project cairn.ProjectID,
	csrDER []byte, ttl time.Duration) ([]byte, error) {
	if !n.engine.Leading() {
		return nil, n.notLeaderError()
	}
	serial, err := n.deriveSecret("user serial", meta.Token, name)
	if err != nil {
		return nil, err
	}
	authority, signer := n.userCA(), ""
	if authority != n.identity.Authority() {
		signer = authority.Fingerprint()
	}
	der, err := authority.SignUser(csrDER, name, serial, ttl, n.config.Now())
	if err != nil {
		return nil, err
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("certificate of user %s: %w", name, err)
	}
	result, err := n.Apply(ctx, meta, &fsm.CreateUser{User: cairn.User{
		Name: name, Role: role, Project: project, Serial: identity.Serial(certificate),
		ExpiresAt: certificate.NotAfter.UnixNano(), CreatedAt: meta.At, Authority: signer,
	}})
	if err == nil {
		err = result.Err
	}
	if err != nil {
		return nil, err
	}
	return identity.EncodeCertificate(der), nil
}
