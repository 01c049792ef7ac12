package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A notification's Subject is the kind of the task that has changed the volume.
func notifyOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskNotify,
		Runner:    RunByAnyNode,
		Steps:     []string{stepQueued, stepCalling},
		Activity:  "notifying Nova",
		requests:  []Command{&SetSize{}, &StartReimage{}},
		succeeds:  "Nova has accepted the event of an extension or reimage",
		noReturn:  "the event is sent",
		effect:    ignoresLocks,
		lock:      noLock(),
		progress:  (*View).notificationProgress,
		waitsFor:  func(v *View, t *cairn.Task) string { return v.waitsForService(t, "Nova") },
		permanent: permanentFaults{[]cairn.FaultCode{cairn.FaultUnsupport}, "fails"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{"yes", (*Tx).cancelByAborting},
		failover:  continuesAfterFailover(),
	}
}

// startNotification runs in the command that completes the change, so no failure can separate the
// two. It replaces a pending notification of the same kind of change.
func (tx *Tx) startNotification(change *cairn.Task) {
	if change.Notify == "" {
		return
	}
	task := &cairn.Task{
		ID: SubtaskID(change.ID, string(cairn.TaskNotify)), Kind: cairn.TaskNotify, Share: change.Share,
		Subject: string(change.Kind), Step: stepQueued, Notify: change.Notify,
	}
	for _, old := range slices.Collect(scanIndex(tx.running, runningByOwner, runningTaskKey(task))) {
		tx.abortTask(old, cairn.TaskCancelled, cairn.Fault{})
	}
	tx.startTask(tx.Share(change.Share), task)
}

func (v *View) notificationProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	// Nova would mistake a late event for the end of the next reimage.
	if t.Subject == string(cairn.TaskImport) && v.RunningImport(s.ID) != nil {
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	return runningTaskState(t.Step, t.Fault)
}
