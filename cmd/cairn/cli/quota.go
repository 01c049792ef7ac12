package cli

import (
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
	columns: []Column[*pb.Quota]{
		{Header: "PROJECT", Cell: func(_ format, q *pb.Quota) string { return q.GetProject() }},
		{Header: "SHARES", Cell: func(f format, q *pb.Quota) string {
			return f.of(q.GetUsage().GetShares(), q.GetLimits().GetShares(), number)
		}},
		{Header: "SIZE", Cell: func(f format, q *pb.Quota) string {
			return f.of(q.GetUsage().GetBytes(), q.GetLimits().GetBytes(), f.size)
		}},
		{Header: "SNAPSHOTS", Cell: func(f format, q *pb.Quota) string {
			return f.of(q.GetUsage().GetSnapshots(), q.GetLimits().GetSnapshots(), number)
		}},
		{Header: "SNAPSHOT-SIZE", Cell: func(f format, q *pb.Quota) string {
			return f.of(q.GetUsage().GetSnapshotBytes(), q.GetLimits().GetSnapshotBytes(), f.size)
		}},
		{Header: "VOLUMES", Cell: func(f format, q *pb.Quota) string {
			return f.ofVolumes(q.GetVolumeUsage().GetShares(), volumeLimits(q).Volumes, number)
		}},
		{Header: "VOLUME-SIZE", Cell: func(f format, q *pb.Quota) string {
			return f.ofVolumes(q.GetVolumeUsage().GetBytes(), volumeLimits(q).Bytes, f.size)
		}},
		{Header: "VOLUME-SNAPSHOTS", Wide: true, Cell: func(f format, q *pb.Quota) string {
			return f.ofVolumes(q.GetVolumeUsage().GetSnapshots(), volumeLimits(q).Snapshots, number)
		}},
		{Header: "VOLUME-SNAPSHOT-SIZE", Wide: true, Cell: func(f format, q *pb.Quota) string {
			return f.ofVolumes(q.GetVolumeUsage().GetSnapshotBytes(), volumeLimits(q).SnapshotBytes, f.size)
		}},
		{Header: "RECORDS", Wide: true, Cell: func(f format, q *pb.Quota) string {
			return f.ofFootprint(q, (*pb.Footprint).GetRecords, number)
		}},
		{Header: "METADATA", Wide: true, Cell: func(f format, q *pb.Quota) string {
			return f.ofFootprint(q, (*pb.Footprint).GetMetadataBytes, f.size)
		}},
	},
}

func quotaRef(q *pb.Quota) string { return string(cairn.KindQuota) + "/" + q.GetProject() }

// of renders what is used of a limit: "3/10", "3/unlimited".
func (f format) of(used, limit int64, render func(int64) string) string {
	switch {
	case f.exact:
		return number(used) + "/" + number(limit)
	case limit == cairn.Unlimited:
		return render(used) + "/unlimited"
	}
	return render(used) + "/" + render(limit)
}

// ofVolumes is of, for volumes; without a limit of their own they count among the shares.
func (f format) ofVolumes(used int64, limit *int64, render func(int64) string) string {
	switch {
	case limit != nil:
		return f.of(used, *limit, render)
	case f.exact:
		return number(used) + "/" + withShares
	}
	return render(used) + "/" + withShares
}

// ofFootprint is of, for one amount of a project's footprint. Older servers report none.
func (f format) ofFootprint(q *pb.Quota, amount func(*pb.Footprint) int64, render func(int64) string) string {
	if q.GetFootprintLimits() == nil {
		return ""
	}
	return f.of(amount(q.GetFootprint()), amount(q.GetFootprintLimits()), render)
}

// volumeLimits are none from a server of the first release.
func volumeLimits(q *pb.Quota) *pb.VolumeLimits {
	if limits := q.GetVolumeLimits(); limits != nil {
		return limits
	}
	return &pb.VolumeLimits{}
}

// withShares is the limit of volumes that have none of their own.
const withShares = "shared"

func (a *App) quota() *cobra.Command {
	return a.group("quota", "Limits of projects", a.quotaShow(), a.quotaSet(), a.quotaList())
}

func (a *App) quotaShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: []arg{{"[PROJECT]", completeProjects}}, short: "Show usage and limits of a project", takes: prints | reads,
		long: "Show usage and limits of a project (default: your own).",
		run: func(ctx context.Context, r *request, args []string) error {
			in := &pb.GetQuotaRequest{Read: r.read()}
			if len(args) > 0 {
				in.Project = bare(cairn.KindQuota, args[0])
			}
			answer, err := r.GetQuota(ctx, in)
			if err != nil {
				return err
			}
			return r.print(quotaView.detail(answer.GetQuota()))
		},
	})
}

