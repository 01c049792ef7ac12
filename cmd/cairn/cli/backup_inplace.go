package cli

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// restoreInPlace returns a volume to a backup. The volume is the one that has the name target, or
// else the name in the backup.
func restoreInPlace(ctx context.Context, r *runner, repository, selector, target string, allowsUnencrypted bool) error {
	backup, err := r.findBackupToRead(ctx, repository, selector)
	if err != nil {
		return err
	}
	name := trimKindPrefix(cairn.KindVolume, cmp.Or(target, backup.GetShare()))
	ref := volumes.withKindPrefix(name)
	in := &pb.RestoreBackupRequest{Repository: repository, Id: backup.GetId(), Project: backup.GetProject(), InPlace: ref, NoWait: true, AllowUnencrypted: allowsUnencrypted}
	var shown []string
	if !r.flags.change.yes && !r.flags.change.dryRun { // Ask for no confirmation of a request that is rejected.
		in.Mutation = &pb.Mutation{DryRun: true}
		planned, err := r.RestoreBackup(ctx, in)
		if err != nil {
			return explainInPlaceError(err)
		}
		shown = r.printNewNotes(ref, planned.GetNotes(), nil)
	}
	if err := r.confirm(ctx, true, "%s will be overwritten with backup %s of %s, after a safety snapshot", ref, backup.GetId(), backup.GetCreatedAt()); err != nil {
		return err
	}
	in.Mutation = r.newMutationOptions()
	resp, err := r.RestoreBackup(ctx, in)
	if err != nil {
		return explainInPlaceError(err)
	}
	r.printNewNotes(ref, resp.GetNotes(), shown)
	if r.printIfDryRun("restore backup %s into %s, with the safety snapshot %s", backupName(backup), ref, resp.GetSafetySnapshot()) {
		return r.print(shareView.newRowResult(resp.GetShare()))
	}
	// Print this before the wait, which can take hours and be interrupted.
	if snapshot := resp.GetSafetySnapshot(); snapshot != "" {
		r.notef("%s: snapshot %s keeps its earlier data until you delete it; to undo the restore, also a failed or cancelled one, run: %s",
			ref, snapshot, r.suggestCommand("cairn volume revert %s %s", shellQuote(resp.GetShare().GetName()), shellQuote(snapshot)))
	}
	return r.printRestored(ctx, ref, resp)
}

func explainInPlaceError(err error) error {
	// Servers of an earlier release ignore the field InPlace.
	if errors.Is(err, cairn.ErrInvalid) && strings.Contains(err.Error(), "want either the name of a new share") {
		return &messageError{"backup restore: a node runs an earlier release, which cannot restore in place; finish the upgrade, or restore with --as", cairn.ErrUpgrade}
	}
	return err
}
