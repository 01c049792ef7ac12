package cli

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var quotaView = view[*pb.Quota]{
	ref: quotaRef,
	columns: withScopedLimits([]Column[*pb.Quota]{
		{Header: "PROJECT", Cell: func(_ formatter, q *pb.Quota) string { return q.GetProject() }},
		{Header: "SHARES", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatQuota(q.GetUsage().GetShares(), q.GetLimits().GetShares(), formatInt)
		}},
		{Header: "SIZE", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatQuota(q.GetUsage().GetBytes(), q.GetLimits().GetBytes(), f.formatSize)
		}},
		{Header: "SNAPSHOTS", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatQuota(q.GetUsage().GetSnapshots(), q.GetLimits().GetSnapshots(), formatInt)
		}},
		{Header: "SNAPSHOT-SIZE", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatQuota(q.GetUsage().GetSnapshotBytes(), q.GetLimits().GetSnapshotBytes(), f.formatSize)
		}},
		{Header: "VOLUMES", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatVolumeQuota(q.GetVolumeUsage().GetShares(), volumeLimits(q).Volumes, formatInt)
		}},
		{Header: "VOLUME-SIZE", Cell: func(f formatter, q *pb.Quota) string {
			return f.formatVolumeQuota(q.GetVolumeUsage().GetBytes(), volumeLimits(q).Bytes, f.formatSize)
		}},
		{Header: "VOLUME-SNAPSHOTS", Wide: true, Cell: func(f formatter, q *pb.Quota) string {
			return f.formatVolumeQuota(q.GetVolumeUsage().GetSnapshots(), volumeLimits(q).Snapshots, formatInt)
		}},
		{Header: "VOLUME-SNAPSHOT-SIZE", Wide: true, Cell: func(f formatter, q *pb.Quota) string {
			return f.formatVolumeQuota(q.GetVolumeUsage().GetSnapshotBytes(), volumeLimits(q).SnapshotBytes, f.formatSize)
		}},
		{Header: "RECORDS", Wide: true, Cell: func(f formatter, q *pb.Quota) string {
			return f.formatMetadataQuota(q, (*pb.Footprint).GetRecords, formatInt)
		}},
		{Header: "METADATA", Wide: true, Cell: func(f formatter, q *pb.Quota) string {
			return f.formatMetadataQuota(q, (*pb.Footprint).GetMetadataBytes, f.formatSize)
		}},
		{Header: "LIMITS", Wide: true, Cell: formatter.formatScopedLimits},
	}),
}

func quotaRef(q *pb.Quota) string { return string(cairn.KindQuota) + "/" + q.GetProject() }

// formatQuota formats usage against a limit, as in "3/10" or "3/unlimited".
func (f formatter) formatQuota(used, limit int64, render func(int64) string) string {
	switch {
	case f.exact:
		return formatInt(used) + "/" + formatInt(limit)
	case limit == cairn.Unlimited:
		return render(used) + "/unlimited"
	}
	return render(used) + "/" + render(limit)
}

// formatVolumeQuota is like formatQuota for volumes. A nil limit means that volumes count against
// the share limit.
func (f formatter) formatVolumeQuota(used int64, limit *int64, render func(int64) string) string {
	switch {
	case limit != nil:
		return f.formatQuota(used, *limit, render)
	case f.exact:
		return formatInt(used) + "/" + sharedLimit
	}
	return render(used) + "/" + sharedLimit
}

// formatMetadataQuota formats the count or size of a project's metadata records against its limit,
// as in "3/10". It returns "" for older servers, which do not report these values.
func (f formatter) formatMetadataQuota(q *pb.Quota, amount func(*pb.Footprint) int64, render func(int64) string) string {
	if q.GetFootprintLimits() == nil {
		return ""
	}
	return f.formatQuota(amount(q.GetFootprint()), amount(q.GetFootprintLimits()), render)
}

// volumeLimits returns the quota's volume limits. They are empty for servers of the first release.
func volumeLimits(q *pb.Quota) *pb.VolumeLimits {
	if limits := q.GetVolumeLimits(); limits != nil {
		return limits
	}
	return &pb.VolumeLimits{}
}

// sharedLimit is displayed as the volume quota when volumes have no limit of their own and count
// against the quota for shares.
const sharedLimit = "shared"

