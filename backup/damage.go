package backup

// This file records the results of verifications and repairs in the replicated state.

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// dataParts is the number of days in which all data is read. It divides restic's 256 groups of packs.
const dataParts = 32

// verification is the result of one verification.
type verification struct {
	findings
	at                                 int64 // All backups that started earlier are covered.
	isRoutine, hasReadPart, hasReadAll bool
	damaged, lines                     []string
}

// verify checks the repository as thoroughly as its row requests, and records the result.
func (r *Repository) verify(ctx context.Context) error {
	view, err := r.shared.readView(ctx)
	if err != nil {
		return err
	}
	before := r.shared.rowIn(view)
	v := verification{at: time.Now().UnixNano()}
	for _, task := range r.shared.tasks(view, cairn.TaskBackup) {
		if task.Step == fsm.RestoreCopying && isUp(view, task.Node) {
			v.at = min(v.at, task.StartedAt)
		}
	}
	blamePrune, err := r.watchForeignPrune(ctx)
	if err != nil {
		return err
	}
	if err = v.run(ctx, r, before); err != nil || v.example != "" {
		if err := blamePrune(); err != nil {
			return err
		}
		after, readErr := r.shared.readView(ctx)
		if readErr != nil {
			return readErr
		}
		if isUp(view, before.Rewriter) || r.shared.rowIn(after).Rewrites != before.Rewrites {
			return fmt.Errorf("repository %s: a deletion has disturbed its verification: %w", r.Name, cairn.ErrBusy)
		}
	}
	if err != nil {
		return err
	}
	found, err := r.takeInventory(ctx)
	if err != nil {
		return err
	}
	return r.shared.submit(ctx, func(c *fsm.UpdateRepository) {
		v.recordProgress(&c.State, before)
		v.recordDamage(&c.State, before)
		found.record(c)
	})
}

// hasNews reports whether there is damage besides that of the known damaged backups.
func (f *findings) hasNews(row *cairn.RepositoryState) bool {
	return f.isIndexWrong || f.hasCorruptTree || len(f.corruptPacks) > 0 || f.badSnapshot != "" || f.lacksBlobs && len(row.Damaged) == 0
}

func (v *verification) run(ctx context.Context, r *Repository, row *cairn.RepositoryState) (err error) {
	var flags []string
	switch {
	case row.Depth == cairn.VerifyData:
		flags, v.hasReadAll = []string{"--read-data"}, true
	case hasElapsed(row.PartAt, partInterval):
		flags, v.hasReadPart = []string{fmt.Sprintf("--read-data-subset=%d/%d", row.PartsRead+1, dataParts)}, true
	case row.Depth == cairn.VerifyRoutine && row.Doubt == "":
		flags, v.isRoutine = []string{"--with-cache"}, true
	}
	if v.findings, err = r.findDamage(ctx, flags...); err != nil {
		return err
	}
	switch isUnexplained := row.Depth == cairn.VerifySuspect && !v.hasNews(row); {
	case v.hasReadAll || len(v.corruptPacks) > 0 && !v.hasCorruptTree:
	case isUnexplained || v.hasCorruptTree && len(row.CorruptPacks) == 0: // Only this names the pack.
		v.hasReadAll, v.isRoutine = true, false
		v.findings, err = r.findDamage(ctx, "--read-data")
	case v.hasNews(row): // The cache, the network or another program's prune may have caused it.
		v.hasReadPart, v.isRoutine = v.hasReadPart && !v.isPartial, false
		v.findings, err = r.findDamage(ctx)
	case v.lacksBlobs && v.isRoutine: // New backups may have replaced lost data.
		v.damaged, v.lines, err = r.findDamagedBackups(ctx)
		// A repair may heal further ones.
		v.isRoutine = !slices.ContainsFunc(v.damaged, func(id string) bool { return !slices.Contains(row.Damaged, id) })
	}
	return err
}

