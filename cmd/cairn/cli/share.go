package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var shareView = view[*pb.Share]{
	ref: shareRef,
	columns: []Column[*pb.Share]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.Share) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Share) string { return f.formatSize(s.GetSize()) }},
		{Header: "STATUS", Cell: func(_ formatter, s *pb.Share) string { return formatStatus(s.GetManilaStatus(), s.GetFault()) }},
		{Header: "TYPE", Cell: func(_ formatter, s *pb.Share) string { return s.GetType() }},
		{Header: "POOL", Cell: func(_ formatter, s *pb.Share) string { return formatReplicaPools(s) }},
		{Header: "AGE", Cell: func(f formatter, s *pb.Share) string { return f.formatAge(s.GetCreatedAt()) }},
		{Header: "PROTOCOL", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetProtocol() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetId() }},
		{Header: "ADDRESS", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetServiceAddress() }},
		{Header: "LOCATIONS", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatLocations(s.GetLocations()) }},
		{Header: "TASK", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatTaskSummary(s.GetTask()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatFault(s.GetFault()) }},
		{Header: "SOURCE", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return cmp.Or(s.GetSourceSnapshot(), s.GetSourceShare()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatPairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return sanitizeLine(s.GetDescription()) }},
		{Header: "BOOTABLE", Wide: true, Cell: func(_ formatter, s *pb.Share) string {
			if kindOfShare(s) != volumes {
				return ""
			}
			return formatBool(s.GetBootable())
		}},
		{Header: "PROTECTED", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatBool(s.GetProtected()) }},
		{Header: "GROUP", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetGroup() }},
		{Header: "MOVE", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return formatTaskSummary(s.GetMove()) }},
		{Header: "USED", Wide: true, Cell: func(f formatter, s *pb.Share) string { return f.formatUsage(s.GetUsage()) }},
		{Header: "FULL", Wide: true, Cell: formatPercentFull},
		{Header: "LAG", Wide: true, Cell: formatStandbyLags},
		healthColumn[*pb.Share](),
		conditionsColumn[*pb.Share](),
		displayNameColumn[*pb.Share](),
		{Header: "NETWORK", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetNetwork() }},
		{Header: "SERVER", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetServer() }},
		{Header: "RESTRICTIONS", Wide: true, Cell: formatRestrictions},
		{Header: "REDUNDANCY", Wide: true, Cell: formatRedundancy},
		{Header: "BACKUPS", Wide: true, Cell: formatShareBackups},
		{Header: "ENCRYPTED", Wide: true, Cell: formatEncryption},
		{Header: "LOCKED-UNTIL", Wide: true, omitIfEmpty: true, Cell: lockedUntilColumn[*pb.Share]().Cell},
	},
}

func formatEncryption(_ formatter, s *pb.Share) string {
	text := formatBool(s.GetEncryptionKeyId() != "")
	for _, place := range s.GetPlaintext() {
		text += "\nplaintext remains in " + place
	}
	return text
}

var replicaView = view[*pb.Replica]{
	columns: []Column[*pb.Replica]{
		{Header: "REPLICA", Cell: func(_ formatter, r *pb.Replica) string { return r.GetNode() + "/" + r.GetPool() }},
		{Header: "STATE", Cell: func(_ formatter, r *pb.Replica) string { return r.GetState() }},
		{Header: "SETTLED", Cell: func(_ formatter, r *pb.Replica) string { return formatBool(r.GetSettled()) }},
		{Header: "EPOCH", Cell: func(_ formatter, r *pb.Replica) string { return formatInt(r.GetEpoch()) }},
		{Header: "ID", Cell: func(_ formatter, r *pb.Replica) string { return r.GetId() }},
		{Header: "READ-ONLY AT", Cell: func(_ formatter, r *pb.Replica) string { return formatLocations(r.GetLocations()) }},
		{Header: "LAG", Cell: formatReplicaLag},
		{Header: "FAULT", Cell: func(_ formatter, r *pb.Replica) string { return formatFault(r.GetFault()) }},
	},
}