func (a *App) newQuotaCmd() *cobra.Command {
	return a.newParentCommand("quota", "Limits of projects", a.newQuotaShowCmd(), a.newQuotaSetCmd(), a.newQuotaListCmd())
}

func (a *App) newQuotaShowCmd() *cobra.Command {
	limits := &pb.ListLimitsRequest{}
	cmd := a.newCommand(commandSpec{
		use: "show", args: []arg{{"[PROJECT]", completeProjects}}, short: "Show usage and limits of a project", features: withOutput | withStale | withProjectArg,
		long: "Show usage and limits of a project (default: your own).",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.GetQuotaRequest{Read: r.readOptions()}
			if len(args) > 0 {
				in.Project = trimKindPrefix(cairn.KindQuota, args[0])
			}
			if limits.Defaults || limits.User != "" {
				limits.Project, limits.Read = in.Project, in.Read
				resp, err := r.ListLimits(ctx, limits)
				if err != nil {
					return err
				}
				shown := slices.DeleteFunc(resp.GetLimits(), func(l *pb.Limit) bool { return l.GetUser() != limits.User })
				return r.print(limitView.newListResult(shown, "no limits and no usage"))
			}
			resp, err := r.GetQuota(ctx, in)
			if err != nil {
				return err
			}
			return r.print(quotaView.newDetailResult(resp.GetQuota()))
		},
	})
	cmd.Flags().StringVar(&limits.User, "user", "", "show the usage and limits of this user in the project")
	cmd.Flags().BoolVar(&limits.Defaults, "defaults", false, "show the limits of the projects that have none of their own")
	return cmd
}

func (a *App) newQuotaListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the projects with their usage and limits", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ListQuotas(ctx, &pb.ListQuotasRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(quotaView.newListResult(resp.GetQuotas(), "no project has limits, shares or volumes"))
		},
	})
}

func (a *App) newQuotaSetCmd() *cobra.Command {
	in, options := &pb.SetQuotaRequest{}, &limitOptions{}
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{{"[PROJECT]", completeProjects}}, short: "Change limits of a project",
		long: `Change limits of a project. Limits that you do not give stay as they are, and existing shares are not affected.

Volumes count against the share limits until they have limits of their own: with --volumes 10 a project may have 10 volumes in
addition to its shares. --volumes shared removes that limit again. The other volume limits work the same way.

--user and --type set limits inside the project, which apply in addition to the project's. --defaults, without a project,
sets the limits of all projects that have none of their own. These three never count volumes as shares.

--records and --metadata bound what the project's members add to the state that every node keeps in memory. They also
apply to a project without a quota: 100000 records and 32MiB. Shares, volumes, snapshots, access rules, attachments,
groups and group snapshots count as records, even in the recycle bin.`,
		example: `
cairn quota set team-a --shares 20 --size 1TiB --snapshots unlimited
cairn quota set team-a --volumes 10 --volume-size 500GiB
cairn quota set team-a --user ann --size 100GiB --max-share-size 20GiB
cairn quota set --defaults --shares 50 --volumes 50`,
		features:     withOutput | withDryRun,
		namedProject: func(args []string) string { return trimKindPrefix(cairn.KindQuota, strings.Join(args, "")) },
		run: func(ctx context.Context, r *runner, args []string) error {
			if options.defaults == (len(args) > 0) {
				return usagef("quota: give either a project or --defaults")
			}
			if len(args) > 0 {
				in.Project = trimKindPrefix(cairn.KindQuota, args[0])
			}
			return r.setQuota(ctx, in, options)
		},
	})
	options.addFlags(cmd.Flags())
	cmd.Flags().Var(newLimitFlag(cairn.QuotaShares, &in.Shares), "shares", "number of shares, unlimited, or default")
	cmd.Flags().Var(newLimitFlag(cairn.QuotaSize, &in.Bytes), "size", "total size of shares, unlimited, or default")
	cmd.Flags().Var(newLimitFlag(cairn.QuotaSnapshots, &in.Snapshots), "snapshots", "number of snapshots, unlimited, or default")
	cmd.Flags().Var(newLimitFlag(cairn.QuotaSnapshotSize, &in.SnapshotBytes), "snapshot-size", "total size of snapshots, each counted at its share's size, unlimited, or default")
	cmd.Flags().Var(&limitFlag{&in.Volumes, withUnsetKeyword(sharedLimit, parseCount)}, "volumes", "number of volumes, unlimited, or shared")
	cmd.Flags().Var(&limitFlag{&in.VolumeBytes, withUnsetKeyword(sharedLimit, parseQuotaSizeLimit)}, "volume-size", "total size of volumes, unlimited, or shared")
	cmd.Flags().Var(&limitFlag{&in.VolumeSnapshots, withUnsetKeyword(sharedLimit, parseCount)}, "volume-snapshots", "number of snapshots of volumes, unlimited, or shared")
	cmd.Flags().Var(&limitFlag{&in.VolumeSnapshotBytes, withUnsetKeyword(sharedLimit, parseQuotaSizeLimit)}, "volume-snapshot-size", "total size of volume snapshots, each counted at its volume's size, unlimited, or shared")
	cmd.Flags().Var(&limitFlag{&in.Records, withUnsetKeyword("default", parseCount)}, "records", "number of records, unlimited, or default")
	cmd.Flags().Var(&limitFlag{&in.MetadataBytes, withUnsetKeyword("default", parseQuotaSizeLimit)}, "metadata", "total size of the records' names, descriptions and metadata, unlimited, or default")
	return cmd
}

