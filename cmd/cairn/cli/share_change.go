package cli

import (
	"context"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareExtendCmd(n shareKind) *cobra.Command {
	in, features, copyHelp := &pb.ResizeShareRequest{}, withOutput|withProject|withDryRun|withWait, ""
	if n != volumes {
		features, copyHelp = features|withConfirm, `

The file system of a mirrored share limits its growth. Beyond that limit, --copy copies its files
into a new one while clients work. Its node needs room for the copy. It is not served during the
last pass, and then has a single copy until new mirrors are in sync. Snapshots cannot be copied:
--snapshots deletes them when the copy is complete, and asks first; without a terminal, pass --yes.`
	}
	cmd := n.newCommand(a, commandSpec{
		use: "extend", args: []arg{shareArg, {name: "SIZE"}}, short: "Extend a share",
		long:     "Extend a share to SIZE, or by SIZE if it begins with a plus sign." + copyHelp,
		example:  "cairn share extend docs 20GiB\ncairn share extend docs +2GiB",
		features: features,
		run:      func(ctx context.Context, r *runner, args []string) error { return resizeShare(ctx, r, args, in) },
	})
	if n != volumes {
		cmd.Flags().BoolVar(&in.AllowCopy, "copy", false, "copy its files if its file system cannot reach SIZE")
		cmd.Flags().BoolVar(&in.DeleteSnapshots, "snapshots", false, "with --copy: delete all its snapshots when the copy is complete")
	}
	return cmd
}

func (a *App) newShareShrinkCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "shrink", args: []arg{shareArg, {name: "SIZE"}}, short: "Shrink a share, if its data still fits",
		long:     "Shrink a share. If its data does not fit, nothing changes and the error says how much is used (exit code 5).",
		example:  "cairn share shrink docs 5GiB",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return resizeShare(ctx, r, args, &pb.ResizeShareRequest{Shrink: true})
		},
	})
}

func resizeShare(ctx context.Context, r *runner, args []string, in *pb.ResizeShareRequest) error {
	name := trimKindPrefix(cairn.KindShare, args[0])
	bytes, err := r.resolveResizeTarget(ctx, name, args[1], in.GetShrink())
	if err != nil {
		return err
	}
	in.Share, in.Size = name, bytes
	if err := r.confirmCopy(ctx, in); err != nil {
		return err
	}
	in.Mutation = r.newMutationOptions()
	resp, err := r.ResizeShare(ctx, in)
	if err != nil {
		return err
	}
	share := resp.GetShare()
	r.warnAboutPartialSector(shareRef(share), bytes)
	if !r.printIfDryRun("change %s from %s to %s", shareRef(share), cairn.FormatSize(share.GetSize()), cairn.FormatSize(bytes)) {
		if share, err = r.waitForShare(ctx, in, resp); err != nil {
			return err
		}
	}
	return r.print(shareView.newRowResult(share))
}

// confirmCopy announces the effects of an extension that copies the files.
func (r *runner) confirmCopy(ctx context.Context, in *pb.ResizeShareRequest) error {
	if in.GetDeleteSnapshots() && !in.GetAllowCopy() {
		return usagef("%s: --snapshots needs --copy", shareNameToRef(in.GetShare()))
	}
	if !in.GetAllowCopy() {
		return nil
	}
	in.Mutation = &pb.Mutation{DryRun: true}
	plan, err := r.ResizeShare(ctx, in)
	if err != nil || plan.GetOutage() == "" {
		return err
	}
	r.notef("%s: warning: %s", shareRef(plan.GetShare()), plan.GetOutage())
	return r.confirm(ctx, in.GetDeleteSnapshots(), "%s: copy its files into a volume of %s", shareRef(plan.GetShare()), cairn.FormatSize(in.GetSize()))
}