// formatReplicaPools returns the pools of a share's replicas, one per line, the active replica
// first.
func formatReplicaPools(s *pb.Share) string {
	return strings.Join(mapToStrings(s.GetReplicas(), func(r *pb.Replica) string { return r.GetNode() + "/" + r.GetPool() }), "\n")
}

func (a *App) newShareCmd() *cobra.Command {
	n := fileShares
	return a.newParentCommand("share", "File shares",
		a.newShareCreateCmd(n), a.newShareListCmd(n), a.newShareShowCmd(n), a.newShareDeleteCmd(n), a.newShareRestoreCmd(n), a.newShareExtendCmd(n), a.newShareShrinkCmd(), a.newShareRevertCmd(n),
		a.newShareRenameCmd(n), a.newSharePromoteCmd(fileShares), a.newShareScrubCmd(), a.newShareMoveCmd(n), a.newShareSetCmd(n), a.newShareSetAddressCmd(fileShares), a.newShareTransferCmd(n), a.newShareAcceptCmd(n), a.newShareManageCmd(n), a.newShareUnmanageCmd(n),
		a.newShareOpenFilesCmd(), a.newShareCloseFilesCmd(), a.newShareImportCmd())
}

// shareArg is the argument that names an existing share.
var shareArg = arg{"SHARE", completeShares}

// anyShareArg is the argument that names an existing share, or a volume as volume/NAME.
var anyShareArg = arg{"SHARE", completeAnyShare}

func (a *App) newShareCreateCmd(n shareKind) *cobra.Command {
	in := &pb.CreateShareRequest{}
	var bytes sizeFlag
	var metadata keyValues
	var cmd *cobra.Command
	cmd = n.newCommand(a, commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a share",
		long: `Create a share and wait until it can be used.

You can repeat the command: the same name with the same specification is the same share. A different specification
causes a conflict. No client has access to a new share: see cairn access allow.

A share from a snapshot is a clone in the snapshot's pool, created instantly. If that pool is full, or not in --zone,
the data is copied to another pool of the same driver; the snapshot cannot be deleted until that is complete.

With --from the share starts with the current data of another share, which may be in use and does not change.`,
		example: `
cairn share create docs --size 10GiB
cairn share create copy --from docs
cairn share create copy --from-snapshot docs/before
cairn share create docs --size 10GiB --dry-run`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name, in.Size, in.Metadata = r.newMutationOptions(), args[0], int64(bytes), metadata
			if !cmd.Flags().Changed("replicas") {
				in.Replicas = 0 // The type decides.
			}
			return createShare(ctx, r, n, in)
		},
	})
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default with --from or --from-snapshot: that of the source)")
	typeHelp := n.adaptHelpText("share type")
	if n == volumes {
		typeHelp += "; the built-in types " + cairn.MirroredType + " and " + cairn.PairType + " replicate synchronously, and " + cairn.ReplicatedVolumeType + " asynchronously"
	} else {
		typeHelp += "; the built-in types " + cairn.MirroredShareType + " and " + cairn.PairShareType + " replicate NFS and SMB shares synchronously, and " + cairn.ReplicatedType + " any share asynchronously"
	}
	cmd.Flags().StringVar(&in.Type, "type", "", typeHelp+" (default: see cairn type list, or "+n.defaultType+")")
	cmd.Flags().StringVar(&in.Zone, "zone", "", "only pools of nodes in this zone")
	a.addAffinityFlags(cmd, &in.Near, &in.ApartFrom)
	const replicasHelp = "number of replicas, on different nodes; types created without replication_type allow only one, and default_replicas changes the default"
	if n == fileShares {
		cmd.Flags().Int32Var(&in.Replicas, "replicas", 1, replicasHelp+", which is 3 for "+cairn.MirroredShareType)
	} else {
		cmd.Flags().Int32Var(&in.Replicas, "replicas", 0, replicasHelp+" (default: 1, or 3 for a synchronous type such as "+cairn.MirroredType+", or 2 for "+cairn.PairType+")")
	}
	cmd.Flags().StringVar(&in.SourceShare, "from", "", n.adaptHelpText("start with the current data of another share: its `NAME` or ID"))
	cmd.Flags().StringVar(&in.SourceSnapshot, "from-snapshot", "", n.adaptHelpText("start with the data of a snapshot: `SHARE/SNAPSHOT` or its ID"))
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	mustRegisterCompletion(cmd, "type", a.completeFlag(completeTypes))
	mustRegisterCompletion(cmd, "zone", a.completeFlag(completeZones))
	mustRegisterCompletion(cmd, "from", a.completeFlag(n.nameCompleter()))
	mustRegisterCompletion(cmd, "from-snapshot", a.completeFlag(completeSnapshotPaths))
	n.addProtocolFlag(cmd, &in.Protocol)
	cmd.Flags().StringVar(&in.ServiceAddress, "service-address", "", "floating address for "+n.serviceAddressProtocols+" clients that follows the serving node, such as 10.0.0.9/24; for types with failover=auto")
	if n == fileShares {
		a.addNetworkFlag(cmd, &in.Network, "serve it over NFS or SMB in this share network (default: that of the source, or none)")
	}
	return cmd
}

