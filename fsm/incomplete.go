package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// incompleteAfter returns what an ended task has left of a volume's data, or the zero value.
func incompleteAfter(t *cairn.Task) cairn.Incomplete {
	mayHaveWritten := t.Attempts > 0 || isImportOrExport(t)
	if IsOverwrite(t) && (t.State == cairn.TaskFailed || t.State == cairn.TaskCancelled && mayHaveWritten) {
		return cairn.Incomplete{Task: t.Kind, Since: t.EndedAt}
	}
	return cairn.Incomplete{}
}

// updateIncompleteVolumes applies the outcome of the tasks that have replaced data. It runs at the
// end of the command, because reports and failovers write their own copies of the share's row.
func (tx *Tx) updateIncompleteVolumes() {
	for _, id := range tx.endedWriters {
		task := tx.TaskByID(id) // It runs again if a savepoint has undone its end.
		if task == nil || tx.Share(task.Share) == nil {
			continue
		}
		row := *tx.Share(task.Share)
		before := cmp.Or(task.Snapshot, row.Incomplete.Snapshot)
		if row.Incomplete = incompleteAfter(task); row.IsIncomplete() {
			row.Incomplete.Snapshot = before
		}
		if row.IsIncomplete() || task.State == cairn.TaskSucceeded {
			putRow(tx, tx.shares, &row)
		}
	}
}

func describeIncomplete(s *cairn.Share) string {
	return "its data may be incomplete, because its last " + string(s.Incomplete.Task) + " did not finish; overwrite it again, revert it, or accept the data"
}

// checkComplete keeps hosts and copies from reading data that a task has partly overwritten.
func checkComplete(s *cairn.Share) error {
	if !s.IsIncomplete() {
		return nil
	}
	return cairn.CauseIncomplete.Wrap(wrapf(cairn.ErrPrecondition, "%s: %s", s.Ref(), describeIncomplete(s)), s.Name, s.Project)
}
