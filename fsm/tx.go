package fsm

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// Tx is the transaction in which one command is applied. It reads through View and sees its own
// writes. It keeps an undo log, so that a rejected command leaves no trace.
type Tx struct {
	*View
	meta    Meta
	scratch *[]byte // reusable buffer for encoding rows
	undo    []func()
	changes []Change
	each    []error      // one error per part of a batch command, such as ReportReplicas; nil for success
	task    cairn.TaskID // task that the command started or joined
	touched []string     // shares and group snapshots whose running tasks may have ended
	charges []charge     // what the command has added to the ledger
	// requestsQuota is set if the command asks for resources, so that scoped limits apply to it.
	requestsQuota bool
	// vacatedServers lists the share servers of the shares that the command has removed.
	vacatedServers []cairn.ShareServerID
	// mirrored lists the shares whose mirror sets, if they have one, may have to change.
	mirrored []cairn.ShareID
	// endedWriters lists the tasks that the command has ended, and that replace a share's data.
	endedWriters []cairn.TaskID
	// snapshotted lists the shares whose snapshots the command has changed.
	snapshotted []cairn.ShareID
	// recounted lists the shares that may have gained or lost a replica.
	recounted []cairn.ShareID
	// deleting lists the shares that the command has started to delete, or one of whose snapshots.
	deleting []cairn.ShareID
	// lockedLosses lists the writes that have given up a locked snapshot or one of its copies.
	lockedLosses []lockedLoss
	// ignoresSnapshotLocks is set by the recoveries that only root on a node can start.
	ignoresSnapshotLocks bool
}

// newTx returns a transaction on v, with buffers preallocated for a typical command.
func newTx(v *View, meta Meta, scratch *[]byte) *Tx {
	const initialCap = 16
	return &Tx{View: v, meta: meta, scratch: scratch, undo: make([]func(), 0, initialCap), changes: make([]Change, 0, initialCap)}
}

// Change identifies a row that was written or removed. It carries no payload: subscribers read the
// current View, so merged, duplicate or late changes do no harm.
type Change struct {
	Table Table
	Key   string
	Token string // idempotency token of the causing request; "" for changes by the cluster itself
}

// putRow writes the current value of row to the table. Writing an identical row is a no-op.
func putRow[R any](tx *Tx, t table[R], row *R) { tx.writeRow(t.raw, row) }

func (tx *Tx) writeRow(t *rawTable, row anyRow) {
	key := t.key(row)
	*tx.scratch = t.layout.appendEncoded((*tx.scratch)[:0], reflect.ValueOf(row).Elem())
	tx.writeEntry(t, key, packed.Pack(key, *tx.scratch), row)
}

// removeRow deletes the row with the key, if it exists.
func removeRow[R any](tx *Tx, t table[R], key string) { tx.writeEntry(t.raw, key, "", nil) }

// writeEntry replaces a table entry, updates the digest, and records the change and how to undo it.
func (tx *Tx) writeEntry(t *rawTable, key string, next packed.Entry, row anyRow) {
	tx.recordLockedLosses(t, key, row)
	old, digest := tx.replaceEntryAndCharges(t, key, next, row), tx.digest
	if old == next {
		return
	}
	if t.name == TableSnapshots {
		if row == nil {
			row = t.decodeEntry(old).row
		}
		tx.snapshotted = append(tx.snapshotted, cairn.ShareID(t.owner(row)))
	}
	if hasTasks, hasMirrors := tx.running.raw.len() > 0, t.name == TableReplicas && tx.mirrorSets.raw.len() > 0; t.owner != nil && (hasTasks || hasMirrors) {
		if row == nil {
			row = t.decodeEntry(old).row
		}
		if hasTasks {
			tx.markTasksDirty(t.owner(row))
		}
		if hasMirrors {
			tx.mirrored = append(tx.mirrored, cairn.ShareID(t.owner(row)))
		}
	}
	for _, e := range [...]packed.Entry{old, next} {
		if e != "" {
			key, data := e.Unpack((*tx.scratch)[:0])
			tx.digest ^= rowHash(t.name, key, data)
		}
	}
	// Copy the entry, or a command that writes many rows would keep a page alive for each.
	old = packed.Entry(strings.Clone(string(old)))
	tx.undo = append(tx.undo, func() {
		var row anyRow
		if old != "" {
			row = t.decodeEntry(old).row
		}
		t.replaceEntry(key, old, row)
		tx.digest = digest
	})
	tx.changes = append(tx.changes, Change{t.name, key, tx.meta.Token})
}

