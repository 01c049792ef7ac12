package cli

import (
	"bytes"
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var shareView = view[*pb.Share]{
	ref: shareRef,
	columns: []Column[*pb.Share]{
		{Header: "NAME", Cell: func(_ format, s *pb.Share) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f format, s *pb.Share) string { return f.size(s.GetSize()) }},
		{Header: "STATUS", Cell: func(_ format, s *pb.Share) string { return health(s.GetManilaStatus(), s.GetFault()) }},
		{Header: "TYPE", Cell: func(_ format, s *pb.Share) string { return s.GetType() }},
		{Header: "POOL", Cell: func(_ format, s *pb.Share) string { return poolsOf(s) }},
		{Header: "AGE", Cell: func(f format, s *pb.Share) string { return f.age(s.GetCreatedAt()) }},
		{Header: "PROTOCOL", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetProtocol() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetId() }},
		{Header: "ADDRESS", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetServiceAddress() }},
		{Header: "LOCATIONS", Wide: true, Cell: func(_ format, s *pb.Share) string { return locations(s.GetLocations()) }},
		{Header: "TASK", Wide: true, Cell: func(_ format, s *pb.Share) string { return taskWords(s.GetTask()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ format, s *pb.Share) string { return fault(s.GetFault()) }},
		{Header: "SOURCE", Wide: true, Cell: func(_ format, s *pb.Share) string { return cmp.Or(s.GetSourceSnapshot(), s.GetSourceShare()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ format, s *pb.Share) string { return pairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ format, s *pb.Share) string { return oneLine(s.GetDescription()) }},
		{Header: "BOOTABLE", Wide: true, Cell: func(_ format, s *pb.Share) string {
			if nounOf(s) != volumes {
				return ""
			}
			return yesNo(s.GetBootable())
		}},
		{Header: "PROTECTED", Wide: true, Cell: func(_ format, s *pb.Share) string { return yesNo(s.GetProtected()) }},
		{Header: "GROUP", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetGroup() }},
		{Header: "MOVE", Wide: true, Cell: func(_ format, s *pb.Share) string { return taskWords(s.GetMove()) }},
		{Header: "USED", Wide: true, Cell: func(f format, s *pb.Share) string { return f.used(s.GetUsage()) }},
		{Header: "FULL", Wide: true, Cell: fullness},
		{Header: "LAG", Wide: true, Cell: lags},
		healthColumn[*pb.Share](),
		conditionsColumn[*pb.Share](),
	},
}

var replicaView = view[*pb.Replica]{
	columns: []Column[*pb.Replica]{
		{Header: "REPLICA", Cell: func(_ format, r *pb.Replica) string { return r.GetNode() + "/" + r.GetPool() }},
		{Header: "STATE", Cell: func(_ format, r *pb.Replica) string { return r.GetState() }},
		{Header: "SETTLED", Cell: func(_ format, r *pb.Replica) string { return yesNo(r.GetSettled()) }},
		{Header: "EPOCH", Cell: func(_ format, r *pb.Replica) string { return number(r.GetEpoch()) }},
		{Header: "ID", Cell: func(_ format, r *pb.Replica) string { return r.GetId() }},
		{Header: "READ-ONLY AT", Cell: func(_ format, r *pb.Replica) string { return locations(r.GetLocations()) }},
		{Header: "LAG", Cell: replicaLag},
		{Header: "FAULT", Cell: func(_ format, r *pb.Replica) string { return fault(r.GetFault()) }},
	},
}

// poolsOf are the places of a share's replicas, the active one first.
func poolsOf(s *pb.Share) string {
	return strings.Join(collect(s.GetReplicas(), func(r *pb.Replica) string { return r.GetNode() + "/" + r.GetPool() }), "\n")
}

func (a *App) share() *cobra.Command {
	n := fileShares
	return a.group("share", "File shares",
		a.shareCreate(n), a.shareList(n), a.shareShow(n), a.shareDelete(n), a.shareRestore(n), a.shareExtend(n), a.shareShrink(), a.shareRevert(n),
		a.shareRename(n), a.sharePromote(), a.shareMove(n), a.shareSet(n), a.shareSetAddress(), a.shareTransfer(n), a.shareAccept(n), a.shareManage(n), a.shareUnmanage(n))
}

// shareArg is the argument that names an existing share.
var shareArg = arg{"SHARE", completeShares}

// anyShareArg is that of commands that take volume/NAME, too.
var anyShareArg = arg{"SHARE", completeAnyShare}

