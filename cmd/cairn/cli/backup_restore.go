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
	cmd := a.newCommand(commandSpec{
		use: "restore", args: backupArgs, short: "Create a share from a backup",
		long: `Create a share or volume from a backup. Nothing is overwritten. If BACKUP matches several, the newest is used,
unless they are of different shares that have had the same name.

The server runs the restore, which continues if this command is interrupted. Meanwhile the share has the status
restoring. If the restore fails, the share is deleted. A full share needs extra space while it is restored: unless
--size is given, the server adds that space and removes it afterwards. No client has access to the new share: see cairn
access allow.
` + backupArgsHelp,
		example:  "cairn backup restore offsite docs@2026-12-22 --as docs2",
		features: withOutput | withProject | withWait | withDryRun | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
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
	cmd.Flags().StringVar(&in.Name, "as", "", "`NAME` of the new share or volume (default: its name in the backup)")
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
	case errors.Is(err, cairn.ErrExists):
		return &messageError{fmt.Sprintf("%s: exists and is not overwritten; choose another name with --as", n.withKindPrefix(name)), cairn.ErrExists}
	case errors.Is(err, cairn.ErrInvalid) && strings.Contains(err.Error(), "name or ID is missing"):
		// Servers of an earlier release ignore the Name field and then report it as missing.
		return &messageError{"backup restore: a node runs an earlier release; finish the upgrade, or use the client of that release", cairn.ErrUpgrade}
	case err != nil:
		return err
	}
	r.printNotes(n.withKindPrefix(name), resp.GetNotes())
	if r.printIfDryRun("restore backup %s as %s", backupName(in.GetBackup()), n.withKindPrefix(name)) || !r.shouldWait() {
		return r.print(shareView.newRowResult(resp.GetShare()))
	}
	task, err := r.waitForTask(ctx, n.withKindPrefix(name), resp.GetTask())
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
