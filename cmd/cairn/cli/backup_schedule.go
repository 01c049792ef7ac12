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

var backupPlanView = view[*pb.BackupPlan]{
	ref: func(p *pb.BackupPlan) string { return shareNameToRef(p.GetShare()) },
	columns: []Column[*pb.BackupPlan]{
		{Header: "FOR", Cell: func(_ formatter, p *pb.BackupPlan) string { return shareNameToRef(p.GetShare()) }},
		{Header: "WHEN", Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetWhen() }},
		{Header: "KEEP", Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetKeep() }},
		{Header: "TO", Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetRepository() }},
		{Header: "FROM", Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetInheritedFrom() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetProject() }},
	},
}

// inheritSchedule is the argument that removes a share's own backup schedule.
const inheritSchedule = "inherit"

func (a *App) newBackupScheduleCmd() *cobra.Command {
	var keep, to string
	cmd := a.newCommand(commandSpec{
		use: "schedule", args: []arg{{"[SHARE]", completeAnyShare}, {"[WHEN]", completeFixed("6h", "1d", "1w", cairn.Never, inheritSchedule)}},
		short: "Back up a share regularly, or list the schedules",
		long: `Back up a share or volume regularly. WHEN and --keep work as in cairn schedule set. "never" stops the backups and keeps
the existing ones. A schedule deletes only backups that it created. Without WHEN, the command lists the schedules.

A share without its own schedule follows that of its project, or else that of its type: see --backup-schedule in
cairn project set and cairn type set. "never" overrides these too, and "inherit" returns to them.`,
		example:  "cairn backup schedule docs 1d --keep 14x1d,8x1w --to offsite\ncairn backup schedule docs never",
		features: withOutput | withProject | withDryRun | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			if len(args) < 2 {
				return r.printBackupSchedules(ctx, args)
			}
			in := &pb.PlanBackupsRequest{Mutation: r.newMutationOptions(), Share: trimKindPrefix(cairn.KindShare, args[0]), When: args[1], Keep: keep, Repository: to}
			switch isKeyword := args[1] == cairn.Never || args[1] == inheritSchedule; {
			case isKeyword && keep+to != "":
				return usagef("backup schedule: --keep and --to cannot be used with %s", args[1])
			case args[1] == inheritSchedule:
				in.When = ""
			case !isKeyword && (keep == "" || to == ""):
				return usagef("backup schedule: --keep or --to is missing; for example --keep 14x1d,8x1w --to offsite")
			}
			resp, err := r.PlanBackups(ctx, in)
			// Servers of earlier releases reject "never". They stop backups on an empty plan.
			if in.GetWhen() == cairn.Never && errors.Is(err, cairn.ErrInvalid) && strings.Contains(err.Error(), `"never"`) {
				in.Mutation, in.When = r.newMutationOptions(), ""
				resp, err = r.PlanBackups(ctx, in)
			}
			if err != nil {
				return err
			}
			if resp.GetPlan().GetRepository() == "" {
				r.printIfDryRun("stop the backups of %s", shareNameToRef(in.GetShare()))
				return r.print(newMessageResult(shareNameToRef(in.GetShare()), shareNameToRef(in.GetShare())+" is no longer backed up by a schedule", resp))
			}
			r.printIfDryRun("back up %s", shareNameToRef(in.GetShare()))
			return r.print(backupPlanView.newRowResult(resp.GetPlan()))
		},
	})
	cmd.Flags().StringVar(&keep, "keep", "", "retention rule, such as 14x1d,8x1w, or the number of backups to keep")
	cmd.Flags().StringVar(&to, "to", "", "restic repository `REPO` to back up to")
	return cmd
}

// printBackupSchedules prints all backup schedules, or only the schedule of the share in args.
func (r *runner) printBackupSchedules(ctx context.Context, args []string) error {
	resp, err := r.ListBackupPlans(ctx, &pb.ListBackupPlansRequest{})
	if err != nil {
		return err
	}
	if len(args) == 0 {
		r.warnIfLocalSharesLackSchedules(ctx, "")
	}
	var found []*pb.BackupPlan
	for _, plan := range resp.GetPlans() {
		if len(args) == 0 || plan.GetShare() == trimKindPrefix(cairn.KindShare, args[0]) {
			found = append(found, plan)
		}
	}
	return r.print(backupPlanView.newListResult(found, r.appendProjectName("no backup schedules")))
}

// formatBackupSchedule describes a schedule, which may be nil, in one line.
func formatBackupSchedule(s *pb.BackupSchedule) string {
	if s.GetRepository() == "" {
		return s.GetWhen()
	}
	return fmt.Sprintf("%s to %s, keep %s", s.GetWhen(), s.GetRepository(), s.GetKeep())
}

func formatShareBackups(_ formatter, s *pb.Share) string {
	switch text := formatBackupSchedule(s.GetBackupSchedule()); {
	case text == "":
		return ""
	case s.GetBackupScheduleInheritedFrom() == "":
		return text + " (its own schedule)"
	default:
		return text + " (from " + s.GetBackupScheduleInheritedFrom() + ")"
	}
}

// backupScheduleFlags are the flags that set the backup schedule of a project or type.
type backupScheduleFlags struct {
	cmd            *cobra.Command
	when, keep, to string
}

func (f *backupScheduleFlags) addTo(cmd *cobra.Command) {
	f.cmd = cmd
	cmd.Flags().StringVar(&f.when, "backup-schedule", "", "back up its existing and new shares and volumes at `WHEN`, such as 1d; an empty value removes the schedule")
	cmd.Flags().StringVar(&f.to, "backup-to", "", "repository `REPO` of those backups")
	cmd.Flags().StringVar(&f.keep, "backup-keep", "", "retention `RULE` of those backups, such as 14x1d,8x1w, or their number")
}

// schedule returns nil if none of the flags was given.
func (f *backupScheduleFlags) schedule() (*pb.BackupSchedule, error) {
	isSet, isOff := f.cmd.Flags().Changed("backup-schedule"), f.when == "" || f.when == cairn.Never
	switch {
	case !isSet && f.keep+f.to == "":
		return nil, nil
	case isSet && isOff && f.keep+f.to != "":
		return nil, usagef("backup schedule: --backup-keep and --backup-to cannot be used with --backup-schedule %q", f.when)
	case !isSet || !isOff && (f.keep == "" || f.to == ""):
		return nil, usagef("backup schedule: needs three flags; for example --backup-schedule 1d --backup-to offsite --backup-keep 14x1d,8x1w")
	}
	return &pb.BackupSchedule{When: f.when, Keep: f.keep, Repository: f.to}, nil
}
