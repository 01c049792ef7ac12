package backup

// This file rejects a backup that would succeed, but might not be there for a restore.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// checkNoCorruptPacks rejects a backup while the index names a corrupt pack. Restic does not store
// again what its index has, even with --force, and any share may have data of that pack.
func (r *Repository) checkNoCorruptPacks() error {
	packs := r.shared.row().CorruptPacks
	if len(packs) == 0 {
		return nil
	}
	return fmt.Errorf("repository %s: a new backup could reuse its damaged file %s; an operator must follow the repository's health condition first: %w",
		r.Name, packPath(packs[0]), cairn.ErrPrecondition)
}

func packPath(id string) string { return fmt.Sprintf("data/%.2s/%[1]s", id) }

// checkNotOutdated rejects a repository that lacks the cluster's newest backup. A copy has the ID
// and the password of its original, so only the contents show that it is below an unmounted NAS.
func (r *Repository) checkNotOutdated(ctx context.Context) error {
	if r.shared == nil {
		return nil
	}
	view := r.shared.member.View()
	newest := newestKnown(r.shared.rowIn(view), r.newExpiryRule(view))
	if newest.ID == "" {
		return nil
	}
	ids, err := r.listFiles(ctx, "snapshots")
	if err != nil || slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id, newest.ID) }) {
		return err
	}
	// A node's file can name a new repository at the old location. The owner then starts a new row.
	if id, err := r.Check(ctx); err != nil || r.Secrets.ID == "" && id != r.shared.id {
		return err
	}
	isMissing := false
	err = r.shared.update(ctx, func(row *cairn.RepositoryState) {
		// A deletion forgets its backups before it removes their files.
		isMissing = slices.ContainsFunc(row.Known, func(b cairn.KnownBackup) bool { return b.ID == newest.ID })
		if isMissing && !newest.IsLost && row.Requested == row.Completed {
			requestVerification(row, cairn.VerifyRoutine)
		}
	})
	if err != nil || !isMissing {
		return err
	}
	return fmt.Errorf("repository %s: lacks its newest backup %s on node %s, so %s may be an outdated copy; mount the right storage there, or verify the repository and then accept the loss: %w",
		r.Name, newest.ID, r.Node, r.Location, cairn.ErrPrecondition)
}

// newestKnown ignores a backup of a clock that was ahead, which would stay the newest. It also
// ignores the cluster's states, because the leader replaces a lost one by itself.
func newestKnown(row *cairn.RepositoryState, mayExpire func(cairn.KnownBackup) bool) cairn.KnownBackup {
	for _, b := range slices.Backward(row.Known) {
		if b.Share != "" && b.At <= time.Now().UnixNano() && !mayExpire(b) {
			return b
		}
	}
	return cairn.KnownBackup{}
}
