package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newPoolAddCmd() *cobra.Command {
	in := &pb.AddPoolRequest{}
	var maxSize string
	cmd := a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NODE/POOL"}, {name: "LOCATION"}}, short: "Add a pool to a running node", features: withOutput | withDryRun,
		long: `Add a pool to a running node. LOCATION is empty storage on that node: a directory for the drivers dir and btrfs, a dataset
for zfs, and GROUP or GROUP/THIN-POOL for lvm. A directory or dataset is created if only its last element is missing.

With --device and --format, the node creates a file system on a blank disk, and mounts it at LOCATION whenever it
starts. It rejects a device that has a signature or partitions, or that is in use. A pool on xfs or ext4 has the driver dir.`,
		example: `cairn pool add n1/second /srv/second
cairn pool add n1/tank tank/cairn --driver zfs
cairn pool add n1/fast /srv/fast --device /dev/nvme1n1 --format`,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			if in.Format != (in.Device != "") {
				return usagef("pool add: --device and --format need each other; to use existing storage, give neither")
			}
			if maxSize != "" {
				if in.MaxSize, err = parseSize(maxSize); err != nil {
					return err
				}
			}
			in.Mutation, in.Pool, in.Location = r.newMutationOptions(), trimKindPrefix(cairn.KindPool, args[0]), args[1]
			resp, err := r.AddPool(ctx, in)
			switch ref := poolRef(resp.GetPool()); {
			case err != nil:
				return err
			case resp.GetUnchanged():
				r.notef("%s exists already; nothing was changed", ref)
			case in.Format:
				r.printIfDryRun("format %s, and add %s", in.Device, ref)
			default:
				r.printIfDryRun("add %s", ref)
			}
			return r.print(poolView.newRowResult(resp.GetPool()))
		},
	})
	f := cmd.Flags()
	f.StringVar(&in.Driver, "driver", "", "`DRIVER`: dir, btrfs, zfs or lvm (default: dir, or btrfs if --format creates btrfs)")
	f.StringVar(&in.Device, "device", "", "blank block `DEVICE` of the node to format")
	f.BoolVar(&in.Format, "format", false, "confirm that --device is to be formatted")
	f.StringVar(&maxSize, "max-size", "", "`SIZE` that a dir or btrfs pool offers (default: the whole file system)")
	f.StringVar(&in.Filesystem, "filesystem", "", "`TYPE` for --format: btrfs (default), xfs or ext4; xfs or ext4 for an LVM thin pool of shares")
	f.Int64Var(&in.ReservedPercent, "reserved-percent", 0, "`PERCENT` of the pool that is never promised, 0 to 99")
	f.Int64Var(&in.OverSubscriptionPercent, "over-subscription-percent", 0, "`PERCENT` of the rest that may be promised, 100 to 10000 (default 100)")
	return cmd
}

func (a *App) newPoolRemoveCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "remove", args: []arg{poolArg}, short: "Remove an empty pool from a running node", features: withDryRun,
		long: `Remove a pool that cairn pool add has added. It must have neither replicas nor orphans. The command deletes no data, and
unmounts nothing. To remove a pool that has replicas, use cairn pool retire.`,
		example: "cairn pool remove n1/second",
		run: func(ctx context.Context, r *runner, args []string) error {
			return removePool(ctx, r, trimKindPrefix(cairn.KindPool, args[0]))
		},
	})
}

func removePool(ctx context.Context, r *runner, name string) error {
	resp, err := r.RemovePool(ctx, &pb.RemovePoolRequest{Mutation: r.newMutationOptions(), Pool: name})
	if err != nil {
		return err
	}
	if !r.printIfDryRun("remove %s", poolRef(resp.GetPool())) {
		r.notef("%s was removed; its storage is unchanged", poolRef(resp.GetPool()))
	}
	return nil
}
