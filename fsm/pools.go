package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// RegisterPools records the complete list of a node's pools. A pool that is missing from the list
// is removed if it is empty, and otherwise stays with a fault. The Frozen flag of a pool is
// preserved.
type RegisterPools struct {
	Node  cairn.NodeID
	Pools []cairn.Pool
}

// FreezePool forbids new replicas in a pool, or allows them again.
type FreezePool struct {
	Pool   cairn.PoolID
	Frozen bool
}

// RemovePool removes a pool that has no replicas. Its node sends it before it closes the pool, so
// a concurrent placement either prevents the removal or is rejected.
type RemovePool struct {
	Pool cairn.PoolID
}

// ReportFill records that a pool's disk usage has crossed one of the warning thresholds. Percent is
// 0 if usage is below all of them.
type ReportFill struct {
	Pool    cairn.PoolID
	Percent int64
}

func (*RegisterPools) opCode() Op                  { return OpRegisterPools }
func (c *RegisterPools) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*FreezePool) opCode() Op                  { return OpFreezePool }
func (c *FreezePool) idempotencyTarget() string { return "pool/" + string(c.Pool) }

func (*RemovePool) opCode() Op                  { return OpRemovePool }
func (c *RemovePool) idempotencyTarget() string { return "pool/" + string(c.Pool) }

func (*ReportFill) opCode() Op                  { return OpReportFill }
func (c *ReportFill) idempotencyTarget() string { return "pool/" + string(c.Pool) }

// maxNotes is the maximum number of notes for operators that a driver may attach to a pool.
const maxNotes = 16

// maxOverSubscription is the highest accepted over-subscription, in percent. A ratio above 1000 is
// assumed to be a mistake.
const maxOverSubscription = 100_000

func (c *RegisterPools) apply(tx *Tx) (string, error) {
	node := tx.Node(c.Node)
	if node == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	listed := make(map[cairn.PoolID]bool, len(c.Pools))
	for i := range c.Pools {
		row := c.Pools[i]
		if err := checkPool(node, &row); err != nil {
			return "", err
		}
		if listed[row.ID] {
			return "", wrapf(cairn.ErrInvalid, "pool %s/%s: is listed twice", node.Name, row.Name)
		}
		listed[row.ID] = true
		tx.registerPool(node, &row)
	}
	for _, old := range slices.Collect(tx.PoolsOf(c.Node)) {
		if !listed[old.ID] {
			tx.handleUnlistedPool(node, old)
		}
	}
	return string(c.Node), cmp.Or(tx.ensureDefaultVolumeType(), tx.ensureMirroredShareType())
}

func checkPool(node *cairn.Node, p *cairn.Pool) error {
	if err := cairn.CheckName("pool", p.Name); err != nil {
		return err
	}
	switch label := node.Name + "/" + p.Name; {
	case p.Node != node.ID || p.ID != cairn.MakePoolID(node.ID, p.Name):
		return wrapf(cairn.ErrInvalid, "pool %s: identifier %q and node %q do not match its name", label, p.ID, p.Node)
	case node.IsWitness:
		return wrapf(cairn.ErrPrecondition, "pool %s: its node is a witness, which stores no data", label)
	case p.Driver == "":
		return wrapf(cairn.ErrInvalid, "pool %s: driver is required", label)
	case p.Total < 0:
		return wrapf(cairn.ErrInvalid, "pool %s: total %d: must not be negative", label, p.Total)
	case p.ReservedPercent < 0 || p.ReservedPercent > 99:
		return wrapf(cairn.ErrInvalid, "pool %s: reserved %d%%: want 0 to 99", label, p.ReservedPercent)
	case p.OverSubscriptionPercent < 100 || p.OverSubscriptionPercent > maxOverSubscription:
		return wrapf(cairn.ErrInvalid, "pool %s: over-subscription %d%%: want 100 to %d", label, p.OverSubscriptionPercent, maxOverSubscription)
	case len(p.Notes) > maxNotes || len(strings.Join(p.Notes, "")) > maxDescription:
		return wrapf(cairn.ErrInvalid, "pool %s: %d notes: want at most %d, with %d bytes together", label, len(p.Notes), maxNotes, maxDescription)
	case !slices.IsSorted(p.Capabilities) || !slices.IsSorted(p.Protocols):
		return wrapf(cairn.ErrInvalid, "pool %s: capabilities and protocols must be sorted", label)
	}
	return nil
}

