package cli

import (
	"context"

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
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, p *pb.BackupPlan) string { return p.GetProject() }},
	},
}

func (a *App) newBackupScheduleCmd() *cobra.Command {
	var keep, to string
	cmd := a.newCommand(commandSpec{
		use: "schedule", args: []arg{{"[SHARE]", completeAnyShare}, {"[WHEN]", completeFixed("6h", "1d", "1w", cairn.Never)}},
		short: "Back up a share regularly, or list the schedules",
		long: `Back up a share or volume regularly. WHEN and --keep work as in cairn schedule set. "never" stops the backups and keeps
the existing ones. A schedule deletes only backups that it created. Without WHEN, the command lists the schedules.`,
		example:  "cairn backup schedule docs 1d --keep 14x1d,8x1w --to offsite\ncairn backup schedule docs never",
		features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if len(args) < 2 {
				return r.printBackupSchedules(ctx, args)
			}
			in := &pb.PlanBackupsRequest{Mutation: r.newMutationOptions(), Share: trimKindPrefix(cairn.KindShare, args[0]), When: args[1], Keep: keep, Repository: to}
			switch isNever := args[1] == cairn.Never; {
			case isNever && keep+to != "":
				return usagef("backup schedule: --keep and --to cannot be used with never")
			case isNever:
				in.When = ""
			case keep == "" || to == "":
				return usagef("backup schedule: --keep or --to is missing; for example --keep 14x1d,8x1w --to offsite")
			}
			resp, err := r.PlanBackups(ctx, in)
			if err != nil {
				return err
			}
			if in.GetWhen() == "" {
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
	var found []*pb.BackupPlan
	for _, plan := range resp.GetPlans() {
		if len(args) == 0 || plan.GetShare() == trimKindPrefix(cairn.KindShare, args[0]) {
			found = append(found, plan)
		}
	}
	return r.print(backupPlanView.newListResult(found, r.appendProjectName("no backup schedules")))
}
