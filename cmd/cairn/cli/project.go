package cli

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var projectView = view[*pb.Project]{
	ref: (*pb.Project).GetName,
	columns: []Column[*pb.Project]{
		{Header: "NAME", Cell: func(_ formatter, p *pb.Project) string { return p.GetName() }},
		{Header: "STATE", Cell: func(_ formatter, p *pb.Project) string { return formatEnabled(p.GetDisabled()) }},
		{Header: "DESCRIPTION", Cell: func(_ formatter, p *pb.Project) string { return sanitizeLine(p.GetDescription()) }},
		{Header: "DISPLAY NAME", Wide: true, Cell: func(_ formatter, p *pb.Project) string { return sanitizeLine(p.GetDisplayName()) }},
		{Header: "BACKUPS", Cell: func(_ formatter, p *pb.Project) string { return formatBackupSchedule(p.GetBackupSchedule()) }},
	},
}

var projectArg = arg{"PROJECT", completeProjects}

func (a *App) newProjectCmd() *cobra.Command {
	return a.newParentCommand("project", "Projects: the owners of shares and volumes",
		a.newProjectCreateCmd(), a.newProjectListCmd(), a.newProjectShowCmd(), a.newProjectUseCmd(), a.newProjectSetCmd(), a.newProjectDeleteCmd())
}

func (a *App) newProjectCreateCmd() *cobra.Command {
	project := &pb.Project{}
	var backups backupScheduleFlags
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a project",
		long: `Create a project. If a deleted project had the name, the new one owns the shares and volumes that remain of it.
cairn user grant gives users a role in the project, and cairn quota set limits it.`,
		example:  `cairn project create shop --description "The web shop"`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			schedule, err := backups.schedule()
			if err != nil {
				return err
			}
			project.Name, project.BackupSchedule = args[0], schedule
			resp, err := r.client.Projects().CreateProject(ctx, &pb.CreateProjectRequest{Mutation: r.newMutationOptions(), Project: project})
			if err != nil {
				return err
			}
			r.printIfDryRun("create project %s", project.GetName())
			return r.print(projectView.newRowResult(resp.GetProject()))
		},
	})
	backups.addTo(cmd)
	cmd.Flags().StringVar(&project.Description, "description", "", "free text")
	cmd.Flags().StringVar(&project.DisplayName, "display-name", "", "unique name for OpenStack logins (default: NAME)")
	return cmd
}

func (a *App) newProjectListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the projects", features: withOutput | withStale,
		long: `List the projects in which you have a role. A project need not be created: it exists while a share, a volume, a user or
a quota names it. cairn quota list shows what each one uses.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			projects, err := r.listProjects(ctx)
			if err != nil {
				return err
			}
			return r.print(projectView.newListResult(projects, "no projects"))
		},
	})
}

func (r *runner) listProjects(ctx context.Context) ([]*pb.Project, error) {
	return listAllPages(func(token string) ([]*pb.Project, string, error) {
		resp, err := r.client.Projects().ListProjects(ctx, &pb.ListProjectsRequest{Read: r.readOptions(), PageToken: token})
		return resp.GetProjects(), resp.GetNextPageToken(), err
	})
}

func (a *App) newProjectShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{projectArg}, short: "Show a project", features: withOutput | withStale,
		long: "Show a project. cairn quota show has its usage and limits.",
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.client.Projects().GetProject(ctx, &pb.GetProjectRequest{Project: args[0], Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(projectView.newDetailResult(resp.GetProject()))
		},
	})
}

func (a *App) newProjectSetCmd() *cobra.Command {
	in, isDisabled := &pb.UpdateProjectRequest{}, false
	var backups backupScheduleFlags
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "set", args: []arg{projectArg}, short: "Change, disable or enable a project",
		long: `Change a project. Roles in a disabled project have no effect, but its shares and volumes keep serving their clients.