func (a *App) shareCreate(n noun) *cobra.Command {
	in := &pb.CreateShareRequest{}
	var bytes size
	var metadata keyValues
	cmd := n.command(a, spec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a share",
		long: `Create a share and wait until it can be used.

You can repeat the command: the same name with the same specification is the same share. Another specification is a conflict.
No client has access to a new share: see cairn access allow.

A share from a snapshot is a clone in the snapshot's pool, created at once. If that pool is full, or not in --zone, the data is
copied to another pool of the same driver; the snapshot cannot be deleted until that is complete.

With --from the share starts with the current data of another share, which may be in use and does not change.`,
		example: `
cairn share create docs --size 10GiB
cairn share create copy --from docs
cairn share create copy --from-snapshot docs/before
cairn share create docs --size 10GiB --dry-run`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Name, in.Size, in.Metadata = r.mutation(), args[0], int64(bytes), metadata
			return createShare(ctx, r, n, in)
		},
	})
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default with --from or --from-snapshot: that of the source)")
	cmd.Flags().StringVar(&in.Type, "type", "", n.text("share type")+" (default: "+n.defaultType+")")
	cmd.Flags().StringVar(&in.Zone, "zone", "", "only pools of nodes in this zone")
	a.besideFlags(cmd, &in.Near, &in.ApartFrom)
	cmd.Flags().Int32Var(&in.Replicas, "replicas", 1, "number of replicas, on different nodes; types created without replication_type allow only one")
	cmd.Flags().StringVar(&in.SourceShare, "from", "", n.text("start with the current data of another share: its `NAME` or ID"))
	cmd.Flags().StringVar(&in.SourceSnapshot, "from-snapshot", "", n.text("start with the data of a snapshot: `SHARE/SNAPSHOT` or its ID"))
	cmd.Flags().StringVar(&in.Description, "description", "", "free text")
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	mustComplete(cmd, "type", a.completeFlag(completeTypes))
	mustComplete(cmd, "zone", a.completeFlag(completeZones))
	mustComplete(cmd, "from", a.completeFlag(n.complete()))
	mustComplete(cmd, "from-snapshot", a.completeFlag(completeSnapshotPaths))
	n.protocolFlag(cmd, &in.Protocol)
	cmd.Flags().StringVar(&in.ServiceAddress, "service-address", "", "address where clients of "+n.moving+" find it, whichever node serves it, such as 10.0.0.9/24; for types with failover=auto")
	return cmd
}

func createShare(ctx context.Context, r *request, n noun, in *pb.CreateShareRequest) error {
	in.Format = string(n.asked)
	if err := cairn.CheckName(string(n.kind), in.GetName()); err != nil {
		return err
	}
	if in.GetSourceShare() != "" && in.GetSourceSnapshot() != "" {
		return usagef("%s %s: give --from or --from-snapshot, not both", n.kind, in.GetName())
	}
	if in.GetSourceShare() != "" {
		if in.SourceShare = bare(n.kind, in.GetSourceShare()); strings.Contains(in.GetSourceShare(), "/") {
			return usagef("--from %s: want the name of a %s; for a snapshot use --from-snapshot %[1]s", in.GetSourceShare(), n.kind)
		}
		in.SourceShare = n.ref(in.GetSourceShare())
	}
	if in.GetSize() == 0 && in.GetSourceSnapshot() == "" && in.GetSourceShare() == "" {
		return usagef("%s %s: --size is missing; give one, such as --size 10GiB", n.kind, in.GetName())
	}
	if in.GetSourceSnapshot() != "" {
		source, err := r.snapshot(ctx, n.snapshot(in.GetSourceSnapshot()))
		if err != nil {
			return err
		}
		in.SourceSnapshot = source.GetId()
	}
	answer, err := r.CreateShare(ctx, in)
	if err != nil {
		return err
	}
	share := answer.GetShare()
	for _, note := range answer.GetNotes() {
		r.notef("%s: %s", shareRef(share), note)
	}
	switch {
	case answer.GetExisted():
		r.notef("%s exists already, with this specification", shareRef(share))
	case r.would("create %s (%s) on %s", shareRef(share), cairn.FormatSize(share.GetSize()), poolsOf(share)):
		return r.print(shareView.row(share))
	}
	if share, err = r.waitForShare(ctx, in, answer); err != nil {
		return err
	}
	if why := share.GetMove().GetReason(); why != "" {
		r.notef("%s: created in another pool, because the first one failed: %s", shareRef(share), why)
	}
	return r.print(shareView.row(share))
}

func (a *App) shareList(n noun) *cobra.Command {
	deleted, usage := false, false
	cmd := n.command(a, spec{
		use: "list", short: "List shares", takes: prints | inProject | reads,
		long: "List the shares of a project by name; --project '*' lists those of all projects.",
		run: func(ctx context.Context, r *request, _ []string) error {
			switch {
			case deleted:
				return r.listDeleted(ctx, n)
			case usage:
				return r.listUsage(ctx, n)
			}
			shares, err := r.shares(ctx, n.format)
			if err != nil {
				return err
			}
			return r.print(shareView.list(shares, r.ofProject(n.text("no shares"))))
		},
	})
	cmd.Flags().BoolVar(&deleted, "deleted", false, n.text("list deleted shares that cairn share restore can bring back"))
	cmd.Flags().BoolVar(&usage, "usage", false, n.text("list how full shares are, fullest first"))
	return cmd
}

// shares are all shares of the project with that format; "" is any.
func (r *request) shares(ctx context.Context, format cairn.Format) ([]*pb.Share, error) {
	return r.allShares(ctx, &pb.ListSharesRequest{Format: string(format)})
}

func (r *request) allShares(ctx context.Context, in *pb.ListSharesRequest) ([]*pb.Share, error) {
	in.Read = cmp.Or(in.Read, r.read())
	for all := []*pb.Share(nil); ; {
		page, err := r.ListShares(ctx, in)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetShares()...)
		if in.PageToken = page.GetNextPageToken(); in.GetPageToken() == "" {
			return all, nil
		}
	}
}

func (a *App) shareShow(n noun) *cobra.Command {
	return n.command(a, spec{
		use: "show", args: []arg{shareArg}, short: "Show a share with its locations, task and replicas", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			answer, err := r.GetShare(ctx, &pb.GetShareRequest{Share: bare(cairn.KindShare, args[0]), Read: r.readAll()})
			if err != nil {
				return err
			}
			res := shareView.detail(answer.GetShare())
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				replicaView.table(out, p, answer.GetShare().GetReplicas())
			}
			return r.print(res)
		},
	})
}

// done is how a command that removes something reports: past tense only when it has been waited for.
func (r *request) done(waited, decided string) string {
	switch {
	case r.flags.change.dryRun:
		return "unchanged (dry run)"
	case r.flags.change.wait:
		return waited
	}
	return decided
}
