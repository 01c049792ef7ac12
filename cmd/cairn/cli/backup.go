package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var backupView = view[*pb.Backup]{
	ref: backupName,
	columns: []Column[*pb.Backup]{
		{Header: "BACKUP", Cell: func(_ formatter, b *pb.Backup) string { return backupName(b) }},
		{Header: "TIME", Cell: func(_ formatter, b *pb.Backup) string { return b.GetCreatedAt() }},
		{Header: "AGE", Cell: func(f formatter, b *pb.Backup) string { return f.formatAge(b.GetCreatedAt()) }},
		{Header: "SIZE", Cell: func(f formatter, b *pb.Backup) string {
			if b.GetEmpty() && !f.exact { // The size of its share would make it look like the others.
				return "empty"
			}
			return f.formatSize(b.GetSize())
		}},
		{Header: "TYPE", Wide: true, Cell: func(_ formatter, b *pb.Backup) string { return b.GetType() }},
		{Header: "PROTOCOL", Wide: true, Cell: func(_ formatter, b *pb.Backup) string { return b.GetProtocol() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, b *pb.Backup) string { return b.GetProject() }},
		{Header: "MADE BY", Wide: true, Cell: func(_ formatter, b *pb.Backup) string { return b.GetHost() }},
		{Header: "VERIFIED", Cell: func(f formatter, b *pb.Backup) string { return formatVerification(f, b, b.GetVerifiedAt()) }},
		{Header: "DATA READ", Wide: true, Cell: func(f formatter, b *pb.Backup) string { return formatVerification(f, b, b.GetReadAt()) }},
		{Header: "DATA", Wide: true, Cell: formatBackupData},
	},
}

// formatBackupData formats how much of its share's size a backup uses. Those of volumes record only
// whether they are empty.
func formatBackupData(f formatter, b *pb.Backup) string {
	switch {
	case b.GetEmpty():
		return "empty"
	case b.GetBytes() == 0:
		return ""
	}
	return f.formatSize(b.GetBytes())
}

// backupName returns the backup's name as commands accept it: SHARE@ID.
func backupName(b *pb.Backup) string { return b.GetShare() + "@" + b.GetId() }

// backupArgs are the arguments that identify a backup.
var backupArgs = []arg{{name: "REPO"}, {name: "BACKUP"}}

const backupArgsHelp = `
BACKUP is SHARE@ID, as in cairn backup list, or SHARE@ and the start of its time, such as docs@2026-12-22. For a volume, SHARE is volume/NAME.`

func (a *App) newBackupCmd() *cobra.Command {
	return a.newParentCommand("backup", "Backups of shares and volumes outside the cluster",
		a.newBackupCreateCmd(), a.newBackupListCmd(), a.newBackupDeleteCmd(), a.newBackupRestoreCmd(), a.newBackupResumeCmd(), a.newBackupFilesCmd(), a.newBackupDownloadCmd(), a.newBackupRestoreFilesCmd(), a.newBackupScheduleCmd())
}

// withCopyTimeout applies maxCopyDuration to a call that reads or writes a whole share, unless ctx
// already has a deadline.
func withCopyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, bounded := ctx.Deadline(); bounded {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, maxCopyDuration)
}

func (a *App) newBackupCreateCmd() *cobra.Command {
	in, wait := &pb.CreateBackupRequest{}, true
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{anyShareArg}, short: "Back up a share or volume now",
		long: `Back up the current data of a share or volume while clients use it. REPO is a name from cairn repository list.
Only new data is stored there. The command returns when the backup is complete. If it is interrupted, the backup
continues; cairn task cancel stops it.`,
		example:  "cairn backup create docs\ncairn backup create docs --to offsite",
		features: withOutput | withProject | withDryRun | noDeadline | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			ctx, cancel := withCopyTimeout(ctx)
			defer cancel()
			in.Share, in.NoWait, in.Mutation = trimKindPrefix(cairn.KindShare, args[0]), !wait, r.newMutationOptions()
			if in.Repository == "" {
				var err error
				if in.Repository, err = r.chooseRepository(ctx, in.GetShare()); err != nil {
					return err
				}
			}
			resp, err := r.CreateBackup(ctx, in)
			if err != nil {
				return err
			}
			backup := resp.GetBackup() // The servers of earlier releases create one even in a dry run.
			if backup == nil && r.printIfDryRun("back up %s to %s", shareNameToRef(in.GetShare()), in.GetRepository()) {
				return nil
			}
			if backup == nil {
				return r.print(newTaskTableView(map[string]string{resp.GetTask().GetShare(): in.GetShare()}).newRowResult(resp.GetTask()))
			}
			r.printWarnings(resp.GetTask().GetWarnings())
			r.notef("%s of data, %s of it new, in %s", cairn.FormatSize(backup.GetBytes()), cairn.FormatSize(backup.GetStored()), backup.GetRepository())
			if err := r.print(backupView.newRowResult(backup)); err != nil || backup.GetOmitted() == "" {
				return err
			}
			return fmt.Errorf("backup %s: is incomplete; repair or move the files in the warning, and back up again", backupName(backup))
		},
	})
	cmd.Flags().StringVar(&in.Repository, "to", "", "restic repository `REPO` to back up to (default: that of its backup schedule, or the only one)")
	cmd.Flags().BoolVar(&wait, "wait", true, "wait for the backup to finish; --wait=false prints the task once it has started")
	return cmd
}

