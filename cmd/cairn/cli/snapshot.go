package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var snapshotView = view[*pb.Snapshot]{
	ref: snapshotRef,
	columns: []Column[*pb.Snapshot]{
		{Header: "SHARE", Cell: func(_ formatter, s *pb.Snapshot) string { return s.GetShareName() }},
		{Header: "NAME", Cell: func(_ formatter, s *pb.Snapshot) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Snapshot) string { return f.formatSize(s.GetSize()) }},
		{Header: "STATUS", Cell: func(_ formatter, s *pb.Snapshot) string { return formatStatus(s.GetStatus(), s.GetFault()) }},
		{Header: "AGE", Cell: func(f formatter, s *pb.Snapshot) string { return f.formatAge(s.GetCreatedAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return s.GetId() }},
		{Header: "LOCATIONS", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return formatLocations(s.GetLocations()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return formatFault(s.GetFault()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return formatPairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return sanitizeLine(s.GetDescription()) }},
		{Header: "GROUP", Cell: func(_ formatter, s *pb.Snapshot) string { return s.GetGroupSnapshot() }},
		{Header: "USED", Wide: true, Cell: func(f formatter, s *pb.Snapshot) string { return f.formatUsage(s.GetUsage()) }},
		{Header: "EXCLUSIVE", Wide: true, Cell: func(f formatter, s *pb.Snapshot) string {
			if s.GetUsage() == nil || s.GetUsage().Exclusive == nil {
				return f.formatSize(-1)
			}
			return f.formatSize(s.GetUsage().GetExclusive())
		}},
		displayNameColumn[*pb.Snapshot](),
		{Header: "ENCRYPTED", Wide: true, Cell: func(_ formatter, s *pb.Snapshot) string { return formatBool(s.GetEncryptionKeyId() != "") }},
		lockedUntilColumn[*pb.Snapshot](),
	},
}

func snapshotPath(s *pb.Snapshot) string { return s.GetShareName() + "/" + s.GetName() }

func snapshotRef(s *pb.Snapshot) string { return string(cairn.KindSnapshot) + "/" + snapshotPath(s) }

// snapshotArgs identify an existing snapshot, either as SHARE SNAPSHOT or in a single argument.
var snapshotArgs = []arg{anyShareArg, {"[SNAPSHOT]", completeSnapshots}}

const snapshotArgsHelp = "Name the snapshot by share and name, or by one argument: SHARE/SNAPSHOT or its ID.\nFor a volume, SHARE is volume/NAME."

func (a *App) newSnapshotCmd() *cobra.Command {
	return a.newParentCommand("snapshot", "Snapshots of shares and volumes",
		a.newSnapshotCreateCmd(), a.newSnapshotListCmd(), a.newSnapshotShowCmd(), a.newSnapshotDeleteCmd(), a.newSnapshotLockCmd(), a.newSnapshotMaxLockCmd(),
		a.newSnapshotFilesCmd(), a.newSnapshotDownloadCmd(), a.newSnapshotRestoreFilesCmd(), a.newSnapshotAttachCmd(), a.newSnapshotDetachCmd(), a.newSnapshotAttachmentsCmd(),
		a.newSnapshotAllowCmd(), a.newSnapshotDenyCmd(), a.newSnapshotAccessCmd(), a.newSnapshotManageCmd(), a.newSnapshotUnmanageCmd(), a.newSnapshotPruneCmd())
}

// parseSnapshotArgs returns the share and the snapshot name that args specify. For a snapshot ID,
// share is empty.
func parseSnapshotArgs(args ...string) (share, name string) {
	if len(args) > 1 {
		return trimKindPrefix(cairn.KindShare, args[0]), args[1]
	}
	path := trimKindPrefix(cairn.KindSnapshot, args[0])
	at := strings.LastIndex(path, "/") // The share part may be volume/NAME.
	return trimKindPrefix(cairn.KindShare, path[:max(at, 0)]), path[at+1:]
}

// fetchSnapshot returns the snapshot that args specify.
func (r *runner) fetchSnapshot(ctx context.Context, args ...string) (*pb.Snapshot, error) {
	share, name := parseSnapshotArgs(args...)
	resp, err := r.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: name, Share: share, Read: r.readOptions()})
	return resp.GetSnapshot(), err
}

