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
		{Header: "SHARE", Cell: func(_ format, s *pb.Snapshot) string { return s.GetShareName() }},
		{Header: "NAME", Cell: func(_ format, s *pb.Snapshot) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f format, s *pb.Snapshot) string { return f.size(s.GetSize()) }},
		{Header: "STATUS", Cell: func(_ format, s *pb.Snapshot) string { return health(s.GetStatus(), s.GetFault()) }},
		{Header: "AGE", Cell: func(f format, s *pb.Snapshot) string { return f.age(s.GetCreatedAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return s.GetId() }},
		{Header: "LOCATIONS", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return locations(s.GetLocations()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return fault(s.GetFault()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return pairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ format, s *pb.Snapshot) string { return oneLine(s.GetDescription()) }},
		{Header: "GROUP", Cell: func(_ format, s *pb.Snapshot) string { return s.GetGroupSnapshot() }},
		{Header: "USED", Wide: true, Cell: func(f format, s *pb.Snapshot) string { return f.used(s.GetUsage()) }},
		{Header: "EXCLUSIVE", Wide: true, Cell: func(f format, s *pb.Snapshot) string {
			if s.GetUsage() == nil || s.GetUsage().Exclusive == nil {
				return f.size(-1)
			}
			return f.size(s.GetUsage().GetExclusive())
		}},
	},
}

func snapshotPath(s *pb.Snapshot) string { return s.GetShareName() + "/" + s.GetName() }

func snapshotRef(s *pb.Snapshot) string { return string(cairn.KindSnapshot) + "/" + snapshotPath(s) }

// snapshotArgs name an existing snapshot: by share and name, or by one argument alone.
var snapshotArgs = []arg{anyShareArg, {"[SNAPSHOT]", completeSnapshots}}

const snapshotArgsHelp = "Name the snapshot by share and name, or by one argument: SHARE/SNAPSHOT or its ID.\nFor a volume, SHARE is volume/NAME."

func (a *App) snapshotCommands() *cobra.Command {
	return a.group("snapshot", "Snapshots of shares and volumes",
		a.snapshotCreate(), a.snapshotList(), a.snapshotShow(), a.snapshotDelete(),
		a.snapshotAllow(), a.snapshotDeny(), a.snapshotAccess(), a.snapshotManage(), a.snapshotUnmanage(), a.snapshotPrune())
}

// snapshotName splits what names a snapshot: the share, "" for an ID, and the name or ID.
func snapshotName(args ...string) (share, name string) {
	if len(args) > 1 {
		return bare(cairn.KindShare, args[0]), args[1]
	}
	path := bare(cairn.KindSnapshot, args[0])
	at := strings.LastIndex(path, "/") // the share may be volume/NAME
	return bare(cairn.KindShare, path[:max(at, 0)]), path[at+1:]
}

// snapshot finds a snapshot.
func (r *request) snapshot(ctx context.Context, args ...string) (*pb.Snapshot, error) {
	share, name := snapshotName(args...)
	answer, err := r.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: name, Share: share, Read: r.read()})
	return answer.GetSnapshot(), err
}

func (a *App) snapshotCreate() *cobra.Command {
	in := &pb.CreateSnapshotRequest{}
	var metadata keyValues
	cmd := a.command(spec{
		use: "create", args: []arg{anyShareArg, {name: "NAME"}}, short: "Create a snapshot of a share",
		long:    "Create a snapshot of a share at one moment, while clients write. Name a volume as volume/NAME.",
		example: "cairn snapshot create docs before\ncairn snapshot create volume/db before",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			if err := cairn.CheckName("snapshot", args[1]); err != nil {
				return err
			}
			in.Mutation, in.Share, in.Name, in.Metadata = r.mutation(), bare(cairn.KindShare, args[0]), args[1], metadata
			answer, err := r.CreateSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := answer.GetSnapshot()
			if !r.would("create %s", snapshotRef(snap)) {
				if snap, err = r.waitForSnapshot(ctx, snap, in, answer); err != nil {
					return err
				}
			}
			return r.print(snapshotView.row(snap))
		},
	})
	cmd.Flags().StringVar(&in.Description, "description", "", "free text")
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	return cmd
}

