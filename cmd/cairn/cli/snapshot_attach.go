package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newSnapshotAttachCmd() *cobra.Command {
	var to attachTarget
	var format attachFormat
	cmd := a.newCommand(commandSpec{
		use: "attach", args: snapshotArgs, short: "Attach a volume's snapshot to a host, read-only",
		long: `Attach the snapshot of an NBD volume to a host as a read-only disk, and print its URL. Nothing is copied, and the volume may be
in use. Any number of hosts can attach a snapshot. Until they are detached, it cannot be deleted, and the volume cannot be reverted.

--here and --format work as for cairn volume attach. To mount a snapshot that was taken while its file system was mounted, use
-o ro,noload for ext4, or -o ro,norecovery,nouuid for XFS. It can look damaged, unless it was frozen for the snapshot.

` + snapshotArgsHelp,
		example:  "cairn snapshot attach volume/db before --here\ncairn snapshot attach volume/db before --host backup1",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			r.flags.disk.IsForGuest = format.name == attachAsLibvirt
			if err := format.check(r, to.isHere); err != nil {
				return err
			}
			host, err := to.resolve(a)
			if err != nil {
				return err
			}
			snapshot, err := r.fetchSnapshot(ctx, args...)
			if err != nil {
				return err
			}
			attachment, err := r.attachSnapshotAndWait(ctx, snapshot, host, to.isHere)
			if err != nil {
				return err
			}
			if r.printIfDryRun("attach %s to host %s", snapshotRef(snapshot), host) {
				return r.print(attachmentView.newRowResult(attachment))
			}
			listing := r.suggestCommand("cairn snapshot attachments %s -o wide", snapshot.GetId())
			return r.printAttachment(ctx, snapshotRef(snapshot), attachment, to.isHere, format, listing)
		},
	})
	to.addFlags(cmd, "connect it as a block device on this machine and print the device path")
	format.addFlags(cmd)
	return cmd
}

func (r *runner) attachSnapshotAndWait(ctx context.Context, snapshot *pb.Snapshot, host string, isHere bool) (*pb.Attachment, error) {
	in := &pb.AttachSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: snapshot.GetId(), Host: host, IsRelay: isHere}
	resp, err := r.AttachSnapshot(ctx, in)
	if err != nil {
		return nil, err
	}
	r.printNotes(snapshotRef(snapshot), resp.GetNotes())
	if err := r.waitForOperation(ctx, snapshotRef(snapshot), in, resp); err != nil || !r.shouldWait() {
		return resp.GetAttachment(), err
	}
	current, err := r.ListSnapshotAttachments(ctx, &pb.ListSnapshotAttachmentsRequest{Snapshot: snapshot.GetId()})
	return findUpdatedItem(resp.GetAttachment(), current.GetAttachments()), err
}

func (a *App) newSnapshotDetachCmd() *cobra.Command {
	var from attachTarget
	cmd := a.newCommand(commandSpec{
		use: "detach", args: snapshotArgs, short: "Detach a volume's snapshot from a host",
		long: `Detach a snapshot from a host. When the command returns, the URL no longer works. --here first disconnects the device that
cairn snapshot attach --here has created, unless it is in use.

` + snapshotArgsHelp,
		example:  "cairn snapshot detach volume/db before --here",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			host, err := from.resolve(a)
			if err != nil {
				return err
			}
			snapshot, err := r.fetchSnapshot(ctx, args...)
			if err != nil {
				return err
			}
			if from.isHere && !r.flags.change.dryRun {
				if err := attach.Disconnect(ctx, snapshot.GetId()); err != nil {
					return err
				}
			}
			resp, err := r.detachSnapshotAndWait(ctx, snapshot, host)
			if err != nil {
				return err
			}
			return r.printDetached(snapshotRef(snapshot), host, resp)
		},
	})
	from.addFlags(cmd, "disconnect its device on this machine first")
	return cmd
}

func (r *runner) detachSnapshotAndWait(ctx context.Context, snapshot *pb.Snapshot, host string) (*pb.DetachSnapshotResponse, error) {
	in := &pb.DetachSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: snapshot.GetId(), Host: host}
	resp, err := r.DetachSnapshot(ctx, in)
	if err != nil {
		return nil, err
	}
	return resp, r.waitForOperation(ctx, snapshotRef(snapshot), in, resp)
}

func (a *App) newSnapshotAttachmentsCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "attachments", args: snapshotArgs, short: "List the hosts that a volume's snapshot is attached to", features: withOutput | withProject | withStale,
		long: "List the hosts that a snapshot is attached to. -o wide shows the URLs with their secrets, if you may attach volumes.\n\n" + snapshotArgsHelp,
		run: func(ctx context.Context, r *runner, args []string) error {
			snapshot, err := r.fetchSnapshot(ctx, args...)
			if err != nil {
				return err
			}
			resp, err := r.ListSnapshotAttachments(ctx, &pb.ListSnapshotAttachmentsRequest{Snapshot: snapshot.GetId(), Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(attachmentView.newListResult(resp.GetAttachments(), snapshotRef(snapshot)+" is not attached to any host"))
		},
	})
}