// rowHash returns a row's contribution to the digest. The separators distinguish ("ab", "c") from
// ("a", "bc").
func rowHash(name Table, key, data []byte) uint64 {
	var buf [512]byte
	text := append(append(buf[:0], name...), 0)
	text = append(append(text, key...), 0)
	return xxhash.Sum64(append(text, data...))
}

// notifyReplicaReconcilers reports the share's replicas as changed without writing their rows.
// Their actors then pick up a change to another row that they depend on.
func (tx *Tx) notifyReplicaReconcilers(id cairn.ShareID) {
	for r := range tx.ReplicasOf(id) {
		tx.changes = append(tx.changes, Change{TableReplicas, string(r.ID), tx.meta.Token})
	}
}

// runCommand applies the command atomically. If its idempotency token is known, it returns the
// recorded result instead.
func (tx *Tx) runCommand(c Command) Result {
	result := Result{Index: tx.index}
	if done := getRow(tx.requests, tx.meta.Token); done != nil {
		if result.Err = done.checkIsRetry(tx.meta, c); result.Err == nil {
			result.ID, result.Task, result.Replayed = done.ID, done.Task, true
		}
		return result
	}
	result.Err = tx.withSavepoint(func() (err error) {
		result.ID, err = tx.applyWithConsequences(c)
		return err
	})
	if result.Err != nil {
		return Result{Index: tx.index, Err: result.Err}
	}
	result.Each, result.Task = tx.each, tx.task
	tx.recordRequest(c, result.ID)
	return result
}

// applyWithConsequences applies the command, and then updates what follows from its changes.
func (tx *Tx) applyWithConsequences(c Command) (string, error) {
	hadUnplaced := tx.hasVersion(UnplacedVersion)
	hadTenancy := tx.hasVersion(tenancyVersion)
	hadVolumeUse := tx.hasVersion(VolumeUseVersion)
	hadHealing := tx.hasVersion(HealingVersion)
	id, err := tx.applyWithTask(c)
	if err != nil {
		return "", err
	}
	// This command may have raised the cluster to tenancyVersion, because the last older node was
	// upgraded, removed or lost. If so, make the existing logins unique.
	if !hadTenancy && tx.hasVersion(tenancyVersion) {
		tx.deduplicateLogins()
	}
	if !hadUnplaced && tx.hasVersion(UnplacedVersion) {
		tx.migrateUnplacedDocuments()
	}
	if !hadVolumeUse && tx.hasVersion(VolumeUseVersion) {
		tx.migrateVolumeUse()
	}
	if !hadHealing && tx.hasVersion(HealingVersion) {
		tx.migrateDesiredReplicas()
	}
	tx.refundUnlockedShares()
	tx.finishDeletionsEarly()
	tx.updateShareServers()
	tx.updateMirrorSets()
	tx.advanceSafetySnapshots()
	tx.endFinishedTasks()
	tx.updateIncompleteVolumes()
	tx.recountReplicas()
	return id, nil
}

// withSavepoint runs change, and undoes its writes if it returns an error or breaks the lock of a
// snapshot.
func (tx *Tx) withSavepoint(change func() error) error {
	undo, changes, losses := len(tx.undo), len(tx.changes), len(tx.lockedLosses)
	err := change()
	if err == nil {
		err = tx.checkLockedLosses(tx.lockedLosses[losses:])
	}
	if err == nil {
		return nil
	}
	for i := len(tx.undo) - 1; i >= undo; i-- {
		tx.undo[i]()
	}
	tx.undo, tx.changes, tx.lockedLosses = tx.undo[:undo], tx.changes[:changes], tx.lockedLosses[:losses]
	return err
}

// tryAndUndo returns the error of change, and always undoes its writes.
func (tx *Tx) tryAndUndo(change func() error) (err error) {
	_ = tx.withSavepoint(func() error {
		err = tx.withSavepoint(change)
		return cairn.ErrStale // Any error undoes the writes.
	})
	return err
}

// wrapf returns an error that prefixes sentinel with a formatted message.
func wrapf(sentinel error, format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), sentinel)
}

// notFoundError returns the error for an object that does not exist. finishRetype stores the
// error's text in a replicated event, so changing the text needs a command version.
func notFoundError[ID ~string](kind cairn.Kind, id ID) error {
	return cairn.CauseNoSuchObject.Wrap(fmt.Errorf("%s %q: %w", kind, string(id), cairn.ErrNotFound), kind, id)
}

// plural formats a count with its noun, such as "1 snapshot" or "3 snapshots".
func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