// waitForSnapshot is waitFor, and returns the snapshot as it is afterwards.
func (r *request) waitForSnapshot(ctx context.Context, snap *pb.Snapshot, request, response proto.Message) (*pb.Snapshot, error) {
	if err := r.waitFor(ctx, snapshotRef(snap), request, response); err != nil || !r.waits() {
		return snap, err
	}
	return r.snapshot(ctx, snap.GetId())
}

func (a *App) snapshotList() *cobra.Command {
	return a.command(spec{
		use: "list", args: []arg{{"[SHARE]", completeAnyShare}}, short: "List the snapshots of a share, or of all shares", takes: prints | inProject | reads,
		long: "List the snapshots of a share, oldest first, or of all shares of the project. Name a volume as volume/NAME.",
		run: func(ctx context.Context, r *request, args []string) error {
			in := &pb.ListSnapshotsRequest{Read: r.read()}
			none := r.ofProject("no snapshots")
			if len(args) > 0 {
				in.Share = bare(cairn.KindShare, args[0])
				none = "no snapshots of share " + in.Share
			}
			snapshots, err := r.snapshots(ctx, in)
			if err != nil {
				return err
			}
			return r.print(snapshotView.list(snapshots, none))
		},
	})
}

// snapshots are the snapshots of all pages.
func (r *request) snapshots(ctx context.Context, in *pb.ListSnapshotsRequest) ([]*pb.Snapshot, error) {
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

func (a *App) snapshotShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: snapshotArgs, short: "Show a snapshot", takes: prints | inProject | reads,
		long: "Show a snapshot.\n\n" + snapshotArgsHelp,
		run: func(ctx context.Context, r *request, args []string) error {
			share, name := snapshotName(args...)
			answer, err := r.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: name, Share: share, Read: r.readAll()})
			if err != nil {
				return err
			}
			return r.print(snapshotView.detail(answer.GetSnapshot()))
		},
	})
}

func (a *App) snapshotDelete() *cobra.Command {
	return a.command(spec{
		use: "delete", args: snapshotArgs, short: "Delete a snapshot", takes: prints | inProject | mutates | waits,
		long: "Delete a snapshot. The data of its share does not change.\n\n" + snapshotArgsHelp,
		run: func(ctx context.Context, r *request, args []string) error {
			share, name := snapshotName(args...)
			ref := string(cairn.KindSnapshot) + "/" + strings.TrimPrefix(share+"/"+name, "/")
			in := &pb.DeleteSnapshotRequest{Mutation: r.mutation(), Snapshot: name, Share: share}
			answer, err := r.DeleteSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("delete %s", ref) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			return r.print(sentence(ref, ref+" "+r.done("deleted", "is being deleted"), answer))
		},
	})
}

func (a *App) snapshotAllow() *cobra.Command {
	return a.command(spec{
		use: "allow", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, kindArg, whoArg}, short: "Give a client access to a snapshot",
		long: `Let a client mount a snapshot read-only at its own address, which cairn snapshot show prints. The access rules of the share do
not apply to snapshots.` + passwordHelp,
		example: "cairn snapshot allow docs before ip 10.0.0.0/8",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return allowAccess(ctx, r, r.target(args[0], args[1]), args[2], args[3], "ro")
		},
	})
}

func (a *App) snapshotDeny() *cobra.Command {
	return a.command(spec{
		use: "deny", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, {"KIND|RULE", kindArg.complete}, {name: "[WHO]"}},
		short: "Remove a client's access to a snapshot",
		long:  "Remove a client's access to a snapshot. Name the rule by kind and client, or by its ID.",
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return denyAccess(ctx, r, r.target(args[0], args[1]), args[2:])
		},
	})
}

func (a *App) snapshotAccess() *cobra.Command {
	return a.command(spec{
		use: "access", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}}, short: "List the clients that have access to a snapshot", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			return listAccess(ctx, r, r.target(args[0], args[1]))
		},
	})
}