// setQuota sends the scoped limits first, so that a cluster that lacks them changes nothing.
func (r *runner) setQuota(ctx context.Context, in *pb.SetQuotaRequest, options *limitOptions) error {
	limits, err := options.takeLimits(in)
	if err != nil {
		return err
	}
	hasQuota := cmp.Or(in.Shares, in.Bytes, in.Snapshots, in.SnapshotBytes, in.Volumes, in.VolumeBytes, in.VolumeSnapshots, in.VolumeSnapshotBytes, in.Records, in.MetadataBytes) != nil
	if !hasQuota && limits == nil {
		return usagef("quota %s: nothing to set; give --shares, --size, --snapshots, --snapshot-size, --volumes, --volume-size, --records or --metadata", cmp.Or(in.Project, "defaults"))
	}
	if limits != nil {
		resp, err := r.SetLimits(ctx, &pb.SetLimitsRequest{Mutation: r.newMutationOptions(), Project: in.Project, Defaults: options.defaults, Limits: limits})
		if err != nil {
			return err
		}
		if !hasQuota {
			if r.printIfDryRun("change %s/%s", cairn.KindQuota, cmp.Or(in.Project, "defaults")); r.flags.change.dryRun {
				return nil // The response has the unchanged limits.
			}
			shown := slices.DeleteFunc(resp.GetLimits(), func(l *pb.Limit) bool { return !l.GetOwn() && l.GetLimit() == cairn.Unlimited })
			return r.print(limitView.newListResult(shown, "no limits"))
		}
	}
	in.Mutation = r.newMutationOptions()
	resp, err := r.SetQuota(ctx, in)
	if err != nil {
		return err
	}
	r.printIfDryRun("change %s", quotaRef(resp.GetQuota()))
	return r.print(quotaView.newRowResult(resp.GetQuota()))
}

// withUnsetKeyword wraps a parser of quota limits so that it also accepts the given keyword, which
// means "remove the limit". The keyword parses as cairn.UnsetLimit.
func withUnsetKeyword(word string, parse func(string) (int64, error)) func(string) (int64, error) {
	return func(text string) (int64, error) {
		if text == word {
			return cairn.UnsetLimit, nil
		}
		return parse(text)
	}
}

// limitFlag is a flag value for a quota limit. It writes the parsed limit to a field of the
// request, which stays nil unless the flag is given.
type limitFlag struct {
	field **int64
	parse func(string) (int64, error)
}

func (l *limitFlag) String() string {
	if l.field == nil || *l.field == nil {
		return ""
	}
	return formatInt(**l.field)
}

func (l *limitFlag) Type() string { return "LIMIT" }

func (l *limitFlag) Set(text string) error {
	n := cairn.Unlimited
	if text != "unlimited" && strings.Trim(text, "0") != "" {
		var err error
		if n, err = l.parse(text); err != nil {
			return trimErrInvalidSuffix(err)
		}
	} else if text != "unlimited" {
		n = 0 // Zero is an invalid size but a valid limit.
	}
	*l.field = &n
	return nil
}

func parseCount(text string) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 {
		return 0, usagef("%q: want a number, or unlimited", text)
	}
	return n, nil
}
