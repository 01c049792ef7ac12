package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// ReplaceAuthority starts a rotation of the cluster's CA. Until the rotation finishes, the cluster
// trusts certificates of both CAs.
type ReplaceAuthority struct {
	Next  string         // fingerprint of the new CA
	Nodes []cairn.NodeID // nodes that have the new CA's key
}

// FinishAuthority finishes a CA rotation. The cluster stops trusting certificates that only the old
// CA has signed.
type FinishAuthority struct {
	Nodes []cairn.NodeID // nodes whose certificates the new CA has signed
	Force bool           // finish even if some users have only certificates of the old CA
}

// RefreshUser records that a CA has re-signed a user's certificate.
type RefreshUser struct {
	Name      string
	Serial    string
	Authority string // fingerprint of the signing CA
}

func (*ReplaceAuthority) opCode() Op                { return OpReplaceAuthority }
func (*ReplaceAuthority) idempotencyTarget() string { return "cluster" }

func (*FinishAuthority) opCode() Op                { return OpFinishAuthority }
func (*FinishAuthority) idempotencyTarget() string { return "cluster" }

func (*RefreshUser) opCode() Op                  { return OpRefreshUser }
func (c *RefreshUser) idempotencyTarget() string { return "user/" + c.Name }

func (c *ReplaceAuthority) apply(tx *Tx) (string, error) {
	cluster := tx.Cluster()
	switch {
	case cluster == nil:
		return "", wrapf(cairn.ErrPrecondition, "CA: the cluster has not been initialised")
	case c.Next == "" || c.Next == cluster.CAFingerprint:
		return "", wrapf(cairn.ErrInvalid, "CA: the new CA must have a different fingerprint")
	case cluster.NextCA != "":
		return "", cairn.CauseRotationRunning.Wrap(wrapf(cairn.ErrExists, "CA: is being replaced already; finish that rotation first"))
	}
	if err := tx.checkAllNodesListed(c.Nodes); err != nil {
		return "", err
	}
	row := *cluster
	row.NextCA = c.Next
	putRow(tx, tx.clusters, &row)
	tx.emitEvent("cluster.ca", "", clusterRef(&row), row.Name)
	return string(row.ID), nil
}

func (c *FinishAuthority) apply(tx *Tx) (string, error) {
	cluster := tx.Cluster()
	if cluster == nil || cluster.NextCA == "" {
		return "", cairn.CauseNoRotation.Wrap(wrapf(cairn.ErrPrecondition, "CA: is not being replaced; start a rotation first"))
	}
	if err := tx.checkAllNodesListed(c.Nodes); err != nil {
		return "", err
	}
	if lockedOut := tx.UsersWithOldCA(tx.meta.At); len(lockedOut) > 0 && !c.Force {
		const maxNames = 5
		names := strings.Join(lockedOut[:min(len(lockedOut), maxNames)], ", ")
		if more := len(lockedOut) - maxNames; more > 0 {
			names += " and " + plural(more, "other", "others")
		}
		return "", cairn.CauseUsersLockedOut.Wrap(wrapf(cairn.ErrPrecondition, "CA: these users would be locked out: %s; let them refresh their certificates first, or force the end of the rotation", names))
	}
	row := *cluster
	row.CAFingerprint, row.NextCA = cluster.NextCA, ""
	putRow(tx, tx.clusters, &row)
	for _, token := range slices.Collect(tx.Tokens()) {
		// Delete the unused join tokens, because they name the old CA.
		if len(token.UsedBy) == 0 {
			removeRow(tx, tx.tokens, string(token.ID))
			tx.emitEvent("token.deleted", "", tokenRef(token), token.Name)
		}
	}
	tx.emitEvent("cluster.ca/finished", "", clusterRef(&row), row.Name)
	return string(row.ID), nil
}

// CheckNodesCanRotateCA returns an error if a node is down. Clients do not retry that error, because
// the node may never return.
func (v *View) CheckNodesCanRotateCA() error {
	for node := range v.NodesByName() {
		if node.State == cairn.NodeDown && !node.Lost {
			return cairn.CauseNodeAbsent.Wrap(wrapf(cairn.ErrPrecondition, "CA: every node has to take part, but node %s is down; start it, or remove it", node.Name), node.Name)
		}
	}
	return nil
}

// checkAllNodesListed returns an error if a member is down or missing from nodes, or a node is still
// joining. The CA rotation would lock that node out.
func (tx *Tx) checkAllNodesListed(nodes []cairn.NodeID) error {
	if err := tx.CheckNodesCanRotateCA(); err != nil && tx.hasVersion(preconditionsVersion) {
		return err
	}
	for node := range tx.Nodes() {
		if !node.Lost && !slices.Contains(nodes, node.ID) {
			return wrapf(cairn.ErrPrecondition, "CA: node %s has just joined; try again", node.Name)
		}
	}
	for token := range tx.Tokens() {
		if len(token.UsedBy) > 0 && tx.Node(token.Node) == nil {
			return cairn.CauseNodeJoining.Wrap(wrapf(cairn.ErrPrecondition, "CA: node %s is joining; try again when it has joined, or delete join token %s", token.Name, token.ID),
				token.Name, token.ID)
		}
	}
	return nil
}

func (c *RefreshUser) apply(tx *Tx) (string, error) {
	user, cluster := tx.User(c.Name), tx.Cluster()
	switch {
	case user == nil:
		return "", notFoundError(cairn.KindUser, c.Name)
	case user.Serial != c.Serial:
		return "", wrapf(cairn.ErrPrecondition, "user %s: has a newer certificate", c.Name)
	case c.Authority != cluster.NextCA && c.Authority != cluster.CAFingerprint:
		return "", wrapf(cairn.ErrPrecondition, "user %s: the CA has been replaced meanwhile; try again", c.Name)
	}
	row := *user
	row.Authority = c.Authority
	putRow(tx, tx.users, &row)
	return c.Name, nil
}

// UsersWithOldCA returns the users who would lose access if the CA rotation finished at the given
// time, because the new CA has not signed their certificates.
func (v *View) UsersWithOldCA(at int64) (names []string) {
	cluster := v.Cluster()
	if cluster == nil || cluster.NextCA == "" {
		return nil
	}
	for user := range v.Users() {
		if user.Authority != cluster.NextCA && user.ExpiresAt > at {
			names = append(names, user.Name)
		}
	}
	return names
}

func clusterRef(c *cairn.Cluster) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindCluster, ID: string(c.ID), Name: c.Name}
}