func (a *App) newShareRevertCmd(n shareKind) *cobra.Command {
	var canDelete bool
	cmd := n.newCommand(a, commandSpec{
		use: "revert", args: []arg{shareArg, {"SNAPSHOT", completeSnapshots}}, short: "Revert a share to a snapshot",
		long: `Revert the data of a share to any of its snapshots. Later changes are lost, so the command asks for confirmation; without a
terminal, pass --yes. Clients cannot use the share meanwhile.` + revertSnapshotsHelp,
		example:  "cairn share revert docs before",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindShare, args[0])
			if err := r.confirm(ctx, true, "%s will lose all changes since snapshot %s%s", shareNameToRef(name), args[1], r.revertRemountClause(ctx, name)); err != nil {
				return err
			}
			in := &pb.RevertShareRequest{Mutation: r.newMutationOptions(), Share: name, Snapshot: args[1]}
			var resp *pb.RevertShareResponse
			deletions, err := r.sendRevert(ctx, canDelete, func(confirmed []string) (err error) {
				in.DeleteSnapshots = confirmed
				resp, err = r.RevertShare(ctx, in)
				return err
			})
			if err != nil {
				return err
			}
			share := resp.GetShare()
			r.printNotes(shareRef(share), resp.GetNotes())
			if !r.printIfDryRun("revert %s to snapshot %s%s", shareRef(share), args[1], deletions) {
				if share, err = r.waitForShare(ctx, in, resp); err != nil {
					return err
				}
			}
			return r.print(shareView.newRowResult(share))
		},
	})
	cmd.Flags().BoolVar(&canDelete, "snapshots", false, revertSnapshotsUsage)
	return cmd
}

func (a *App) newShareRenameCmd(n shareKind) *cobra.Command {
	return n.newCommand(a, commandSpec{
		use: "rename", args: []arg{shareArg, {name: "NEW-NAME"}}, short: "Rename a share",
		long:     "Rename a share. Its ID and the locations that contain the ID do not change.\nClients that use the old name lose their connection, and have to mount the share again.\nThe old name can work for a moment after the command returns.",
		features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := cairn.CheckName(string(n.kind), args[1]); err != nil {
				return err
			}
			return updateShare(ctx, r, "rename it to "+args[1], &pb.UpdateShareRequest{Share: args[0], Name: &args[1]})
		},
	})
}

func (a *App) newShareSetAddressCmd(n shareKind) *cobra.Command {
	return n.newCommand(a, commandSpec{
		use: "set-address", args: []arg{shareArg, {name: "ADDRESS"}}, short: "Set the floating service address of a share",
		long: `Set the service address of an NFS or SMB share. The node that serves the share has this address, and after a failover
the next node takes it over. Clients that mount through it with the hard option then resume automatically. The share's
type must have failover=auto. Give the address with its prefix length; each node needs an interface in that network.
"auto" assigns an address from a range (see cairn address-range), which a project's members may do, too. "none" removes the
address. Clients that use the old address have to mount again.`,
		example:  "cairn share set-address docs 10.0.0.9/24\ncairn share set-address docs auto",
		features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			address := args[1]
			if address == "auto" {
				return assignServiceAddress(ctx, r, trimKindPrefix(cairn.KindShare, args[0]))
			}
			if address == "none" {
				address = ""
			}
			resp, err := r.SetServiceAddress(ctx, &pb.SetServiceAddressRequest{
				Mutation: r.newMutationOptions(), Share: trimKindPrefix(cairn.KindShare, args[0]), ServiceAddress: address,
			})
			if err != nil {
				return err
			}
			share := resp.GetShare()
			r.printIfDryRun("serve %s at %s", shareRef(share), args[1])
			r.printNotes(shareRef(share), resp.GetNotes())
			return r.print(shareView.newRowResult(share))
		},
	})
}

