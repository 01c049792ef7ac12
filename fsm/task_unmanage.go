package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

func unmanageOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskUnmanage,
		Runner:      RunByReplicas,
		Steps:       []string{"unmanage_starting"},
		Activity:    "releasing",
		Outcome:     "gone",
		requests:    []Command{&UnmanageShare{}},
		succeeds:    "the share is gone",
		noReturn:    "the request",
		effect:      relocates,
		lock:        &lock{allows: changesSettings},
		isExclusive: true,
		isRemoval:   true,
		waitsFor:    (*View).waitsForActiveReplica,
		permanent:   retriesEveryFault(),
		abort:       (*Tx).endTask,
		cancel:      cancellation{text: "no"},
		failover:    failoverReaction{text: "waits for the node"},
	}
}

// UnmanageShare removes a share from Cairn but leaves its data in the pool, under the name Release
// and without the ownership tag.
type UnmanageShare struct {
	ID      cairn.ShareID
	Task    cairn.TaskID
	Release string
}

func (*UnmanageShare) opCode() Op                  { return OpUnmanageShare }
func (c *UnmanageShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *UnmanageShare) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkObjectName(c.Release); err != nil {
		return "", err
	}
	share, err := tx.shareIfTaskCanStart(c.ID, cairn.TaskUnmanage)
	if err != nil {
		return "", err
	}
	if share.IsEncrypted() {
		return "", wrapf(cairn.ErrNotSupported, "%s: cannot be unmanaged, because its data is unreadable without the cluster's key; copy it from a client", share.Ref())
	}
	if share.IsOnVolume {
		return "", wrapf(cairn.ErrNotSupported, "%s: cannot be unmanaged, because its pool has an image of its file system instead of its files; copy them from a client, or restore a backup with another type", share.Ref())
	}
	if err := tx.checkNotInGroup(share); err != nil {
		return "", err
	}
	if err := tx.checkNoSnapshots(share); err != nil {
		return "", err
	}
	// Reject the request while the temporary snapshot of a share copy is still being deleted.
	if firstRow(tx.InstancesOn(share.Active)) != nil {
		return "", wrapf(cairn.ErrBusy, "%s: was copied just now; try again in a moment", share.Ref())
	}
	if err := tx.checkUnused(share); err != nil {
		return "", err
	}
	if n := len(slices.Collect(tx.ReplicasOf(c.ID))); n > 1 {
		return "", wrapf(cairn.ErrPrecondition, "%s: has %d replicas; remove all but the active one first", share.Ref(), n)
	}
	if err := tx.checkCapability(share, cairn.CapAdopt); err != nil {
		return "", err
	}
	row := *share
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		return "", err
	}
	putRow(tx, tx.shares, &row)
	tx.startTask(&row, &cairn.Task{ID: c.Task, Kind: cairn.TaskUnmanage})
	tx.requestUnmanageOfReplicas(c.ID, c.Release)
	if server := tx.serverOf(share); server != nil {
		// The server must not expire, so that the share can be managed again at its address.
		retained := *server
		retained.Managed = true
		putRow(tx, tx.servers, &retained)
	}
	tx.emitEvent("share.unmanaging", row.Project, row.Ref(), row.Name, c.Release)
	return string(c.Task), nil
}

// requestUnmanageOfReplicas requests that a share's objects stay in their pools under the given
// name, without the ownership tag.
func (tx *Tx) requestUnmanageOfReplicas(share cairn.ShareID, name string) {
	tx.updateAllDesiredStates(share, func(w *cairn.ReplicaWant) { w.Presence, w.Release = cairn.Released, name })
}