func createShare(ctx context.Context, r *runner, n shareKind, in *pb.CreateShareRequest) error {
	in.Format = string(n.requestFormat)
	if n == fileShares && cairn.BuiltInType(in.GetType()) != nil {
		// As in the releases, a stored type decides the format. For a built-in type that is not
		// stored yet, the server explains a mismatch.
		_, err := r.GetType(ctx, &pb.GetTypeRequest{Name: in.GetType()})
		if errors.Is(err, cairn.ErrNotFound) {
			in.Format = string(n.format)
		} else if err != nil {
			return err
		}
	}
	if err := cairn.CheckName(string(n.kind), in.GetName()); err != nil {
		return err
	}
	if in.GetSourceShare() != "" && in.GetSourceSnapshot() != "" {
		return usagef("%s %s: give --from or --from-snapshot, not both", n.kind, in.GetName())
	}
	if in.GetSourceShare() != "" {
		if in.SourceShare = trimKindPrefix(n.kind, in.GetSourceShare()); strings.Contains(in.GetSourceShare(), "/") {
			return usagef("--from %s: want the name of a %s; for a snapshot use --from-snapshot %[1]s", in.GetSourceShare(), n.kind)
		}
		in.SourceShare = n.withKindPrefix(in.GetSourceShare())
	}
	if in.GetSize() == 0 && in.GetSourceSnapshot() == "" && in.GetSourceShare() == "" {
		return usagef("%s %s: --size is missing; give one, such as --size 10GiB", n.kind, in.GetName())
	}
	if in.GetSourceSnapshot() != "" {
		source, err := r.fetchSnapshot(ctx, n.addVolumePrefixToSnapshot(in.GetSourceSnapshot()))
		if err != nil {
			return err
		}
		in.SourceSnapshot = source.GetId()
	}
	if err := r.resolveNetworkFlag(ctx, &in.Network); err != nil {
		return err
	}
	resp, err := r.CreateShare(ctx, in)
	if err != nil {
		return err
	}
	share := resp.GetShare()
	r.printNotes(shareRef(share), resp.GetNotes())
	r.warnAboutPartialSector(shareRef(share), share.GetSize())
	switch {
	case resp.GetExisted():
		r.notef("%s exists already, with this specification", shareRef(share))
	case r.printIfDryRun("create %s (%s) on %s", shareRef(share), cairn.FormatSize(share.GetSize()), strings.ReplaceAll(formatReplicaPools(share), "\n", ", ")):
		r.noteSingleCopies(ctx, share)
		return r.print(shareView.newRowResult(share))
	}
	if err := r.waitForServerOf(ctx, share); err != nil {
		return err
	}
	if share, err = r.waitForShare(ctx, in, resp); err != nil {
		return err
	}
	if !resp.GetExisted() {
		r.noteSingleCopies(ctx, share)
	}
	if why := share.GetMove().GetReason(); why != "" {
		r.notef("%s: created in another pool, because the first one failed: %s", shareRef(share), why)
	}
	return r.print(shareView.newRowResult(share))
}