func (a *App) quotaList() *cobra.Command {
	return a.command(spec{
		use: "list", short: "List the projects with their usage and limits", takes: prints | reads,
		run: func(ctx context.Context, r *request, _ []string) error {
			answer, err := r.ListQuotas(ctx, &pb.ListQuotasRequest{Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(quotaView.list(answer.GetQuotas(), "no project has limits or shares"))
		},
	})
}

func (a *App) quotaSet() *cobra.Command {
	in := &pb.SetQuotaRequest{}
	cmd := a.command(spec{
		use: "set", args: []arg{{"PROJECT", completeProjects}}, short: "Change limits of a project",
		long: `Change limits of a project. Limits that you do not give stay as they are, and existing shares are not affected.

Volumes count against the share limits until they have limits of their own: with --volumes 10 a project may have 10 volumes in
addition to its shares. --volumes shared removes that limit again. The other volume limits work the same way.

--records and --metadata bound what the project's members add to the state that every node keeps in memory. They also apply
to a project without a quota: 100000 records and 32MiB. Shares, volumes, snapshots, access rules, attachments, groups and group
snapshots are records, also in the recycle bin.`,
		example: `
cairn quota set team-a --shares 20 --size 1TiB --snapshots unlimited
cairn quota set team-a --volumes 10 --volume-size 500GiB`,
		takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Project = r.mutation(), bare(cairn.KindQuota, args[0])
			given := func(limit *int64) bool { return limit != nil }
			if !slices.ContainsFunc([]*int64{
				in.Shares, in.Bytes, in.Snapshots, in.SnapshotBytes, in.Volumes, in.VolumeBytes, in.VolumeSnapshots, in.VolumeSnapshotBytes, in.Records, in.MetadataBytes,
			}, given) {
				return usagef("quota %s: nothing to set; give --shares, --size, --snapshots, --snapshot-size, --volumes, --volume-size, --records or --metadata", in.Project)
			}
			answer, err := r.SetQuota(ctx, in)
			if err != nil {
				return err
			}
			r.would("change %s", quotaRef(answer.GetQuota()))
			return r.print(quotaView.row(answer.GetQuota()))
		},
	})
	cmd.Flags().Var(&limit{&in.Shares, parseCount}, "shares", "number of shares, or unlimited")
	cmd.Flags().Var(&limit{&in.Bytes, parseLimit}, "size", "sum of their sizes, or unlimited")
	cmd.Flags().Var(&limit{&in.Snapshots, parseCount}, "snapshots", "number of snapshots, or unlimited")
	cmd.Flags().Var(&limit{&in.SnapshotBytes, parseLimit}, "snapshot-size", "sum of their shares' sizes, or unlimited")
	cmd.Flags().Var(&limit{&in.Volumes, orUnset(withShares, parseCount)}, "volumes", "number of volumes, unlimited, or shared")
	cmd.Flags().Var(&limit{&in.VolumeBytes, orUnset(withShares, parseLimit)}, "volume-size", "sum of their sizes, unlimited, or shared")
	cmd.Flags().Var(&limit{&in.VolumeSnapshots, orUnset(withShares, parseCount)}, "volume-snapshots", "number of snapshots of volumes, unlimited, or shared")
	cmd.Flags().Var(&limit{&in.VolumeSnapshotBytes, orUnset(withShares, parseLimit)}, "volume-snapshot-size", "sum of their volumes' sizes, unlimited, or shared")
	cmd.Flags().Var(&limit{&in.Records, orUnset("default", parseCount)}, "records", "number of records, unlimited, or default")
	cmd.Flags().Var(&limit{&in.MetadataBytes, orUnset("default", parseLimit)}, "metadata", "size of their names, descriptions and metadata, unlimited, or default")
	return cmd
}

// orUnset also reads the word that removes a limit, which requests call -2.
func orUnset(word string, parse func(string) (int64, error)) func(string) (int64, error) {
	return func(text string) (int64, error) {
		if text == word {
			return -2, nil
		}
		return parse(text)
	}
}

// limit is a flag that leaves its field alone unless it is given.
type limit struct {
	field **int64
	parse func(string) (int64, error)
}

func (l *limit) String() string {
	if l.field == nil || *l.field == nil {
		return ""
	}
	return number(**l.field)
}

func (l *limit) Type() string { return "LIMIT" }

func (l *limit) Set(text string) error {
	n := cairn.Unlimited
	if text != "unlimited" && strings.Trim(text, "0") != "" {
		var err error
		if n, err = l.parse(text); err != nil {
			return trimmed(err)
		}
	} else if text != "unlimited" {
		n = 0 // no share is of size 0, but a limit may be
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