func (tx *Tx) registerPool(node *cairn.Node, row *cairn.Pool) {
	old := tx.Pool(row.ID)
	if old == nil {
		row.Frozen, row.Filled, row.FilledAt, row.Fault = false, 0, 0, tx.mergeFault(cairn.Fault{}, row.Fault)
		row.NeedsSearch = tx.hasRecoveredShares() // Only the lost state may have known the pool.
		putRow(tx, tx.pools, row)
		tx.emitEvent("pool.registered", "", row.Ref(), node.Name, row.Name, row.Total)
		tx.handlePoolFaultChange(node, cairn.Fault{}, row)
		return
	}
	row.Frozen, row.Filled, row.FilledAt, row.Fault = old.Frozen, old.Filled, old.FilledAt, tx.mergeFault(old.Fault, row.Fault)
	row.RepairedBytes, row.NeedsSearch = old.RepairedBytes, old.NeedsSearch
	row.SlowAt, row.IsRetiring = old.SlowAt, old.IsRetiring
	row.Storage = cmp.Or(row.Storage, old.Storage) // A node omits it until it knows the cluster's version.
	row.Mount, row.HasLostFeatures = cmp.Or(row.Mount, old.Mount), old.HasLostFeatures
	if tx.hasVersion(RoleFailuresVersion) && (!slices.Equal(row.Protocols, old.Protocols) || !slices.Equal(row.Capabilities, old.Capabilities)) {
		row.HasLostFeatures = slices.ContainsFunc(slices.Collect(tx.ReplicasIn(row.ID)), func(r *cairn.Replica) bool {
			return tx.exportMismatch(tx.Share(r.Share), row) != ""
		})
	}
	putRow(tx, tx.pools, row)
	tx.handlePoolFaultChange(node, old.Fault, row)
}

// handleUnlistedPool removes a pool that its node no longer lists, or marks it as faulty if it
// still holds live shares.
func (tx *Tx) handleUnlistedPool(node *cairn.Node, old *cairn.Pool) {
	deleted := !slices.ContainsFunc(slices.Collect(tx.ReplicasIn(old.ID)), func(r *cairn.Replica) bool { return tx.Share(r.Share).Bin.At == 0 })
	if deleted && tx.purgeRecycledOnLostReplicas(tx.ReplicasIn(old.ID)) {
		for _, r := range slices.Collect(tx.ReplicasIn(old.ID)) {
			if err := tx.dropLostReplica(r, node); err != nil {
				panic(fmt.Errorf("fsm: %w", err)) // Removing a deleted share cannot fail.
			}
		}
		tx.removePool(old)
		tx.emitEvent("pool.removed", "", old.Ref(), node.Name, old.Name)
		return
	}
	row := *old
	row.Fault = tx.mergeFault(old.Fault, cairn.Fault{Code: cairn.FaultPool, Message: "is not configured on its node any more"})
	putRow(tx, tx.pools, &row)
	tx.handlePoolFaultChange(node, old.Fault, &row)
}

// handlePoolFaultChange emits one event if the pool's fault has changed, and updates the faults of
// the pool's shares without further events.
func (tx *Tx) handlePoolFaultChange(node *cairn.Node, was cairn.Fault, pool *cairn.Pool) {
	switch {
	case was == pool.Fault:
		return
	case pool.Fault.Healthy():
		tx.emitEvent("pool.healthy", "", pool.Ref(), node.Name, pool.Name)
	default:
		tx.emitEvent("pool.faulty", "", pool.Ref(), node.Name, pool.Name, pool.Fault.Message)
	}
	tx.refreshShareFaults(tx.ReplicasIn(pool.ID))
	tx.cancelPromotionsToFailedPool(pool)
	tx.stopWaitingFor(slices.Collect(tx.ReplicasIn(pool.ID)))
}

func (c *FreezePool) apply(tx *Tx) (string, error) {
	old := tx.Pool(c.Pool)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindPool, c.Pool)
	case old.Frozen == c.Frozen:
		return string(c.Pool), nil
	}
	row := *old
	row.Frozen, row.IsRetiring = c.Frozen, false
	putRow(tx, tx.pools, &row)
	if c.Frozen {
		tx.emitEvent("pool.frozen", "", row.Ref(), tx.poolLabel(&row))
	} else {
		tx.emitEvent("pool.thawed", "", row.Ref(), tx.poolLabel(&row))
	}
	return string(c.Pool), nil
}