// chooseRepository returns the repository of the share's backup schedule, or else the only one that
// the user may use.
func (r *runner) chooseRepository(ctx context.Context, share string) (string, error) {
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: share})
	if err != nil {
		return "", err
	}
	resp, err := r.GetMemberRepository(ctx, &pb.GetMemberRepositoryRequest{})
	if err != nil && !errors.Is(err, cairn.ErrNotSupported) { // An earlier release lacks the call.
		return "", err
	}
	switch scheduled, usable := found.GetShare().GetBackupSchedule().GetRepository(), resp.GetUsable(); {
	case slices.Contains(usable, scheduled):
		return scheduled, nil
	case len(usable) == 1:
		return usable[0], nil
	case len(usable) > 1:
		return "", usagef("backup create: --to is missing; name one of the repositories %s", namelist.Join(usable))
	}
	return "", usagef("backup create: --to is missing; name a repository, such as --to offsite")
}

func (a *App) newBackupListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", args: []arg{{name: "[REPO]"}, {"[SHARE]", completeAnyShare}}, short: "List the backups in one repository, or in all", features: withOutput | withProject | noDeadline | withVolumes,
		long: `List the backups in a repository, or those of one share or volume, oldest first. Backups remain after their share is deleted.

Without REPO, or with '*', it lists all repositories that you may use. If one cannot be read, it lists the others, names that
one, and exits with 1.`,
		example: "cairn backup list\ncairn backup list offsite docs\ncairn backup list '*' volume/db",
		run: func(ctx context.Context, r *runner, args []string) error {
			share := ""
			if len(args) > 1 {
				share = args[1]
			}
			if len(args) == 0 || args[0] == "*" {
				return r.printAllBackups(ctx, share)
			}
			found, err := r.listBackups(ctx, args[0], share)
			if err != nil {
				return err
			}
			return r.print(backupView.newListResult(found, r.describeNoBackups(ctx, found, "no backups in "+args[0], args[0], share)))
		},
	})
}

// printAllBackups prints the backups of all repositories, and then fails if one was unreadable.
func (r *runner) printAllBackups(ctx context.Context, selector string) error {
	resp, err := r.ListBackups(ctx, &pb.ListBackupsRequest{})
	if err != nil {
		return err
	}
	r.printWarnings(resp.GetWarnings())
	withRepository := backupView
	withRepository.columns = append([]Column[*pb.Backup]{
		{Header: "REPO", Cell: func(_ formatter, b *pb.Backup) string { return b.GetRepository() }},
	}, backupView.columns...)
	found := selectBackups(resp.GetBackups(), selector)
	err = r.print(withRepository.newListResult(found, r.describeNoBackups(ctx, found, "no backups found", "", selector)))
	if unreadable := resp.GetUnreadableRepositories(); err == nil && len(unreadable) > 0 {
		return fmt.Errorf("backup list: is incomplete, because %s could not be read; see the warnings", strings.Join(unreadable, ", "))
	}
	return err
}

// listBackups returns the backups in a repository that match a selector.
func (r *runner) listBackups(ctx context.Context, repository, selector string) ([]*pb.Backup, error) {
	ctx, cancel := withCopyTimeout(ctx)
	defer cancel()
	resp, err := r.ListBackups(ctx, &pb.ListBackupsRequest{Repository: repository})
	r.printWarnings(resp.GetWarnings())
	return selectBackups(resp.GetBackups(), selector), err
}

// selectBackups returns the backups that match a selector such as "docs", "docs@2026-12-22" or
// "docs@4bba301e". An empty selector matches all.
func selectBackups(all []*pb.Backup, selector string) []*pb.Backup {
	if selector == "" {
		return all
	}
	share, timeOrID, _ := strings.Cut(trimKindPrefix(cairn.KindShare, selector), "@")
	var found []*pb.Backup
	for _, b := range all {
		if b.GetShare() == share && (strings.HasPrefix(b.GetCreatedAt(), timeOrID) || b.GetId() == timeOrID) {
			found = append(found, b)
		}
	}
	return found
}

// printWarnings prints a response's warnings on stderr.
func (r *runner) printWarnings(warnings []string) {
	for _, warning := range warnings {
		r.notef("warning: %s", warning)
	}
}

func (a *App) newBackupDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: backupArgs, short: "Delete a backup", features: withOutput | withProject | withDryRun | noDeadline | withConfirm,
		long:    "Delete a backup, and data that no other backup needs. The share itself does not change. On a terminal the command asks first.\n" + backupArgsHelp,
		example: "cairn backup delete offsite docs@4bba301e",
		run: func(ctx context.Context, r *runner, args []string) error {
			matches, err := r.findBackups(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			found := matches[len(matches)-1]
			if len(matches) > 1 {
				return usagef("backup %s: matches %d backups; name one of them, such as %s", args[1], len(matches), backupName(found))
			}
			what := "backup " + backupName(found)
			if err := r.confirm(ctx, false, "%s of %s will be deleted", what, found.GetCreatedAt()); err != nil {
				return err
			}
			// The dry run sends nothing, because the servers of earlier releases would delete the backup.
			if r.printIfDryRun("delete %s", what) {
				return nil
			}
			ctx, cancel := withCopyTimeout(ctx)
			defer cancel()
			resp, err := r.DeleteBackup(ctx, &pb.DeleteBackupRequest{Repository: args[0], Id: found.GetId()})
			if err != nil {
				return err
			}
			return r.print(newMessageResult(backupName(found), what+" deleted", resp))
		},
	})
}

// maxCopyDuration is the timeout for calls that read or write all of a share's data.
const maxCopyDuration = 7 * 24 * time.Hour
