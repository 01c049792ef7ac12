package fsm

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/cairn-storage/cairn"
)

func deleteBackupOperation() *Operation {
	return &Operation{
		Kind:       cairn.TaskDeleteBackup,
		Runner:     RunByAnyNode,
		Steps:      []string{stepQueued, stepCalling},
		Activity:   "deleting",
		requests:   []Command{&StartBackupDeletion{}},
		succeeds:   "the repository no longer has the backup",
		noReturn:   "a node gets the repository's lock",
		effect:     ignoresLocks,
		lock:       noLock(),
		hasNoShare: true,
		progress:   storedProgress,
		onSuccess:  (*Tx).deleteBackupDocuments,
		waitsFor:   func(v *View, t *cairn.Task) string { return v.waitsForService(t, "repository "+t.Repository) },
		permanent:  retriesEveryFault(),
		abort:      (*Tx).endTask,
		cancel:     cancellation{"yes, between two attempts", (*Tx).cancelBackupDeletion},
		failover:   continuesAfterFailover(),
	}
}

// MaxBackupDocuments limits the documents that are deleted together with a backup.
const MaxBackupDocuments = 16

// StartBackupDeletion starts the deletion of a backup, or joins the running one.
type StartBackupDeletion struct {
	Task       cairn.TaskID
	Project    cairn.ProjectID
	Repository string
	Backup     string
	Origin     cairn.TaskID // task that created the backup, or ""
	// Documents describe the backup, and are deleted when the task succeeds.
	Documents []DeleteDocument
}

func (*StartBackupDeletion) opCode() Op { return OpStartBackupDeletion }
func (c *StartBackupDeletion) idempotencyTarget() string {
	return "backup/" + c.Repository + "/" + c.Backup
}

func (c *StartBackupDeletion) apply(tx *Tx) (string, error) {
	if err := tx.checkNewBackupOrRestore(c.Task, c.Repository); err != nil {
		return "", err
	}
	row := cairn.Task{
		ID: c.Task, Kind: cairn.TaskDeleteBackup, Project: c.Project, Step: stepQueued,
		Repository: c.Repository, Backup: c.Backup, Subject: cmp.Or(string(c.Origin), c.Backup),
	}
	for other := range tx.RunningTasks("") {
		switch {
		case other.Repository != c.Repository || other.Backup != c.Backup:
		case other.Kind != row.Kind:
			return "", wrapf(cairn.ErrBusy, "backup %s: task %s (%s) reads it; wait for that task", c.Backup, other.ID, other.Kind)
		default:
			row = *other
		}
	}
	documents := backupDocuments(&row)
	for _, d := range c.Documents {
		if !slices.Contains(documents, d) {
			documents = append(documents, d)
		}
	}
	if len(documents) > MaxBackupDocuments {
		return "", wrapf(cairn.ErrInvalid, "backup %s: at most %d documents can be deleted with it", c.Backup, MaxBackupDocuments)
	}
	params, _ := json.Marshal(documents) // Marshaling numbers and strings cannot fail.
	if row.Params, tx.task = string(params), row.ID; row.Running() {
		tx.updateTask(&row)
	} else {
		tx.startTask(nil, &row)
	}
	return string(row.ID), nil
}

func backupDocuments(t *cairn.Task) (documents []DeleteDocument) {
	_ = json.Unmarshal([]byte(t.Params), &documents) // Params is valid, or empty in a new task.
	return documents
}

func (tx *Tx) deleteBackupDocuments(t *cairn.Task) {
	for _, d := range backupDocuments(t) {
		_, _ = d.apply(tx) // It fails only if the project no longer has the document.
	}
}

func (tx *Tx) cancelBackupDeletion(t *cairn.Task, c *StopTask) error {
	if tx.isClaimed(t, tx.meta.At) {
		return wrapf(cairn.ErrBusy, "task %s (%s): node %s may be deleting the backup now; try again when that attempt has ended", t.ID, t.Kind, tx.Node(t.Node).Name)
	}
	return tx.cancelByAborting(t, c)
}
