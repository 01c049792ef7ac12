package cli

import (
	"context"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) shareExtend(n noun) *cobra.Command {
	return n.command(a, spec{
		use: "extend", args: []arg{shareArg, {name: "SIZE"}}, short: "Extend a share",
		long:    "Extend a share to SIZE, or by SIZE if it begins with a plus sign.",
		example: "cairn share extend docs 20GiB\ncairn share extend docs +2GiB",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return resizeShare(ctx, r, args, false)
		},
	})
}

func (a *App) shareShrink() *cobra.Command {
	return a.command(spec{
		use: "shrink", args: []arg{shareArg, {name: "SIZE"}}, short: "Shrink a share, if its data still fits",
		long:    "Shrink a share. If its data does not fit, nothing changes and the error says how much is used (exit code 5).",
		example: "cairn share shrink docs 5GiB",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return resizeShare(ctx, r, args, true)
		},
	})
}

func resizeShare(ctx context.Context, r *request, args []string, shrink bool) error {
	name := bare(cairn.KindShare, args[0])
	bytes, err := r.newSize(ctx, name, args[1], shrink)
	if err != nil {
		return err
	}
	in := &pb.ResizeShareRequest{Mutation: r.mutation(), Share: name, Size: bytes, Shrink: shrink}
	answer, err := r.ResizeShare(ctx, in)
	if err != nil {
		return err
	}
	share := answer.GetShare()
	if !r.would("change %s from %s to %s", shareRef(share), cairn.FormatSize(share.GetSize()), cairn.FormatSize(bytes)) {
		if share, err = r.waitForShare(ctx, in, answer); err != nil {
			return err
		}
	}
	return r.print(shareView.row(share))
}

func (a *App) shareRevert(n noun) *cobra.Command {
	return n.command(a, spec{
		use: "revert", args: []arg{shareArg, {"SNAPSHOT", completeSnapshots}}, short: "Revert a share to its newest snapshot",
		long: `Revert the data of a share to its newest snapshot. Later changes are lost, so the command asks for confirmation; without a
terminal, pass --yes. Clients cannot use the share meanwhile.`,
		example: "cairn share revert docs before",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindShare, args[0])
			if err := r.confirm(ctx, true, "%s will lose all changes since snapshot %s", refOf(name), args[1]); err != nil {
				return err
			}
			in := &pb.RevertShareRequest{Mutation: r.mutation(), Share: name, Snapshot: args[1]}
			answer, err := r.RevertShare(ctx, in)
			if err != nil {
				return err
			}
			share := answer.GetShare()
			if !r.would("revert %s to snapshot %s", shareRef(share), args[1]) {
				if share, err = r.waitForShare(ctx, in, answer); err != nil {
					return err
				}
			}
			return r.print(shareView.row(share))
		},
	})
}

func (a *App) shareRename(n noun) *cobra.Command {
	return n.command(a, spec{
		use: "rename", args: []arg{shareArg, {name: "NEW-NAME"}}, short: "Rename a share",
		long:  "Rename a share. Its ID and the addresses that clients use do not change.",
		takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			if err := cairn.CheckName(string(n.kind), args[1]); err != nil {
				return err
			}
			return updateShare(ctx, r, "rename it to "+args[1], &pb.UpdateShareRequest{Share: args[0], Name: &args[1]})
		},
	})
}

func (a *App) shareSetAddress() *cobra.Command {
	return a.command(spec{
		use: "set-address", args: []arg{shareArg, {name: "ADDRESS"}}, short: "Set an address that follows a share over NFS or SMB",
		long: `Set the service address of a share over NFS or SMB. The node that serves the share has this address, and after a failover the next
node takes it over. Clients that mount through it with the option hard then continue by themselves. The share's type must have
failover=auto. Give the address with the length of its network; each node needs an interface in that network. "none" removes
the address. Clients that use the old address have to mount again.`,
		example: "cairn share set-address docs 10.0.0.9/24",
		takes:   prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			address := args[1]
			if address == "none" {
				address = ""
			}
			answer, err := r.SetServiceAddress(ctx, &pb.SetServiceAddressRequest{
				Mutation: r.mutation(), Share: bare(cairn.KindShare, args[0]), ServiceAddress: address,
			})
			if err != nil {
				return err
			}
			share := answer.GetShare()
			r.would("serve %s at %s", shareRef(share), args[1])
			return r.print(shareView.row(share))
		},
	})
}

func (a *App) shareManage(n noun) *cobra.Command {
	in := &pb.ManageShareRequest{}
	var bytes size
	var pool string
	cmd := n.command(a, spec{
		use: "manage", args: []arg{{name: "NAME"}}, short: "Manage existing data on a pool as a share",
		long: `Manage a directory (or dataset, or volume) that exists on a pool as a share, and keep its data. Where the object is depends on
the pool's driver: for "dir" it is a directory in the root of the pool. cairn pool objects lists what you can manage.

An orphan is named by its identifier. It needs no --size, and its snapshots come back with the time of their cut as their names.`,
		example: "cairn share manage docs --pool n1/data --object old-docs --size 10GiB",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Name, in.Size = r.mutation(), args[0], int64(bytes)
			return manageShare(ctx, r, n, pool, in)
		},
	})
	cmd.Flags().StringVar(&pool, "pool", "", "its pool, as `NODE/POOL`")
	cmd.Flags().StringVar(&in.Object, "object", "", "`NAME` of the directory in the pool")
	cmd.Flags().Var(&bytes, "size", "its size; refused if it holds more")
	cmd.Flags().StringVar(&in.Type, "type", "", n.text("share type")+" (default: "+n.defaultType+")")
	n.protocolFlag(cmd, &in.Protocol)
	mustComplete(cmd, "pool", a.completeFlag(completePools))
	mustComplete(cmd, "type", a.completeFlag(completeTypes))
	return cmd
}

func manageShare(ctx context.Context, r *request, n noun, pool string, in *pb.ManageShareRequest) error {
	in.Format = string(n.asked)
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
	if in.Node, in.Pool, err = splitPool(pool); err != nil {
		return err
	}
	answer, err := r.ManageShare(ctx, in)
	if err != nil {
		return err
	}
	share := answer.GetShare()
	if !r.would("manage %[2]s in pool %[3]s as %[1]s", shareRef(share), in.GetObject(), pool) {
		if share, err = r.waitForShare(ctx, in, answer); err != nil {
			return err
		}
	}
	return r.print(shareView.row(share))
}

func (a *App) shareUnmanage(n noun) *cobra.Command {
	var object string
	cmd := n.command(a, spec{
		use: "unmanage", args: []arg{shareArg}, short: "Stop managing a share and keep its data on the pool",
		long: `Stop managing a share and keep its data on the pool. cairn share manage takes it back. The command refuses if the share has
snapshots. Its access rules and their passwords are lost; on a terminal the command lists them and asks first.`,
		takes: prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindShare, args[0])
			ref := refOf(name)
			lost, err := r.confirmLoss(ctx, r.target(name, ""), nil)
			if err != nil {
				return err
			}
			in := &pb.UnmanageShareRequest{Mutation: r.mutation(), Share: name, Object: object}
			answer, err := r.UnmanageShare(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("stop managing %s and keep its data as %s%s", ref, answer.GetObject(), lost) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			stays := "; its data stays as " + answer.GetObject()
			return r.print(sentence(ref, ref+" "+r.done("is no longer managed"+stays, "is being released"+stays), answer))
		},
	})
	cmd.Flags().StringVar(&object, "object", "", n.text("`NAME` for the directory (default: the share's)"))
	return cmd
}
