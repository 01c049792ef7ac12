package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var projectView = view[*pb.Project]{
	ref: (*pb.Project).GetName,
	columns: []Column[*pb.Project]{
		{Header: "NAME", Cell: func(_ formatter, p *pb.Project) string { return p.GetName() }},
		{Header: "STATE", Cell: func(_ formatter, p *pb.Project) string {
			if p.GetDisabled() {
				return "disabled"
			}
			return "enabled"
		}},
		{Header: "DESCRIPTION", Cell: func(_ formatter, p *pb.Project) string { return sanitizeLine(p.GetDescription()) }},
		{Header: "DISPLAY NAME", Wide: true, Cell: func(_ formatter, p *pb.Project) string { return sanitizeLine(p.GetDisplayName()) }},
	},
}

func (a *App) newProjectCmd() *cobra.Command {
	return a.newParentCommand("project", "Projects: the owners of shares and volumes", a.newCommand(commandSpec{
		use: "list", short: "List the projects", features: withOutput | withStale,
		long: `List the projects in which you have a role. A project need not be created: it exists while a share, a volume, a user or
a quota names it. cairn quota list shows what each one uses.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			projects, err := listAllPages(func(token string) ([]*pb.Project, string, error) {
				resp, err := r.client.Projects().ListProjects(ctx, &pb.ListProjectsRequest{Read: r.readOptions(), PageToken: token})
				return resp.GetProjects(), resp.GetNextPageToken(), err
			})
			if err != nil {
				return err
			}
			return r.print(projectView.newListResult(projects, "no projects"))
		},
	}))
}
