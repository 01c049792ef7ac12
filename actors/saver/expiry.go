package saver

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// Expirer is an optional interface of a Copier whose repositories expire backups in batches.
type Expirer interface {
	// RequestExpiry returns false if the caller has to remove its expired backups itself.
	RequestExpiry(ctx context.Context, repository string) (hasOwner bool, err error)
}

// Remove implements Store. It leaves the work to the repository's owner, if there is one.
func (p *taskStore) Remove(ctx context.Context, repository string, expired []Backup) error {
	if expirer, ok := p.Copier.(Expirer); ok {
		if hasOwner, err := expirer.RequestExpiry(ctx, repository); hasOwner || err != nil {
			return err
		}
	}
	return p.Copier.Remove(ctx, repository, expired)
}

// Expired returns those of a share's scheduled backups in a repository that its plan no longer retains.
// The backups with the damaged IDs expire as usual, but displace no intact one.
func Expired(v *fsm.View, id cairn.ShareID, repository string, backups []Backup, damaged []string) []Backup {
	share := v.Share(id)
	if share == nil || share.Deleted() || share.Status != cairn.StatusAvailable {
		return nil
	}
	plan := v.BackupPlanOf(share)
	keep, err := schedule.ParseKeep(plan.Keep)
	if plan.Repository != repository || err != nil { // The share's actor reports the error.
		return nil
	}
	return expiredBy(keep, countedBackups(backups, share.Project, time.Now()), damaged)
}

// expiredBy lets only backups that are at least as good displace a backup. An incomplete one is
// better than a damaged one, and worse than a complete one.
func expiredBy(keep schedule.Keep, backups []Backup, damaged []string) (expired []Backup) {
	backups = slices.Clone(backups)
	for _, isWorst := range []func(Backup) bool{
		func(b Backup) bool { return slices.Contains(damaged, b.ID) },
		func(b Backup) bool { return b.Omitted != "" },
		func(Backup) bool { return true },
	} {
		for _, b := range schedule.Expired(keep, backups, func(b Backup) int64 { return b.At }) {
			if isWorst(b) {
				expired = append(expired, b)
			}
		}
		backups = slices.DeleteFunc(backups, isWorst)
	}
	return expired
}

// countedBackups omits the backups that a plan must neither count on nor expire: those of the project
// before a transfer, and those of a clock that was ahead.
func countedBackups(backups []Backup, project cairn.ProjectID, now time.Time) []Backup {
	return slices.DeleteFunc(slices.Clone(backups), func(b Backup) bool {
		return b.Project != "" && b.Project != project || schedule.IsFuture(b.At, now)
	})
}
