package fsm

import "github.com/cairn-storage/cairn"

// InitCluster records the cluster and its first administrator, and creates the share type
// "default". It is idempotent for the same cluster ID.
type InitCluster struct {
	Cluster cairn.Cluster
	Admin   cairn.User
}

func (*InitCluster) opCode() Op                  { return OpInitCluster }
func (c *InitCluster) idempotencyTarget() string { return "cluster/" + string(c.Cluster.ID) }

func (c *InitCluster) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindCluster, c.Cluster.ID); err != nil {
		return "", err
	}
	if err := cairn.CheckName("cluster", c.Cluster.Name); err != nil {
		return "", err
	}
	if old := tx.Cluster(); old != nil {
		if old.ID == c.Cluster.ID {
			return string(old.ID), nil
		}
		return "", wrapf(cairn.ErrExists, "cluster %s: this is cluster %s already", c.Cluster.ID, old.ID)
	}
	if c.Admin.Role != cairn.UserAdmin {
		return "", wrapf(cairn.ErrInvalid, "user %q: the first user must be an administrator", c.Admin.Name)
	}
	row := c.Cluster
	row.CreatedAt = tx.meta.At
	putRow(tx, tx.clusters, &row)
	tx.emitEvent("cluster.created", "", clusterRef(&row), row.Name)
	if _, err := (&CreateUser{c.Admin}).apply(tx); err != nil {
		return "", err
	}
	_, err := (&CreateType{defaultShareType()}).apply(tx)
	return string(row.ID), err
}

// defaultShareType returns the share type that every cluster starts with.
func defaultShareType() cairn.ShareType {
	return cairn.ShareType{
		Name: cairn.DefaultType, Description: "file shares with everything that pools offer", Format: cairn.FormatFiles,
		Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
	}
}
