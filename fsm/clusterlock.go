package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// clusterLockVersion is the command version from which a cluster can be locked.
const clusterLockVersion = 11

// maxRecoveryKey limits each part of a recovery key.
const maxRecoveryKey = 1024

// LockCluster makes all nodes encrypt their keys. It cannot be undone.
type LockCluster struct {
	Recovery cairn.RecoveryKey
	Nodes    []cairn.NodeID // nodes whose unlock commands work
}

// ReplaceRecoveryKey changes the recovery passphrase of a locked cluster.
type ReplaceRecoveryKey struct{ Recovery cairn.RecoveryKey }

// ReportLocked records that a node has no plain key, and that a recovery key opens its directory.
type ReportLocked struct {
	Node     cairn.NodeID
	Recovery string // the key's public part
}

func (*LockCluster) opCode() Op                { return OpLockCluster }
func (*LockCluster) idempotencyTarget() string { return "cluster" }

func (*ReplaceRecoveryKey) opCode() Op                { return OpReplaceRecoveryKey }
func (*ReplaceRecoveryKey) idempotencyTarget() string { return "cluster" }

func (*ReportLocked) opCode() Op                  { return OpReportLocked }
func (c *ReportLocked) idempotencyTarget() string { return "node/" + string(c.Node) }

// ClusterLock returns the zero value if the cluster is not locked.
func (v *View) ClusterLock() cairn.ClusterLock {
	if c := v.Cluster(); c != nil {
		return c.Lock
	}
	return cairn.ClusterLock{}
}

// UnlockedNodes returns the names of the members that may have keys in the clear.
func (v *View) UnlockedNodes() (names []string) {
	for node := range v.NodesByName() {
		if !node.Lost && node.RecoveryKey == "" {
			names = append(names, node.Name)
		}
	}
	return names
}

func checkRecoveryKey(key cairn.RecoveryKey) error {
	if key.Public == "" || key.Sealed == "" || max(len(key.Public), len(key.Sealed)) > maxRecoveryKey {
		return wrapf(cairn.ErrInvalid, "recovery key: want a public and a sealed part of at most %d bytes each", maxRecoveryKey)
	}
	return nil
}

func (c *LockCluster) apply(tx *Tx) (string, error) {
	if err := checkRecoveryKey(c.Recovery); err != nil {
		return "", err
	}
	if tx.ClusterLock().RequestedAt != 0 {
		return "", wrapf(cairn.ErrExists, "cluster: is locked already")
	}
	if err := tx.checkAllNodesChecked(c.Nodes); err != nil {
		return "", err
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		row.Lock = cairn.ClusterLock{Recovery: c.Recovery, RequestedAt: max(tx.meta.At, 1)}
		tx.requestStateForLock(row)
		tx.emitEvent("cluster.lock", "", clusterRef(row), row.Name)
	})
}

// requestStateForLock makes a backup due. An older state would be restored without the lock, or with
// the former passphrase.
func (tx *Tx) requestStateForLock(row *cairn.Cluster) {
	if row.StateBackups.Plan.When != "" {
		tx.requestStateBackup(row, row.StateBackups.Plan)
	}
}

// checkAllNodesChecked fails if a machine has keys, or is getting them, and may have no unlock command.
func (tx *Tx) checkAllNodesChecked(checked []cairn.NodeID) error {
	for node := range tx.NodesByName() {
		if !node.Lost && !slices.Contains(checked, node.ID) {
			return wrapf(cairn.ErrPrecondition, "cluster: cannot be locked, because node %s has just joined; try again", node.Name)
		}
	}
	for token := range tx.Tokens() {
		if node := tx.Node(token.Node); len(token.UsedBy) > 0 && node == nil {
			return wrapf(cairn.ErrPrecondition, "cluster: cannot be locked, because node %s is joining; start it, or delete join token %s", token.Name, token.ID)
		}
	}
	return nil
}

func (c *ReplaceRecoveryKey) apply(tx *Tx) (string, error) {
	if err := checkRecoveryKey(c.Recovery); err != nil {
		return "", err
	}
	if tx.ClusterLock().RequestedAt == 0 {
		return "", wrapf(cairn.ErrPrecondition, "cluster: is not locked, so it has no recovery passphrase")
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		row.Lock.Recovery = c.Recovery
		tx.requestStateForLock(row)
		tx.emitEvent("cluster.lock/passphrase", "", clusterRef(row), row.Name)
	})
}

func (c *ReportLocked) apply(tx *Tx) (string, error) {
	old, lock := tx.Node(c.Node), tx.ClusterLock()
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case lock.RequestedAt == 0 || c.Recovery != lock.Recovery.Public:
		return "", wrapf(cairn.ErrStale, "node %s: its recovery key is not the cluster's", old.Name)
	}
	row := *old
	row.RecoveryKey = c.Recovery
	putRow(tx, tx.nodes, &row)
	if lock.CompletedAt != 0 || len(tx.UnlockedNodes()) > 0 {
		return string(c.Node), nil
	}
	_, err := tx.updateCluster(func(row *cairn.Cluster) {
		row.Lock.CompletedAt, row.WrappingKeyPredatesLock = max(tx.meta.At, 1), row.WrappingKey != ""
		tx.emitEvent("cluster.lock/completed", "", clusterRef(row), row.Name)
	})
	return string(c.Node), err
}
