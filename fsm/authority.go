package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// ReplaceAuthority begins to replace the cluster's certificate authority: from now on certificates of both count.
type ReplaceAuthority struct {
	Next  string         // fingerprint of the new one
	Nodes []cairn.NodeID // that have its key
}

// FinishAuthority makes the new authority the cluster's. What only the old one has signed counts no more.
type FinishAuthority struct {
	Nodes []cairn.NodeID // whose certificates are of the new one
	Force bool           // although there are users whose certificates are not
}

// RefreshUser records that an authority has signed a user's certificate again.
type RefreshUser struct {
	Name      string
	Serial    string
	Authority string // fingerprint
}

func (*ReplaceAuthority) op() Op         { return OpReplaceAuthority }
func (*ReplaceAuthority) target() string { return "cluster" }

func (*FinishAuthority) op() Op         { return OpFinishAuthority }
func (*FinishAuthority) target() string { return "cluster" }

func (*RefreshUser) op() Op           { return OpRefreshUser }
func (c *RefreshUser) target() string { return "user/" + c.Name }

func (c *ReplaceAuthority) apply(tx *Tx) (string, error) {
	cluster := tx.Cluster()
	switch {
	case cluster == nil:
		return "", cause(cairn.ErrPrecondition, "CA: the cluster has not been initialised")
	case c.Next == "" || c.Next == cluster.CAFingerprint:
		return "", cause(cairn.ErrInvalid, "CA: the new one needs a fingerprint of its own")
	case cluster.NextCA != "":
		return "", cairn.CauseRotationRunning.Wrap(cause(cairn.ErrExists, "CA: is being replaced already; finish that rotation first"))
	}
	if err := tx.allHave(c.Nodes); err != nil {
		return "", err
	}
	row := *cluster
	row.NextCA = c.Next
	put(tx, tx.clusters, &row)
	tx.event("cluster.ca", "", clusterRef(&row), row.Name)
	return string(row.ID), nil
}

func (c *FinishAuthority) apply(tx *Tx) (string, error) {
	cluster := tx.Cluster()
	if cluster == nil || cluster.NextCA == "" {
		return "", cairn.CauseNoRotation.Wrap(cause(cairn.ErrPrecondition, "CA: is not being replaced; start a rotation first"))
	}
	if err := tx.allHave(c.Nodes); err != nil {
		return "", err
	}
	if behind := tx.Behind(tx.meta.At); len(behind) > 0 && !c.Force {
		const shown = 5
		names := strings.Join(behind[:min(len(behind), shown)], ", ")
		if more := len(behind) - shown; more > 0 {
			names += " and " + plural(more, "other", "others")
		}
		return "", cairn.CauseUsersLockedOut.Wrap(cause(cairn.ErrPrecondition, "CA: these users would be locked out: %s; let them refresh their certificates first, or force the end of the rotation", names))
	}
	row := *cluster
	row.CAFingerprint, row.NextCA = cluster.NextCA, ""
	put(tx, tx.clusters, &row)
	for _, token := range slices.Collect(tx.Tokens()) {
		if len(token.UsedBy) == 0 { // it names the old authority
			remove(tx, tx.tokens, string(token.ID))
			tx.event("token.deleted", "", tokenRef(token), token.Name)
		}
	}
	tx.event("cluster.ca/finished", "", clusterRef(&row), row.Name)
	return string(row.ID), nil
}

// allHave refuses to go on without a node that would be locked out.
func (tx *Tx) allHave(nodes []cairn.NodeID) error {
	for node := range tx.Nodes() {
		if !node.Lost && !slices.Contains(nodes, node.ID) {
			return cause(cairn.ErrPrecondition, "CA: node %s has just joined; try again", node.Name)
		}
	}
	for token := range tx.Tokens() {
		if len(token.UsedBy) > 0 && tx.Node(token.Node) == nil {
			return cairn.CauseNodeJoining.Wrap(cause(cairn.ErrPrecondition, "CA: node %s is joining; try again when it has joined, or delete join token %s", token.Name, token.ID),
				token.Name, token.ID)
		}
	}
	return nil
}

func (c *RefreshUser) apply(tx *Tx) (string, error) {
	user, cluster := tx.User(c.Name), tx.Cluster()
	switch {
	case user == nil:
		return "", missing(cairn.KindUser, c.Name)
	case user.Serial != c.Serial:
		return "", cause(cairn.ErrPrecondition, "user %s: has a newer certificate", c.Name)
	case c.Authority != cluster.NextCA && c.Authority != cluster.CAFingerprint:
		return "", cause(cairn.ErrPrecondition, "user %s: the CA has been replaced meanwhile; try again", c.Name)
	}
	row := *user
	row.Authority = c.Authority
	put(tx, tx.users, &row)
	return c.Name, nil
}

// Behind are the users who lose access when the cluster's authority is replaced: the new one has not signed their certificates.
func (v *View) Behind(at int64) (names []string) {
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