func (v *verification) recordProgress(row, before *cairn.RepositoryState) {
	if row.CheckedAt, row.Completed = v.at, before.Requested; row.Urgent == before.Urgent {
		row.Depth = cairn.VerifyRoutine
	}
	switch {
	case v.isPartial && v.hasReadAll && v.isIndexWrong && !before.NeedsRepair && len(before.CorruptPacks) == 0:
		row.Completed, row.Depth = before.Completed, cairn.VerifyData // Read again after the repair.
	case v.isPartial:
	case v.hasReadAll:
		row.ReadAt, row.PartsRead = v.at, 0
	case v.hasReadPart:
		if row.PartsRead == 0 {
			row.PassAt = v.at
		}
		if row.PartsRead = (row.PartsRead + 1) % dataParts; row.PartsRead == 0 {
			row.ReadAt = row.PassAt
		}
	}
	if v.hasReadAll || hasElapsed(before.PartAt, partInterval) && !v.isRoutine {
		row.PartAt = time.Now().UnixNano()
	}
}

func (v *verification) recordDamage(row, before *cairn.RepositoryState) {
	known := findings{corruptPacks: slices.Clone(v.corruptPacks)}
	if !v.hasReadAll || v.isPartial {
		for _, id := range row.CorruptPacks {
			known.addCorruptPack(id)
		}
	}
	row.CorruptPacks, row.BadSnapshot = known.corruptPacks, v.badSnapshot
	switch {
	case v.hasNews(row):
		row.NeedsRepair = true
		if row.Doubt == "" {
			row.Doubt = "some backups may be damaged: " + v.example
		}
	case row.Doubt != before.Doubt: // A restore has failed meanwhile.
	case len(row.CorruptPacks) > 0, v.lacksBlobs && !v.isRoutine: // Someone may have moved files since.
		row.NeedsRepair = true
	default:
		recordAssessment(row, v.damaged, v.lines)
	}
}

// repair makes the index true, and records which backups lack data.
func (r *Repository) repair(ctx context.Context, logger *slog.Logger) error {
	corrupt := r.shared.row().CorruptPacks
	var damaged, lines []string
	var obstacle string
	err := r.shared.rewriteData(ctx, func(ctx context.Context) (err error) {
		if corrupt, obstacle, err = r.repairIndex(ctx, corrupt); err == nil && obstacle == "" {
			damaged, lines, err = r.findDamagedBackups(ctx)
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(corrupt) > 0 && len(corrupt) <= maxCorruptPacks {
		// The doubt covers all backups in any case, so a failure only costs names.
		if lines, err = r.describeUsersOfPacks(ctx, corrupt); err != nil {
			logger.Warn("cannot name all backups that use a corrupt file", "repository", r.Name, "error", err)
		}
	}
	return r.shared.update(ctx, func(row *cairn.RepositoryState) {
		if len(row.CorruptPacks) > maxCorruptPacks && len(corrupt) == 0 { // The row did not have them all.
			requestVerification(row, cairn.VerifyData)
		}
		row.CorruptPacks = corrupt
		if recordAssessment(row, damaged, lines); len(corrupt) > 0 {
			row.Doubt = "new backups fail, and any earlier one may be damaged, because " + obstacle
		} else if obstacle != "" {
			row.Doubt = "any backup may be damaged, including new ones, because " + obstacle
		}
	})
}

func recordAssessment(row *cairn.RepositoryState, damaged, lines []string) {
	row.NeedsRepair, row.Damaged, row.Damage, row.Doubt = false, damaged, lines, ""
	switch {
	case len(damaged) > maxDamaged:
		row.Doubt = fmt.Sprintf("more than %d backups are damaged; return the lost files, or use a new repository", maxDamaged)
	case row.BadSnapshot != "":
		row.Doubt = fmt.Sprintf("backup %.8s is lost; move its corrupt file snapshots/%[1]s* out of the repository", row.BadSnapshot)
	}
}