func (c *RemovePool) apply(tx *Tx) (string, error) {
	old := tx.Pool(c.Pool)
	if old == nil {
		return "", notFoundError(cairn.KindPool, c.Pool)
	}
	if replicas := slices.Collect(tx.ReplicasIn(old.ID)); len(replicas) > 0 {
		share, advice := tx.Share(replicas[0].Share), "move or delete it first"
		if share.Bin.HasLocks {
			advice = "it is in the recycle bin and has locked snapshots, so restore and move it first"
		} else if share.Bin.At != 0 {
			advice = "it is in the recycle bin, so purge it first"
		}
		return "", wrapf(cairn.ErrInUse, "pool %s: has a replica of %s %s/%s (%d in all); %s",
			tx.poolLabel(old), share.Ref().Kind, share.Project, share.Name, len(replicas), advice)
	}
	tx.removePool(old)
	tx.emitEvent("pool.removed", "", old.Ref(), tx.Node(old.Node).Name, old.Name)
	return string(c.Pool), nil
}

// poolLabel returns the display name of a pool, "node/pool".
func (v *View) poolLabel(p *cairn.Pool) string {
	if node := v.Node(p.Node); node != nil {
		return node.Name + "/" + p.Name
	}
	return string(p.ID)
}

// poolLabelByID returns the display name of a pool, or its ID if the pool no longer exists.
func (v *View) poolLabelByID(id cairn.PoolID) string {
	if pool := v.Pool(id); pool != nil {
		return v.poolLabel(pool)
	}
	return string(id)
}

// reserveCapacity provisions size bytes on a pool, or returns an error if that would exceed the
// pool's limit. endRestoreAttempt stores the error's text in a replicated row, so changing the text
// needs a command version.
func (tx *Tx) reserveCapacity(pool *cairn.Pool, project cairn.ProjectID, size int64) error {
	now := tx.Provisioned(pool.ID)
	if size > pool.Available(now) {
		return wrapf(cairn.ErrCapacity, "pool %s: has promised %s and cannot promise %s more; its limit is %s",
			tx.poolLabel(pool), cairn.FormatSize(now), cairn.FormatSize(size), cairn.FormatSize(pool.Provisionable()))
	}
	tx.addProvisionedBytes(pool.ID, size, 0)
	tx.purgeRecycledToFreeSpace(pool, project)
	return nil
}

// releaseCapacity subtracts size bytes of a share from the capacity provisioned on a pool.
func (tx *Tx) releaseCapacity(s *cairn.Share, id cairn.PoolID, size int64) {
	if !s.IsCharged() {
		tx.addProvisionedBytes(id, 0, -size)
		return
	}
	tx.addProvisionedBytes(id, -size, 0)
}

// addProvisionedBytes adjusts a pool's provisioned bytes for live shares and for shares in the
// recycle bin.
func (tx *Tx) addProvisionedBytes(id cairn.PoolID, bytes, binned int64) {
	row := provision{Pool: id}
	if old := getRow(tx.provisioned, string(id)); old != nil {
		row = *old
	}
	row.Bytes, row.Binned = row.Bytes+bytes, row.Binned+binned
	if row.Bytes == 0 && row.Binned == 0 {
		removeRow(tx, tx.provisioned, string(id))
		return
	}
	putRow(tx, tx.provisioned, &row)
}

func (c *ReportFill) apply(tx *Tx) (string, error) {
	old := tx.Pool(c.Pool)
	if old == nil {
		return "", notFoundError(cairn.KindPool, c.Pool)
	}
	if old.Filled == c.Percent {
		return string(c.Pool), nil
	}
	row := *old
	row.Filled, row.FilledAt = c.Percent, 0
	if c.Percent > 0 {
		row.FilledAt = tx.healthConditionStartTime()
	}
	putRow(tx, tx.pools, &row)
	switch node := tx.Node(old.Node); {
	case c.Percent > old.Filled:
		tx.emitEvent("pool.full", "", row.Ref(), node.Name, row.Name, c.Percent)
	case c.Percent == 0:
		tx.emitEvent("pool.full/ended", "", row.Ref(), node.Name, row.Name)
	}
	return string(c.Pool), nil
}
