package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// maxArguments limits the IDs in one command line.
const maxArguments = 5000

// Delete removes backups, and prunes the data that no other backup needs. During a restore, or while
// other backups are damaged or lost, the repository's owner prunes later.
func (r *Repository) Delete(ctx context.Context, ids ...string) error {
	if r.isAppendOnly() {
		return fmt.Errorf("repository %s: is append-only, so the cluster deletes nothing there; delete the backup on the machine that expires them: %w", r.Name, cairn.ErrPrecondition)
	}
	all, warnings, err := r.ListWithWarnings(ctx)
	if err != nil {
		return err
	}
	// Check that each backup exists, because restic would silently ignore unknown IDs.
	for _, id := range ids {
		if _, err := r.findBackupInList(all, warnings, id); err != nil {
			return err
		}
	}
	if err := r.forget(ctx, ids); err != nil {
		return err
	}
	if r.shared.row().CanPrune() {
		if err = r.prune(ctx); err == nil {
			return nil
		}
	}
	if err != nil && (r.shared == nil || !errors.Is(err, cairn.ErrBusy)) {
		return fmt.Errorf("the backup is deleted, but its space is not freed yet: %w", err)
	}
	return r.shared.update(ctx, func(row *cairn.RepositoryState) { row.PrunedAt = 0 })
}

// forget deletes backups without their data. It avoids "forget --prune": if restic 0.18 cannot remove a
// backup, it exits with 0 and prunes that backup's data, although the backup stays listed.
func (r *Repository) forget(ctx context.Context, ids []string) error {
	return r.shared.rewrite(ctx, func(ctx context.Context) error {
		if err := r.checkNotRestoring(ids); err != nil {
			return err
		}
		// If the deletion fails, the next verification learns the backups again.
		if err := r.shared.submit(ctx, func(c *fsm.UpdateRepository) {
			c.State.NeedsPrune = true
			for _, id := range ids {
				c.Forget = append(c.Forget, shortID(id))
			}
		}); err != nil {
			return err
		}
		var stderr bytes.Buffer
		// Continue after ErrCorrupt: restic 0.19 reports a failed removal with the exit code of an
		// incomplete backup. The listing below detects that failure.
		if err := r.runExclusive(ctx, resticCmd{args: append([]string{"forget"}, ids...), stderr: &stderr}); err != nil && !errors.Is(err, cairn.ErrCorrupt) {
			return err
		}
		left, err := r.List(ctx)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(left, func(b Backup) bool { return slices.Contains(ids, b.ID) }); i >= 0 {
			return fmt.Errorf("repository %s: backup %s was not deleted: %s; let node %s delete files there, or mark the repository as append-only: %w",
				r.Name, left[i].ID, summarizeResticStderr(stderr.Bytes()), r.Node, cairn.ErrPrecondition)
		}
		return r.shared.update(ctx, func(row *cairn.RepositoryState) {
			row.Damaged = slices.DeleteFunc(slices.Clone(row.Damaged), func(id string) bool { return slices.Contains(ids, id) })
			if len(row.Damaged) == 0 {
				row.Damage = nil
			} else {
				requestVerification(row, cairn.VerifyRoutine) // That updates the names.
			}
		})
	})
}

func (r *Repository) checkNotRestoring(ids []string) error {
	if r.shared == nil {
		return nil
	}
	for _, task := range r.shared.tasks(r.shared.member.View(), cairn.TaskRestore) {
		if slices.Contains(ids, task.Backup) {
			return fmt.Errorf("backup %s: task %s restores it; wait for that task: %w", task.Backup, task.ID, cairn.ErrBusy)
		}
	}
	return nil
}

// prune frees the data that no backup needs.
func (r *Repository) prune(ctx context.Context) error {
	return r.shared.rewriteData(ctx, func(ctx context.Context) error {
		// Restic repacks files before it removes any, which fails in a full repository. So first remove
		// the files that are completely unused.
		for _, args := range [][]string{{"prune", "--max-repack-size", "0"}, {"prune"}} {
			if err := r.runExclusive(ctx, resticCmd{args: args}); err != nil {
				return err
			}
		}
		return r.shared.update(ctx, func(row *cairn.RepositoryState) { row.NeedsPrune, row.PrunedAt = false, time.Now().UnixNano() })
	})
}