func (a *App) newShareListCmd(n shareKind) *cobra.Command {
	deleted, unplaced, usage, unencrypted, network := false, false, false, false, ""
	cmd := n.newCommand(a, commandSpec{
		use: "list", short: "List shares", features: withOutput | withProject | withStale,
		long: "List the shares of a project by name; --project '*' lists those of all projects.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			switch {
			case network != "" && (deleted || usage):
				return usagef("share list: --network cannot be combined with --deleted or --usage")
			case unplaced && (deleted || usage || network != ""):
				return usagef("%s list: --unplaced cannot be combined with another selection", n.kind)
			case unencrypted && (deleted || usage || unplaced):
				return usagef("%s list: --unencrypted cannot be combined with --deleted, --usage or --unplaced", n.kind)
			case unplaced:
				return r.printUnplacedShares(ctx, n)
			case deleted:
				return r.printDeletedShares(ctx, n)
			case usage:
				return r.printShareUsage(ctx, n)
			}
			if err := r.resolveNetworkFlag(ctx, &network); err != nil {
				return err
			}
			shares, err := r.listAllSharePages(ctx, &pb.ListSharesRequest{Format: string(n.format), Network: network})
			if err != nil {
				return err
			}
			none := "no shares"
			if unencrypted {
				shares, none = slices.DeleteFunc(shares, func(s *pb.Share) bool { return s.GetEncryptionKeyId() != "" }), "no unencrypted shares"
			}
			return r.print(shareView.newListResult(shares, r.appendProjectName(n.adaptHelpText(none))))
		},
	})
	cmd.Flags().BoolVar(&deleted, "deleted", false, n.adaptHelpText("list deleted shares that cairn share restore can bring back"))
	cmd.Flags().BoolVar(&unplaced, "unplaced", false, n.adaptHelpText("list the recorded requests that no pool fits; cairn share delete ID removes one"))
	cmd.Flags().BoolVar(&unencrypted, "unencrypted", false, n.adaptHelpText("list only the shares that are not encrypted"))
	cmd.Flags().BoolVar(&usage, "usage", false, n.adaptHelpText("list how full shares are, fullest first"))
	if n == fileShares {
		a.addNetworkFlag(cmd, &network, "only the shares in this share network")
	}
	return cmd
}

// listShares returns the current project's shares of the given format. An empty format matches all.
func (r *runner) listShares(ctx context.Context, format cairn.Format) ([]*pb.Share, error) {
	return r.listAllSharePages(ctx, &pb.ListSharesRequest{Format: string(format)})
}

func (r *runner) listAllSharePages(ctx context.Context, in *pb.ListSharesRequest) ([]*pb.Share, error) {
	in.Read = cmp.Or(in.Read, r.readOptions())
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

func (a *App) newShareShowCmd(n shareKind) *cobra.Command {
	return n.newCommand(a, commandSpec{
		use: "show", args: []arg{shareArg}, short: "Show a share with its locations, task and replicas", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetShare(ctx, &pb.GetShareRequest{Share: trimKindPrefix(cairn.KindShare, args[0]), Read: r.readOptionsWithUsage()})
			if err != nil {
				return err
			}
			res := shareView.newDetailResult(resp.GetShare())
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				if s := resp.GetShare(); s.GetMinCopies() > 0 {
					out.WriteString(describeCopies(kindOfShare(s) == volumes, s.GetReplicas(), s.GetMinCopies()) + "\n")
					out.WriteString(describeScrub(p.formatter, s.GetScrub()))
					mirrorView.writeTable(out, p, s.GetReplicas())
					return
				}
				replicaView.writeTable(out, p, resp.GetShare().GetReplicas())
			}
			return r.print(res)
		},
	})
}

// taskOutcomeText chooses the status text for a command that starts a task. For a dry run it
// returns "unchanged (dry run)". Otherwise it returns its first argument if the command waited for
// the task, and its second if not.
func (r *runner) taskOutcomeText(finished, pending string) string {
	switch {
	case r.flags.change.dryRun:
		return "unchanged (dry run)"
	case r.flags.change.wait:
		return finished
	}
	return pending
}
