package fsm

import (
	"github.com/cairn-storage/cairn"
)

// manageOperation is a creation that adopts an existing object (CreateShare.Adopt).
func manageOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskManage,
		Runner:      RunByReplicas,
		Steps:       []string{"manage_starting"},
		Activity:    "importing",
		Outcome:     "available",
		requests:    []Command{&CreateShare{}, &CreateFencedShare{}},
		succeeds:    "the share is available",
		noReturn:    "none",
		effect:      ignoresLocks,
		lock:        &lock{allows: changesRules | changesSettings},
		isExclusive: true,
		describe:    (*View).describeCreation,
		waitsFor:    (*View).waitsForActiveReplica,
		permanent:   permanentFaults{faultsThatNeedUser(), "is blocked"},
		abort:       (*Tx).endTask,
		cancel:      cancellation{"yes; the data stays", (*Tx).cancelManage},
		failover:    failoverReaction{text: "waits for the node"},
	}
}

// cancelManage leaves the storage object under its original name.
func (tx *Tx) cancelManage(task *cairn.Task, _ *StopTask) error {
	row := *tx.Share(task.Share)
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		return err
	}
	row.Group = ""
	putRow(tx, tx.shares, &row)
	tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
	if active := tx.Replica(row.Active); !wasAdoptedFromOrphan(active) {
		tx.requestUnmanageOfReplicas(row.ID, active.Want.Adopt)
	} else if err := tx.cancelOrphanAdoption(&row); err != nil {
		return err
	}
	tx.emitTaskCancelled(&row, task.Kind)
	return nil
}
