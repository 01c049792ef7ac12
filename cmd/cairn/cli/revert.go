package cli

import (
	"context"
	"strings"

	"github.com/cairn-storage/cairn"
)

const (
	revertSnapshotsUsage = "delete the newer snapshots if a pool cannot retain them"
	revertSnapshotsHelp  = `

Newer snapshots are retained, unless a replica is on ZFS. The command then lists the snapshots that it has to delete, and
asks again; with --yes, pass --snapshots too.`
)

// sendRevert calls send. If the server replies that the revert would delete snapshots, it asks for
// confirmation and calls send again with their IDs, so a snapshot that is created meanwhile makes
// the revert fail. canDelete is the value of --snapshots. The result describes the deletions for a
// dry run.
func (r *runner) sendRevert(ctx context.Context, canDelete bool, send func(confirmed []string) error) (dryRunSuffix string, err error) {
	err = send(nil)
	cause, args := cairn.CauseOf(err)
	if cause != cairn.CauseRevertDeletes || !canDelete && !r.willPrompt() {
		return "", err
	}
	names := strings.Fields(sanitizeLine(args["names"]))
	if r.willPrompt() {
		if err := r.App.confirm(ctx, true, "a ZFS pool cannot retain newer snapshots, so the revert deletes those listed above", names...); err != nil {
			return "", err
		}
	}
	return " and delete " + strings.Join(names, ", "), send(strings.Fields(args["ids"]))
}
