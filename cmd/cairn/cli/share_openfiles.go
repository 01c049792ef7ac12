package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newOpenFileView() view[*pb.OpenFile] {
	return view[*pb.OpenFile]{
		ref: (*pb.OpenFile).GetPath,
		columns: []Column[*pb.OpenFile]{
			{Header: "PATH", Cell: func(_ formatter, o *pb.OpenFile) string { return sanitizeLine(o.GetPath()) }},
			{Header: "USER", Cell: func(_ formatter, o *pb.OpenFile) string { return o.GetUser() }},
			{Header: "CLIENT", Cell: func(_ formatter, o *pb.OpenFile) string { return o.GetClient() }},
			{Header: "ACCESS", Cell: func(_ formatter, o *pb.OpenFile) string {
				if o.GetWritable() {
					return string(cairn.AccessRW)
				}
				return string(cairn.AccessRO)
			}},
			{Header: "AGE", Cell: func(f formatter, o *pb.OpenFile) string { return f.formatAge(o.GetOpenedAt()) }},
		},
	}
}

func addOpenFileFlags(cmd *cobra.Command, path, user *string) *cobra.Command {
	cmd.Flags().StringVar(path, "path", "", "only this file, or this folder and everything in it")
	cmd.Flags().StringVar(user, "login", "", "only the files of the SMB user with this `NAME`")
	return cmd
}

func (a *App) newShareOpenFilesCmd() *cobra.Command {
	in := &pb.ListOpenFilesRequest{}
	return addOpenFileFlags(a.newCommand(commandSpec{
		use: "open-files", args: []arg{shareArg}, short: "List the files that SMB clients have open", features: withOutput | withProject,
		example: `
cairn share open-files docs
cairn share open-files docs --path /finance/budget.xlsx`,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Share = trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.ListOpenFiles(ctx, in)
			if err != nil {
				return err
			}
			return r.printOpenFiles(resp.GetFiles(), resp.GetTotal())
		},
	}), &in.Path, &in.User)
}

func (a *App) newShareCloseFilesCmd() *cobra.Command {
	in := &pb.CloseOpenFilesRequest{}
	return addOpenFileFlags(a.newCommand(commandSpec{
		use: "close-files", args: []arg{shareArg}, short: "Close files that SMB clients have open",
		long: `Close files that SMB clients have open, and release their locks. The command lists the files that it has closed.

Their users lose unsaved changes, so the command asks for confirmation; without a terminal, pass --yes. A client stays
connected, unless it has an alternate data stream of such a file open.`,
		example: `
cairn share close-files docs --path /finance/budget.xlsx
cairn share close-files docs --login ann`,
		features: withOutput | withProject | withDryRun | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			ref := shareNameToRef(args[0])
			if in.GetPath() == "" && in.GetUser() == "" {
				return usagef("%s: give --path or --login; --path / closes all files", ref)
			}
			if err := r.confirm(ctx, true, "%s: close the files; their users lose unsaved changes", ref); err != nil {
				return err
			}
			in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.CloseOpenFiles(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("close these files of %s", ref)
			return r.printOpenFiles(resp.GetFiles(), resp.GetTotal())
		},
	}), &in.Path, &in.User)
}

func (r *runner) printOpenFiles(files []*pb.OpenFile, total int32) error {
	if int(total) > len(files) {
		r.notef("the list has only the first %d of %d files", len(files), total)
	}
	return r.print(newOpenFileView().newListResult(files, "no open files"))
}
