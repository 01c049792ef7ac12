package backup

// This file finds the backups that have vanished from a repository. Only the cluster can know them: after
// the loss of a file in snapshots/, restic finds the repository intact.

import (
	"context"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// maxLearned limits the size of a command. Later verifications add the other backups.
const maxLearned = 2000

func (b Backup) toKnown() cairn.KnownBackup {
	return cairn.KnownBackup{ID: shortID(b.ID), At: b.At.UnixNano(), Share: b.ShareName(), Project: b.Of.Project}
}

// inventory compares the known backups with the repository.
type inventory struct {
	isPresent map[string]bool     // has the IDs that were known before the listing
	unknown   []cairn.KnownBackup // the cluster's other backups
	expired   []string            // known backups that another machine was allowed to delete
	rewrites  uint64              // of the row before the listing
}

func (r *Repository) takeInventory(ctx context.Context) (*inventory, error) {
	view, err := r.shared.readView(ctx)
	if err != nil {
		return nil, err
	}
	row := r.shared.rowIn(view)
	found := &inventory{isPresent: make(map[string]bool), rewrites: row.Rewrites}
	for _, b := range row.Known {
		found.isPresent[b.ID] = false
	}
	// Only the names of the files count, so that an unreadable backup is not taken for a lost one.
	ids, err := r.listFiles(ctx, "snapshots")
	if err != nil {
		return nil, err
	}
	isUnknown := make(map[string]bool)
	for _, id := range ids {
		id = shortID(id)
		if _, isKnown := found.isPresent[id]; isKnown {
			found.isPresent[id] = true
		} else {
			isUnknown[id] = true
		}
	}
	mayExpire := r.newExpiryRule(view)
	for _, b := range row.Known {
		if !found.isPresent[b.ID] && mayExpire(b) {
			found.expired = append(found.expired, b.ID)
			delete(found.isPresent, b.ID)
		}
	}
	// An outdated copy still has backups that have expired in the original.
	newest := newestKnown(row, mayExpire).ID
	isOutdated := newest != "" && !found.isPresent[newest]
	// A rewriter may be deleting the unknown backups, and so may the original of a restored cluster.
	if len(isUnknown) == 0 || isOutdated || isUp(view, row.Rewriter) || view.IsRestoreUnconfirmed() {
		return found, nil
	}
	snapshots, _, err := r.listSnapshots(ctx, ownerTag, stateTag)
	for _, s := range snapshots {
		if b, isOwn := s.toKnown(view); isOwn && isUnknown[b.ID] {
			found.unknown = append(found.unknown, b)
		}
	}
	return found, err
}

// toKnown returns false for the backups of other clusters, which delete them without notice.
func (s snapshot) toKnown(view *fsm.View) (_ cairn.KnownBackup, isOwn bool) {
	if slices.Contains(s.Tags, clusterTagPrefix+string(view.Cluster().ID)) {
		return cairn.KnownBackup{ID: shortID(s.ID), At: s.Time.UnixNano()}, true
	}
	b := Backup{ID: s.ID, At: s.Time}
	if b.decodeTags(s.Tags) != nil || view.Share(b.Of.ID) == nil {
		return cairn.KnownBackup{}, false
	}
	// The tags come from outside, so their lengths are unchecked.
	return b.toKnown(), cairn.CheckName("share", b.Of.Name) == nil && cairn.CheckName("project", string(b.Of.Project)) == nil
}

// record marks the lost backups. A deletion forgets its backups before it removes their files, so one
// that is still known has not been deleted.
func (found *inventory) record(c *fsm.UpdateRepository) {
	row := &c.State
	c.Forget = append(c.Forget, found.expired...)
	for _, b := range row.Known {
		switch isPresent, wasKnown := found.isPresent[b.ID]; {
		case row.BadSnapshot != "" && strings.HasPrefix(row.BadSnapshot, b.ID): // Its condition asks to remove it.
			c.Forget = append(c.Forget, b.ID)
		case wasKnown && isPresent == b.IsLost:
			b.IsLost = !isPresent
			c.Remember = append(c.Remember, b)
		}
	}
	if row.Rewrites != found.rewrites {
		return
	}
	for _, b := range slices.Backward(found.unknown) {
		isTooOld := len(row.Known) >= cairn.MaxKnownBackups && b.At <= row.Known[0].At
		if !isTooOld && len(c.Remember) < maxLearned {
			c.Remember = append(c.Remember, b)
		}
	}
}

// AcceptLoss implements server.RepositoryVerifier.
func (s *Service) AcceptLoss(ctx context.Context, name string) error {
	r, err := s.Store.openShared(ctx, name, nil)
	if err != nil {
		return err
	}
	return r.shared.submit(ctx, func(c *fsm.UpdateRepository) {
		for _, b := range c.State.Known {
			if b.IsLost {
				c.Forget, c.State.NeedsPrune = append(c.Forget, b.ID), true
			}
		}
	})
}