func (a *App) newShareManageCmd(n shareKind) *cobra.Command {
	in := &pb.ManageShareRequest{}
	var bytes sizeFlag
	var pool string
	cmd := n.newCommand(a, commandSpec{
		use: "manage", args: []arg{{name: "NAME"}}, short: "Manage existing data on a pool as a share",
		long: `Manage a directory (or dataset, or volume) that exists on a pool as a share, and keep its data. Where the object is depends on
the pool's driver: for "dir" it is a directory in the root of the pool. cairn pool objects lists what you can manage.

An orphan is named by its identifier. It needs no --size, and its snapshots are restored, named after their creation
times.`,
		example:  "cairn share manage docs --pool n1/data --object old-docs --size 10GiB",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name, in.Size = r.newMutationOptions(), args[0], int64(bytes)
			return adoptExistingDataAsShare(ctx, r, n, pool, in)
		},
	})
	cmd.Flags().StringVar(&pool, "pool", "", "pool that contains the object, as `NODE/POOL`")
	cmd.Flags().StringVar(&in.Object, "object", "", "`NAME` of the directory in the pool")
	cmd.Flags().Var(&bytes, "size", "size limit; the command fails if the object contains more data")
	cmd.Flags().StringVar(&in.Type, "type", "", n.adaptHelpText("share type")+" (default: "+n.defaultType+")")
	n.addProtocolFlag(cmd, &in.Protocol)
	if n == fileShares {
		a.addNetworkFlag(cmd, &in.Network, "serve it over NFS or SMB in this share network")
		cmd.Flags().StringVar(&in.Server, "server", "", "serve it with this share server, which must be on the pool's node")
		mustRegisterCompletion(cmd, "server", a.completeFlag(completeShareServers))
	}
	mustRegisterCompletion(cmd, "pool", a.completeFlag(completePools))
	mustRegisterCompletion(cmd, "type", a.completeFlag(completeTypes))
	return cmd
}

func adoptExistingDataAsShare(ctx context.Context, r *runner, n shareKind, pool string, in *pb.ManageShareRequest) error {
	in.Format = string(n.requestFormat)
	if err := cairn.CheckName(string(n.kind), in.GetName()); err != nil {
		return err
	}
	for _, flag := range []struct {
		name    string
		missing bool
	}{{"--pool", pool == ""}, {"--object", in.GetObject() == ""}, {"--size", in.GetSize() == 0 && uuid.Validate(in.GetObject()) != nil}} {
		if flag.missing {
			return usagef("%s %s: %s is missing; see: cairn %s manage --help", n.kind, in.GetName(), flag.name, n.kind)
		}
	}
	var err error
	if in.Node, in.Pool, err = splitPoolName(pool); err != nil {
		return err
	}
	if in.GetServer() != "" {
		server, err := r.getShareServer(ctx, in.GetServer())
		if err != nil {
			return err
		}
		in.Server = server.GetId()
	}
	if err := r.resolveNetworkFlag(ctx, &in.Network); err != nil {
		return err
	}
	resp, err := r.ManageShare(ctx, in)
	if err != nil {
		return err
	}
	share := resp.GetShare()
	if share.GetProtocol() == string(cairn.ProtocolSMB) {
		r.notef("files that not every Unix user can read stay closed over SMB, except to a rule with the level admin; to open them to all, run chmod -R o+rX on them before the first rule")
	}
	if !r.printIfDryRun("manage %[2]s in pool %[3]s as %[1]s", shareRef(share), in.GetObject(), pool) {
		if err := r.waitForServerOf(ctx, share); err != nil {
			return err
		}
		if share, err = r.waitForShare(ctx, in, resp); err != nil {
			return err
		}
	}
	r.noteSingleCopies(ctx, share)
	return r.print(shareView.newRowResult(share))
}

func (a *App) newShareUnmanageCmd(n shareKind) *cobra.Command {
	var object string
	cmd := n.newCommand(a, commandSpec{
		use: "unmanage", args: []arg{shareArg}, short: "Stop managing a share and keep its data on the pool",
		long: `Stop managing a share and keep its data on the pool. cairn share manage imports it again. The command refuses if the
share has snapshots. Its access rules and their passwords are lost; on a terminal the command lists them and asks first.`,
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindShare, args[0])
			ref := shareNameToRef(name)
			lost, err := r.confirmRevokedAccess(ctx, r.newAccessRuleTarget(name, ""), nil)
			if err != nil {
				return err
			}
			in := &pb.UnmanageShareRequest{Mutation: r.newMutationOptions(), Share: name, Object: object}
			resp, err := r.UnmanageShare(ctx, in)
			if err != nil {
				return err
			}
			if !r.printIfDryRun("stop managing %s and keep its data as %s%s", ref, resp.GetObject(), lost) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			stays := "; its data stays as " + resp.GetObject()
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("is no longer managed"+stays, "is being released"+stays), resp))
		},
	})
	cmd.Flags().StringVar(&object, "object", "", n.adaptHelpText("`NAME` for the directory (default: the share's)"))
	return cmd
}
