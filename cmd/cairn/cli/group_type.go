package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func groupTypeRef(name string) string {
	return kindRef(cairn.KindGroupType, name)
}

var groupTypeView = view[*pb.GroupType]{
	ref: func(t *pb.GroupType) string { return groupTypeRef(t.GetName()) },
	columns: []Column[*pb.GroupType]{
		{Header: "NAME", Cell: func(_ formatter, t *pb.GroupType) string { return t.GetName() }},
		{Header: "FORMAT", Cell: func(_ formatter, t *pb.GroupType) string { return t.GetFormat() }},
		{Header: "PROJECTS", Cell: func(_ formatter, t *pb.GroupType) string {
			if !t.GetPrivate() {
				return "all"
			}
			return strings.Join(t.GetProjects(), "\n")
		}},
		{Header: "AGE", Cell: func(f formatter, t *pb.GroupType) string { return f.formatAge(t.GetCreatedAt()) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, t *pb.GroupType) string { return t.GetId() }},
		{Header: "MEMBER TYPES", Wide: true, Cell: func(_ formatter, t *pb.GroupType) string { return strings.Join(t.GetShareTypes(), "\n") }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, t *pb.GroupType) string { return sanitizeLine(t.GetDescription()) }},
	},
}

func (a *App) newGroupTypeCmd() *cobra.Command {
	return a.newParentCommand("type", "Group types, which restrict the members of groups", a.newGroupTypeCreateCmd(), a.newGroupTypeListCmd(), a.newGroupTypeDeleteCmd())
}

func (a *App) newGroupTypeCreateCmd() *cobra.Command {
	in := &pb.GroupType{}
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a group type", features: withOutput | withDryRun,
		long:    "Create a group type. Its groups accept only shares or only volumes, and with --member-type only those of some types.",
		example: "cairn group type create databases --format block --member-type volume",
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Name, in.Private = args[0], len(in.GetProjects()) > 0
			resp, err := r.client.GroupTypes().CreateGroupType(ctx, &pb.CreateGroupTypeRequest{Mutation: r.newMutationOptions(), Type: in})
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", groupTypeRef(args[0]))
			return r.print(groupTypeView.newRowResult(resp.GetType()))
		},
	})
	cmd.Flags().StringVar(&in.Format, "format", "", "`FORMAT` of the members: files (default) or block")
	cmd.Flags().StringArrayVar(&in.ShareTypes, "member-type", nil, "allow members of this `TYPE`; may be repeated (default: all)")
	cmd.Flags().StringArrayVar(&in.Projects, "private-to", nil, "offer it only to this `PROJECT`; may be repeated")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	return cmd
}

func (a *App) newGroupTypeListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List group types", features: withOutput,
		run: func(ctx context.Context, r *runner, _ []string) error {
			var types []*pb.GroupType
			for request := (&pb.ListGroupTypesRequest{}); ; {
				resp, err := r.client.GroupTypes().ListGroupTypes(ctx, request)
				if err != nil {
					return err
				}
				if types, request.PageToken = append(types, resp.GetTypes()...), resp.GetNextPageToken(); request.GetPageToken() == "" {
					return r.print(groupTypeView.newListResult(types, "no group types"))
				}
			}
		},
	})
}

func (a *App) newGroupTypeDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{{name: "NAME"}}, short: "Delete a group type that no group has", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			request := &pb.DeleteGroupTypeRequest{Mutation: r.newMutationOptions(), Type: trimKindPrefix(cairn.KindGroupType, args[0])}
			resp, err := r.client.GroupTypes().DeleteGroupType(ctx, request)
			if err != nil {
				return err
			}
			ref := groupTypeRef(args[0])
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
