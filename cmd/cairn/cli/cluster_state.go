package cli

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const revokedCredentialsWarning = "users, passwords, tokens, certificates and access rules that were revoked after the state was saved are valid again; revoke them again"

func (a *App) newClusterBackupScheduleCmd() *cobra.Command {
	in := &pb.PlanStateBackupsRequest{}
	var nodeConfig string
	cmd := a.newCommand(commandSpec{
		use: "backup-schedule", args: []arg{{name: "WHEN"}}, short: "Save the cluster's state in a repository, now and on a schedule",
		features: withOutput | withDryRun | withWait,
		long: `Save the cluster's state in a repository, now and on a schedule. cairn cluster rebuild needs it after the loss of all
machines. WHEN is an interval such as 1h, a crontab expression, or never.

The state contains the cluster's keys, so it is encrypted with a passphrase of its own, which the command prints each
time. Keep it outside the cluster. Anyone who has it and can read the repository can impersonate every user and node.
After --new-passphrase, keep the old one too: the states that are already saved still need it.

` + nodeRootHelp,
		example: "cairn cluster backup-schedule 1h --to offsite",
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.When = r.newMutationOptions(), args[0]
			if in.GetWhen() != cairn.Never && in.GetRepository() == "" {
				return usagef("cluster backup-schedule: --to is missing; name a repository from: cairn repository list")
			}
			var resp *pb.PlanStateBackupsResponse
			err := r.callAsNodeRootIfNeeded(ctx, nodeConfig, func(r *runner) (err error) {
				resp, err = r.PlanStateBackups(ctx, in)
				return err
			})
			if err != nil {
				return err
			}
			if in.GetNewPassphrase() && !resp.GetPassphraseChanged() {
				return preconditionf("the passphrase is unchanged, because the server has an earlier release; upgrade first")
			}
			text := "the backups of the cluster's state are " + r.verbOrDryRunText("switched off")
			if in.GetWhen() != cairn.Never {
				text = "the backups of the cluster's state are " + r.verbOrDryRunText("scheduled")
			}
			r.printIfDryRun("change the schedule of the cluster's state")
			if resp.GetPassphrase() != "" {
				r.notef("keep the passphrase of the state outside the cluster, because it cannot be rebuilt without it: %s", resp.GetPassphrase())
				if err := r.waitForStateBackup(ctx); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(string(cairn.KindCluster), text, resp))
		},
	})
	cmd.Flags().StringVar(&in.Repository, "to", "", "the `REPOSITORY`")
	cmd.Flags().StringVar(&in.Keep, "keep", "", "the backups to retain, as `RULES` (default: those of 24x1h,14x1d,8x1w that fit WHEN)")
	addNodeConfigFlag(cmd, &nodeConfig)
	cmd.Flags().BoolVar(&in.NewPassphrase, "new-passphrase", false, "generate another passphrase for the states that are saved from now on")
	mustRegisterCompletion(cmd, "to", a.completeFlag(completeSettings(cairn.KindRepository)))
	return cmd
}

func (r *runner) waitForStateBackup(ctx context.Context) error {
	for start := time.Now(); r.shouldWait(); {
		health, err := r.GetHealth(ctx, &pb.GetHealthRequest{Project: "*"})
		if health.GetStateBackups().GetSavedAt() != "" {
			break
		}
		if err != nil || r.flags.timeout > 0 && time.Since(start) > r.flags.timeout {
			return &messageError{"the schedule is set, but its first backup is not confirmed yet; the cluster keeps trying; see: cairn status", cairn.ErrTimeout}
		}
		for _, c := range health.GetConditions() {
			if reason := cairn.Reason(c.GetReason()); reason == cairn.LoopStateBackup.Reason() || reason == cairn.ReasonUnconfirmed {
				return preconditionf("the schedule is set, but the state is not saved: %s: %s", c.GetResource(), c.GetMessage())
			}
		}
		select {
		case <-time.After(settingPollInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

// writeStateBackups adds a line to the output of cairn status. b is nil for a project.
func writeStateBackups(out *bytes.Buffer, f formatter, b *pb.StateBackups) {
	switch {
	case b == nil:
	case b.GetRepository() == "" && b.GetLacksKeys():
		fmt.Fprintln(out, "\nnote: the cluster's state is not saved in a repository; if the nodes' data directories are lost, no encrypted pool can be read: cairn cluster backup-schedule --help")
	case b.GetRepository() == "":
		fmt.Fprintln(out, "\nnote: the cluster's state is not saved in a repository; to survive the loss of all machines: cairn cluster backup-schedule --help")
	case b.GetSavedAt() == "":
		fmt.Fprintf(out, "\nthe cluster's state has yet to be saved in repository %s\n", b.GetRepository())
	default:
		fmt.Fprintf(out, "\nthe cluster's state was last saved in repository %s at %s\n", b.GetRepository(), f.formatTime(b.GetSavedAt()))
	}
}

func (a *App) newClusterConfirmRestoreCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "confirm-restore", short: "Let a restored cluster create and delete backups again", features: withOutput | withDryRun | withConfirm,
		long: `Confirm that a restored or rebuilt cluster owns its repositories. Until then it only reads them. Afterwards its schedules
create backups and delete old ones. Never confirm a rehearsal: it would delete backups of the cluster that still runs.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if err := r.confirm(ctx, true, "this cluster will create and delete backups, so the one that it was restored from must never run again"); err != nil {
				return err
			}
			resp, err := r.ConfirmRestore(ctx, &pb.ConfirmRestoreRequest{Mutation: r.newMutationOptions()})
			if err != nil {
				return err
			}
			r.printIfDryRun("confirm the restore")
			r.notef("%s", revokedCredentialsWarning)
			return r.print(newMessageResult(string(cairn.KindCluster), "restore "+r.verbOrDryRunText("confirmed"), resp))
		},
	})
}

func (a *App) newBackupResumeCmd() *cobra.Command {
	cmd := a.newCommand(commandSpec{
		use: "resume", args: backupArgs, short: "Restore a share that a rebuilt cluster could not restore",
		long: `After cairn cluster rebuild, restore a share or volume that has the condition not_restored, from the same backup of it or
another one. It keeps its rules and its address. If BACKUP matches several, the newest is used.
` + backupArgsHelp,
		example:  "cairn backup resume offsite docs@2026-12-21",
		features: withOutput | withProject | withWait | withDryRun | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			from, err := r.findBackupToRead(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			resp, err := r.ResumeRestore(ctx, &pb.ResumeRestoreRequest{Mutation: r.newMutationOptions(), Repository: args[0], Id: from.GetId()})
			if err != nil {
				return err
			}
			if !r.printIfDryRun("restore backup %s", backupName(from)) && r.shouldWait() {
				task, err := r.waitForTask(ctx, from.GetShare(), resp.GetTask())
				if err != nil {
					return err
				}
				r.printWarnings(task.GetWarnings())
			}
			restored, err := r.GetShare(ctx, &pb.GetShareRequest{Share: from.GetShareId()})
			if err != nil {
				return err
			}
			return r.print(shareView.newRowResult(restored.GetShare()))
		},
	})
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	return cmd
}
