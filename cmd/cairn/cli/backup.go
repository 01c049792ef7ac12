package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var backupView = view[*pb.Backup]{
	ref: backupName,
	columns: []Column[*pb.Backup]{
		{Header: "BACKUP", Cell: func(_ format, b *pb.Backup) string { return backupName(b) }},
		{Header: "TIME", Cell: func(_ format, b *pb.Backup) string { return b.GetCreatedAt() }},
		{Header: "AGE", Cell: func(f format, b *pb.Backup) string { return f.age(b.GetCreatedAt()) }},
		{Header: "SIZE", Cell: func(f format, b *pb.Backup) string { return f.size(b.GetSize()) }},
		{Header: "TYPE", Wide: true, Cell: func(_ format, b *pb.Backup) string { return b.GetType() }},
		{Header: "PROTOCOL", Wide: true, Cell: func(_ format, b *pb.Backup) string { return b.GetProtocol() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, b *pb.Backup) string { return b.GetProject() }},
		{Header: "MADE BY", Wide: true, Cell: func(_ format, b *pb.Backup) string { return b.GetHost() }},
	},
}

// backupName is what other commands take.
func backupName(b *pb.Backup) string { return b.GetShare() + "@" + b.GetId() }

// backupArgs name a backup.
var backupArgs = []arg{{name: "REPO"}, {name: "BACKUP"}}

const backupArgsHelp = `
BACKUP is SHARE@ID, as in cairn backup list, or SHARE@ and the start of its time, such as docs@2026-12-22. For a volume, SHARE is volume/NAME.`

func (a *App) backup() *cobra.Command {
	return a.group("backup", "Backups of shares and volumes outside the cluster",
		a.backupCreate(), a.backupList(), a.backupDelete(), a.backupRestore(), a.backupSchedule())
}

// lengthy bounds a call that reads or writes a whole share, where no other time is given.
func lengthy(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, bounded := ctx.Deadline(); bounded {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, longestCopy)
}

func (a *App) backupCreate() *cobra.Command {
	in, wait := &pb.CreateBackupRequest{}, true
	cmd := a.command(spec{
		use: "create", args: []arg{anyShareArg}, short: "Back up a share now",
		long: `Back up a share or volume as it is now, while clients use it. REPO is a restic repository from a section [backup.REPO]
in the configuration of the share's node. Only new data is stored there. The command returns when the backup is complete.
If it is interrupted, the backup continues; cairn task cancel stops it.`,
		example: "cairn backup create docs --to offsite",
		takes:   prints | inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			if in.Repository == "" {
				return usagef("backup create: --to is missing; name a repository, such as --to offsite")
			}
			ctx, cancel := lengthy(ctx)
			defer cancel()
			in.Share, in.NoWait = bare(cairn.KindShare, args[0]), !wait
			answer, err := r.CreateBackup(ctx, in)
			if err != nil {
				return err
			}
			made := answer.GetBackup()
			if made == nil {
				return r.print(taskView(map[string]string{answer.GetTask().GetShare(): in.GetShare()}).row(answer.GetTask()))
			}
			r.notef("%s of data, %s of it new, in %s", cairn.FormatSize(made.GetBytes()), cairn.FormatSize(made.GetStored()), made.GetRepository())
			return r.print(backupView.row(made))
		},
	})
	cmd.Flags().StringVar(&in.Repository, "to", "", "the repository, `REPO`")
	cmd.Flags().BoolVar(&wait, "wait", true, "wait until it is done; --wait=false prints the task when it has started")
	return cmd
}

func (a *App) backupList() *cobra.Command {
	return a.command(spec{
		use: "list", args: []arg{{name: "REPO"}, {"[SHARE]", completeAnyShare}}, short: "List the backups in a repository", takes: prints | inProject | endless,
		long: "List the backups in a repository, or those of one share, oldest first. Backups of deleted shares stay.",
		run: func(ctx context.Context, r *request, args []string) error {
			share := ""
			if len(args) > 1 {
				share = args[1]
			}
			found, err := r.backups(ctx, args[0], share)
			if err != nil {
				return err
			}
			return r.print(backupView.list(found, r.ofProject("no backups in "+args[0])))
		},
	})
}

// backups are those that a text such as "docs", "docs@2026-12-22" or "docs@4bba301e" names; "" is all.
func (r *request) backups(ctx context.Context, repository, named string) ([]*pb.Backup, error) {
	ctx, cancel := lengthy(ctx)
	defer cancel()
	answer, err := r.ListBackups(ctx, &pb.ListBackupsRequest{Repository: repository})
	r.warn(answer.GetWarnings())
	if err != nil || named == "" {
		return answer.GetBackups(), err
	}
	share, which, _ := strings.Cut(bare(cairn.KindShare, named), "@")
	var found []*pb.Backup
	for _, b := range answer.GetBackups() {
		if b.GetShare() == share && (strings.HasPrefix(b.GetCreatedAt(), which) || b.GetId() == which) {
			found = append(found, b)
		}
	}
	return found, nil
}

// warn prints the warnings of a response.
func (r *request) warn(warnings []string) {
	for _, warning := range warnings {
		r.notef("warning: %s", warning)
	}
}

// backupNamed is the newest that the text names, and how many there are.
func (r *request) backupNamed(ctx context.Context, repository, text string) (*pb.Backup, int, error) {
	found, err := r.backups(ctx, repository, text)
	if err == nil && len(found) == 0 {
		err = &sentenceError{"backup " + text + ": no such backup in " + repository + "; see: " + r.advise("cairn backup list %s", repository), cairn.ErrNotFound}
	}
	if err != nil {
		return nil, 0, err
	}
	return found[len(found)-1], len(found), nil
}

func (a *App) backupDelete() *cobra.Command {
	return a.command(spec{
		use: "delete", args: backupArgs, short: "Delete a backup", takes: prints | inProject | endless | destroys,
		long:    "Delete a backup, and data that no other backup needs. The share itself does not change. On a terminal the command asks first.\n" + backupArgsHelp,
		example: "cairn backup delete offsite docs@4bba301e",
		run: func(ctx context.Context, r *request, args []string) error {
			found, several, err := r.backupNamed(ctx, args[0], args[1])
			switch {
			case err != nil:
				return err
			case several > 1:
				return usagef("backup %s: matches %d backups; name one of them, such as %s", args[1], several, backupName(found))
			}
			what := "backup " + backupName(found)
			if err := r.confirm(ctx, false, "%s of %s will be deleted", what, found.GetCreatedAt()); err != nil {
				return err
			}
			ctx, cancel := lengthy(ctx)
			defer cancel()
			answer, err := r.DeleteBackup(ctx, &pb.DeleteBackupRequest{Repository: args[0], Id: found.GetId()})
			if err != nil {
				return err
			}
			return r.print(sentence(backupName(found), what+" deleted", answer))
		},
	})
}

// longestCopy bounds what reads or writes everything that a share has.
const longestCopy = 7 * 24 * time.Hour