The project's backup schedule overrides those of types, and so does --backup-schedule never.`,
		example:  "cairn project set shop --description \"The web shop\"\ncairn project set shop --disabled=false\ncairn project set shop --backup-schedule 1d --backup-to offsite --backup-keep 14x1d,8x1w",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if cmd.Flags().Changed("disabled") {
				in.Disabled = &isDisabled
			}
			schedule, err := backups.schedule()
			if err != nil {
				return err
			}
			if in.BackupSchedule = schedule; schedule == nil && in.Disabled == nil && cmp.Or(in.Description, in.DisplayName) == nil {
				return usagef("project %s: nothing to change; see: cairn project set --help", args[0])
			}
			in.Mutation, in.Project = r.newMutationOptions(), args[0]
			warn := r.watchBackups(ctx, in)
			resp, err := r.client.Projects().UpdateProject(ctx, in)
			if err != nil {
				return err
			}
			warn()
			if r.printIfDryRun("change project %s", args[0]) {
				return r.print(newMessageResult(args[0], "project "+args[0]+" unchanged (dry run)", resp.GetProject()))
			}
			return r.print(projectView.newRowResult(resp.GetProject()))
		},
	})
	backups.addTo(cmd)
	cmd.Flags().Var(optionalString{&in.Description}, "description", "free text")
	cmd.Flags().Var(optionalString{&in.DisplayName}, "display-name", "unique name for OpenStack logins")
	cmd.Flags().BoolVar(&isDisabled, "disabled", false, "suspend the roles in the project; --disabled=false restores them")
	return cmd
}

func (a *App) newProjectDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{projectArg}, short: "Delete a project with its roles and API tokens",
		long: `Delete a project with its roles and API tokens. Its shares and volumes remain and keep serving their clients, but only
operators and administrators can manage them. If it has any, the command needs a confirmation or --yes.`,
		features: withOutput | withDryRun | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := args[0]
			// The dry run rejects the request before the user is asked to confirm it.
			if _, err := r.client.Projects().DeleteProject(ctx, &pb.DeleteProjectRequest{Mutation: &pb.Mutation{DryRun: true}, Project: name}); err != nil {
				return err
			}
			usage, err := r.GetQuota(ctx, &pb.GetQuotaRequest{Project: name})
			if err != nil {
				return err
			}
			remains := ""
			if usage.GetQuota().GetFootprint().GetRecords() > 0 {
				remains = ", and leave its shares and volumes to the operators"
			}
			if err := r.confirm(ctx, remains != "", "delete project %s with its roles and API tokens%s", name, remains); err != nil {
				return err
			}
			resp, err := r.client.Projects().DeleteProject(ctx, &pb.DeleteProjectRequest{Mutation: r.newMutationOptions(), Project: name})
			if err != nil {
				return err
			}
			if !r.printIfDryRun("delete project %s%s", name, remains) {
				r.forgetDeletedProject(name)
			}
			return r.print(newMessageResult(name, "project "+name+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}

// creatingVerbs are the commands that put something into the project of --project.
var creatingVerbs = []string{"accept", "create", "import", "manage", "restore"}

const (
	// projectLookupTimeout is short, because the warning must not delay the command for long.
	projectLookupTimeout = 2 * time.Second
	maxProjectsInWarning = 10
)

// warnIfProjectIsNew runs change, and warns if it succeeded with a project that did not exist,
// because the name may be mistyped. It does not reject the name: scripts create projects this way.
// If the lookup fails, there is no warning, and change reports the fault of the cluster.
func (r *runner) warnIfProjectIsNew(ctx context.Context, project string, change func() error) error {
	warning := r.describeNewProject(ctx, project)
	if err := change(); err != nil {
		return err
	}
	if warning != "" {
		r.notef("%s", warning)
	}
	return nil
}

// describeNewProject returns a warning if the project is known not to exist, and otherwise "".
func (r *runner) describeNewProject(ctx context.Context, project string) string {
	if hint := r.suggestOtherProjects(ctx, project); hint != "" {
		return "warning: project " + project + " did not exist, so check its spelling; " + hint
	}
	return ""
}

// checkSelectedProjectExists returns an error if a query has found nothing because of a misspelled
// project. The project default has no record while it is empty.
func (r *runner) checkSelectedProjectExists(ctx context.Context) error {
	project := r.selectedProject()
	if project == string(cairn.DefaultProject) || r.flags.stale {
		return nil
	}
	if hint := r.suggestOtherProjects(ctx, project); hint != "" {
		return &messageError{"project " + project + " does not exist, so check its spelling; " + hint, cairn.ErrNotFound}
	}
	return nil
}

// suggestOtherProjects returns "" unless the project is known not to exist.
func (r *runner) suggestOtherProjects(ctx context.Context, project string) string {
	if project == "" || project == "*" {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, projectLookupTimeout)
	defer cancel()
	if _, err := r.client.Projects().GetProject(ctx, &pb.GetProjectRequest{Project: project}); !errors.Is(err, cairn.ErrNotFound) {
		return ""
	}
	if others, err := r.listProjects(ctx); err == nil && len(others) <= maxProjectsInWarning {
		return "the other projects are: " + strings.Join(mapToStrings(others, (*pb.Project).GetName), ", ")
	}
	return "see: cairn project list"
}
