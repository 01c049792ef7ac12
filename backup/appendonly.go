package backup

// This file has the rules for a repository from which only another machine deletes.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func (r *Repository) isAppendOnly() bool { return r.AppendOnly > 0 }

// newExpiryRule returns a function that reports whether the other machine may delete a known
// backup. That holds for a damaged one, and for an old one unless it is the last of the state or of
// an existing share. A loss that is already reported does not end with age.
func (r *Repository) newExpiryRule(view *fsm.View) func(cairn.KnownBackup) bool {
	if !r.isAppendOnly() {
		return func(cairn.KnownBackup) bool { return false }
	}
	type source struct {
		project cairn.ProjectID
		share   string
	}
	row, now := r.shared.rowIn(view), time.Now()
	newest := map[source]string{{}: ""} // The state has neither a project nor a share.
	for s := range view.Shares("") {
		if !s.Deleted() {
			newest[source{s.Project, Backup{Of: *s}.ShareName()}] = ""
		}
	}
	for _, b := range row.Known {
		if _, exists := newest[source{b.Project, b.Share}]; exists && b.At <= now.UnixNano() {
			newest[source{b.Project, b.Share}] = b.ID
		}
	}
	return func(b cairn.KnownBackup) bool {
		isOld := now.Sub(time.Unix(0, b.At)) > r.AppendOnly
		return !b.IsLost && (slices.Contains(row.Damaged, b.ID) || isOld && newest[source{b.Project, b.Share}] != b.ID)
	}
}

// watchForeignPrune must precede a read that takes no lock. If the read fails, blame returns
// cairn.ErrBusy if another machine has removed files meanwhile. A prune removes index files before
// the packs that they name, so the packs need no listing.
func (r *Repository) watchForeignPrune(ctx context.Context) (blame func() error, _ error) {
	if !r.isAppendOnly() {
		return func() error { return nil }, nil
	}
	list := func() ([]string, error) {
		index, err := r.listFiles(ctx, "index")
		if err != nil {
			return nil, err
		}
		snapshots, err := r.listFiles(ctx, "snapshots")
		return slices.Sorted(slices.Values(append(index, snapshots...))), err
	}
	before, err := list()
	return func() error {
		after, err := list()
		if err == nil && slices.ContainsFunc(before, func(id string) bool {
			_, isPresent := slices.BinarySearch(after, id)
			return !isPresent
		}) {
			return fmt.Errorf("repository %s: another machine has removed files while it was read; try again: %w", r.Name, cairn.ErrBusy)
		}
		return err
	}, err
}

// checkIndexWithoutRepair returns what the operator must do if the index names lost data.
func (r *Repository) checkIndexWithoutRepair(ctx context.Context) (obstacle string, _ error) {
	f, err := r.findDamage(ctx)
	if err != nil || !f.isIndexWrong {
		return "", err
	}
	return "its index names lost files; return them, or run restic rebuild-index on the machine that expires its backups; then verify the repository", nil
}