func (a *App) newSnapshotCreateCmd() *cobra.Command {
	in := &pb.CreateSnapshotRequest{}
	var metadata keyValues
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{anyShareArg, {name: "NAME"}}, short: "Create a snapshot of a share or volume",
		long:     "Create a point-in-time snapshot of a share while clients write.",
		example:  "cairn snapshot create docs before\ncairn snapshot create volume/db before",
		features: withOutput | withProject | withDryRun | withWait | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := cairn.CheckName("snapshot", args[1]); err != nil {
				return err
			}
			if err := r.checkClusterSupportsLock(ctx, in.GetLockSeconds()); err != nil {
				return err
			}
			in.Mutation, in.Share, in.Name, in.Metadata = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0]), args[1], metadata
			resp, err := r.CreateSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := resp.GetSnapshot()
			if !r.printIfDryRun("create %s", snapshotRef(snap)) {
				if snap, err = r.waitForSnapshot(ctx, snap, in, resp); err != nil {
					return err
				}
			}
			return r.print(snapshotView.newRowResult(snap))
		},
	})
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	addLockFlag(cmd, &in.LockSeconds, "the snapshot")
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	return cmd
}

// waitForSnapshot waits for the operation that a request started, and returns the updated snapshot.
func (r *runner) waitForSnapshot(ctx context.Context, snap *pb.Snapshot, request, response proto.Message) (*pb.Snapshot, error) {
	if err := r.waitForOperation(ctx, snapshotRef(snap), request, response); err != nil || !r.shouldWait() {
		return snap, err
	}
	return r.fetchSnapshot(ctx, snap.GetId())
}

func (a *App) newSnapshotListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", args: []arg{{"[SHARE]", completeAnyShare}}, short: "List the snapshots of one share or volume, or of all", features: withOutput | withProject | withStale | withVolumes,
		long: "List the snapshots of a share, oldest first, or of all shares of the project.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.ListSnapshotsRequest{Read: r.readOptions()}
			none := r.appendProjectName("no snapshots")
			if len(args) > 0 {
				in.Share = trimKindPrefix(cairn.KindShare, args[0])
				none = "no snapshots of " + strings.Replace(shareNameToRef(in.Share), "/", " ", 1)
			}
			snapshots, err := r.listSnapshots(ctx, in)
			if err != nil {
				return err
			}
			return r.print(snapshotView.newListResult(snapshots, none))
		},
	})
}

// listSnapshots returns the snapshots from all pages of the listing.
func (r *runner) listSnapshots(ctx context.Context, in *pb.ListSnapshotsRequest) ([]*pb.Snapshot, error) {
	var all []*pb.Snapshot
	for {
		page, err := r.ListSnapshots(ctx, in)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetSnapshots()...)
		if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
			return all, nil
		}
	}
}

func (a *App) newSnapshotShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: snapshotArgs, short: "Show a snapshot", features: withOutput | withProject | withStale,
		long: "Show a snapshot.\n\n" + snapshotArgsHelp,
		run: func(ctx context.Context, r *runner, args []string) error {
			share, name := parseSnapshotArgs(args...)
			resp, err := r.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: name, Share: share, Read: r.readOptionsWithUsage()})
			if err != nil {
				return err
			}
			return r.print(snapshotView.newDetailResult(resp.GetSnapshot()))
		},
	})
}

func (a *App) newSnapshotDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: snapshotArgs, short: "Delete a snapshot", features: withOutput | withProject | withDryRun | withWait,
		long: "Delete a snapshot. The data of its share does not change.\n\n" + snapshotArgsHelp,
		run: func(ctx context.Context, r *runner, args []string) error {
			share, name := parseSnapshotArgs(args...)
			ref := string(cairn.KindSnapshot) + "/" + strings.TrimPrefix(share+"/"+name, "/")
			in := &pb.DeleteSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: name, Share: share}
			resp, err := r.DeleteSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.printIfDryRun("delete %s", ref) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("deleted", "is being deleted"), resp))
		},
	})
}

func (a *App) newSnapshotAllowCmd() *cobra.Command {
	var password passwordFlags
	return password.addTo(a.newCommand(commandSpec{
		use: "allow", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, kindArg, whoArg}, short: "Give a client access to a snapshot",
		long: `Let a client mount a snapshot read-only at its own address, which cairn snapshot show prints. The access rules of the share do
not apply to snapshots.` + passwordHelp,
		example:  "cairn snapshot allow docs before ip 10.0.0.0/8",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return allowAccess(ctx, r, r.newAccessRuleTarget(args[0], args[1]), args[2], args[3], "ro", &password)
		},
	}))
}

func (a *App) newSnapshotDenyCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "deny", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, {"KIND|RULE", kindArg.complete}, {name: "[WHO]"}},
		short:    "Remove a client's access to a snapshot",
		long:     "Remove a client's access to a snapshot. Name the rule by kind and client, or by its ID.",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return denyAccess(ctx, r, r.newAccessRuleTarget(args[0], args[1]), args[2:])
		},
	})
}

func (a *App) newSnapshotAccessCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "access", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}}, short: "List the clients that have access to a snapshot", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			return listAccess(ctx, r, r.newAccessRuleTarget(args[0], args[1]))
		},
	})
}
