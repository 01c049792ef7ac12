package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newBackupRestoreCmd() *cobra.Command {
	in := &pb.RestoreBackupRequest{}
	var bytes sizeFlag
	var network string
	var isInPlace bool
	cmd := a.newCommand(commandSpec{
		use: "restore", args: backupArgs, short: "Restore a backup as a new share or volume, or a volume in place",
		long: `Create a share or volume from a backup. It gets only the data: no schedules, snapshots or attachments. If BACKUP
matches several, the newest is used, unless they are of different shares that have had the same name.

The server runs the restore, which continues if this command is interrupted. Meanwhile the share has the status
restoring. If the restore fails, the share is deleted. A full share needs extra space while it is restored: unless
--size is given, the server adds that space and removes it afterwards. No client has access to the new share: see cairn
access allow.

Only --in-place overwrites anything. It returns a detached volume to the backup, and keeps its ID, size, schedules and
everything else. It asks for confirmation; without a terminal, pass --yes. It first takes a safety snapshot, and prints
the command that undoes the restore. It reads the whole backup, which takes hours for terabytes, and the snapshot needs
space for the data that is replaced. File shares cannot be restored in place.
` + backupArgsHelp,
		example:  "cairn backup restore offsite docs@2026-12-22 --as docs2\ncairn backup restore offsite volume/db --in-place",
		features: withOutput | withProject | withWait | withDryRun | noDeadline | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			if isInPlace && (bytes != 0 || in.GetType() != "" || in.GetProtocol() != "" || network != "") {
				return usagef("backup restore: --in-place changes only the data; leave out --size, --type, --proto and --network")
			}
			if isInPlace {
				return restoreInPlace(ctx, r, args[0], args[1], in.GetName(), in.GetAllowUnencrypted())
			}
			in.Size, in.Repository, in.NoWait = int64(bytes), args[0], true
			if network != "" {
				in.Attributes = &pb.CreateShareRequest{Network: network}
				if err := r.resolveNetworkFlag(ctx, &in.Attributes.Network); err != nil {
					return err
				}
			}
			return restoreBackup(ctx, r, in, args[1])
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "`NAME` of the new share or volume, or of the volume for --in-place (default: its name in the backup)")
	cmd.Flags().BoolVar(&in.AllowUnencrypted, "allow-unencrypted", false, "restore a backup of encrypted data into a share or volume that is not encrypted")
	cmd.Flags().BoolVar(&isInPlace, "in-place", false, "overwrite the existing volume, after a safety snapshot")
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default: as in the backup)")
	cmd.Flags().StringVar(&in.Type, "type", "", "share type (default: as in the backup)")
	cmd.Flags().StringVar(&in.Protocol, "proto", "", "access protocol (default: as in the backup)")
	a.addNetworkFlag(cmd, &network, "serve it in this share network (default: none, because a backup does not record it)")
	mustRegisterCompletion(cmd, "type", a.completeFlag(completeTypes))
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	return cmd
}

func restoreBackup(ctx context.Context, r *runner, in *pb.RestoreBackupRequest, text string) (err error) {
	if in.Backup, err = r.findBackupToRead(ctx, in.GetRepository(), text); err != nil {
		return err
	}
	n := fileShares
	name, volume := strings.CutPrefix(in.GetBackup().GetShare(), string(cairn.KindVolume)+"/")
	if volume {
		n = volumes
	}
	if in.GetName() != "" {
		name = trimKindPrefix(n.kind, in.GetName())
	}
	if err := cairn.CheckName(string(n.kind), name); err != nil {
		return err
	}
	in.Name, in.Id, in.Project = name, in.GetBackup().GetId(), in.GetBackup().GetProject()
	in.Mutation = r.newMutationOptions()
	resp, err := r.RestoreBackup(ctx, in)
	switch {
	case errors.Is(err, cairn.ErrExists) && volume:
		return &messageError{fmt.Sprintf("%s: exists and is not overwritten; choose another name with --as, or add --in-place", n.withKindPrefix(name)), cairn.ErrExists}
	case errors.Is(err, cairn.ErrExists):
		return &messageError{fmt.Sprintf("%s: exists and is not overwritten; choose another name with --as", n.withKindPrefix(name)), cairn.ErrExists}
	case errors.Is(err, cairn.ErrInvalid) && strings.Contains(err.Error(), "name or ID is missing"):
		// Servers of an earlier release ignore the Name field and then report it as missing.
		return &messageError{"backup restore: a node runs an earlier release; finish the upgrade, or use the client of that release", cairn.ErrUpgrade}
	case err != nil:
		return err
	}
	r.printNotes(n.withKindPrefix(name), resp.GetNotes())
	if r.printIfDryRun("restore backup %s as %s", backupName(in.GetBackup()), n.withKindPrefix(name)) {
		return r.print(shareView.newRowResult(resp.GetShare()))
	}
	if err := r.printRestored(ctx, n.withKindPrefix(name), resp); err != nil {
		return err
	}
	r.noteSingleCopies(ctx, resp.GetShare())
	return nil
}

// printRestored waits for a restore, unless --wait=false is given, and prints its share.
func (r *runner) printRestored(ctx context.Context, ref string, resp *pb.RestoreBackupResponse) error {
	if !r.shouldWait() {
		return r.print(shareView.newRowResult(resp.GetShare()))
	}
	task, err := r.waitForTask(ctx, ref, resp.GetTask())
	if err != nil {
		return err
	}
	r.printWarnings(task.GetWarnings())
	restored, err := r.GetShare(ctx, &pb.GetShareRequest{Share: task.GetShare()})
	if err != nil {
		return err
	}
	return r.print(shareView.newRowResult(restored.GetShare()))
}
