package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

var scheduleView = view[*pb.Schedule]{
	ref: (*pb.Schedule).GetTarget,
	columns: []Column[*pb.Schedule]{
		{Header: "FOR", Cell: func(_ format, s *pb.Schedule) string { return s.GetTarget() }},
		{Header: "WHEN", Cell: func(_ format, s *pb.Schedule) string { return s.GetWhen() }},
		{Header: "KEEP", Cell: func(_ format, s *pb.Schedule) string { return s.GetKeep() }},
		{Header: "LAST", Cell: func(f format, s *pb.Schedule) string { return f.age(s.GetLastAt()) }},
		{Header: "NEXT", Cell: func(f format, s *pb.Schedule) string { return f.age(s.GetNextAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.Schedule) string { return s.GetProject() }},
		{Header: "TYPE", Wide: true, Cell: func(_ format, s *pb.Schedule) string { return s.GetType() }},
	},
}

var scheduledArg = arg{"SHARE|group/GROUP|type/TYPE", completeScheduled}

func completeScheduled(ctx context.Context, r *request, args []string) ([]string, error) {
	all, err := completeAnyShare(ctx, r, args)
	if err != nil {
		return nil, err
	}
	groups, err := completeGroups(ctx, r, args)
	if err != nil {
		return nil, err
	}
	for _, name := range groups {
		all = append(all, groupRef(name))
	}
	types, err := completeTypes(ctx, r, args)
	for _, name := range types {
		all = append(all, string(cairn.KindType)+"/"+name)
	}
	return all, err
}

func (a *App) schedule() *cobra.Command {
	return a.group("schedule", "Scheduled snapshots", a.scheduleSet(), a.scheduleList(), a.scheduleDelete())
}

func (a *App) scheduleSet() *cobra.Command {
	in := &pb.SetScheduleRequest{}
	cmd := a.command(spec{
		use: "set", args: []arg{scheduledArg, {"WHEN", oneOf("15m", "1h", "1d", "1w", cairn.Never)}}, short: "Set when snapshots are taken and which ones are kept",
		long: `Set when snapshots are taken and which ones are kept: for a share, for all shares of a type that have no schedule of their
own, or for a group, with all members at one moment. Members of a group keep their own schedules and those of their types.

WHEN is an interval, such as 15m, 1h, 1d, 1w or 1mo, or a cron expression, in UTC unless it names a time zone. "never" stops
the schedule of its type for a share.

--keep 24x1h,14x1d,8x1w keeps the newest snapshot of each of the last 24 hours, 14 days and 8 weeks that have any. --keep 10
keeps the newest ten. The unit m is minutes, and mo is calendar months. A rule cannot be shorter than the time between two
snapshots. Snapshots that were taken by hand stay.`,
		example: `
cairn schedule set docs 1h --keep 24x1h,14x1d,8x1w
cairn schedule set volume/db "CRON_TZ=Europe/Berlin 30 2 * * *" --keep 14
cairn schedule set group/shop 1h --keep 24x1h,14x1d
cairn schedule set type/default 1d --keep 7`,
		takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			if in.Keep == "" && args[1] != cairn.Never {
				return usagef("schedule set: --keep is missing, and snapshots would fill the pool; give a rule, such as --keep 24x1h,14x1d,8x1w")
			}
			in.Mutation, in.Target, in.When = r.mutation(), bare(cairn.KindShare, args[0]), args[1]
			answer, err := r.SetSchedule(ctx, in)
			if err != nil {
				return err
			}
			r.would("set the schedule of %s", answer.GetSchedule().GetTarget())
			return r.print(scheduleView.row(answer.GetSchedule()))
		},
	})
	cmd.Flags().StringVar(&in.Keep, "keep", "", "which snapshots to keep, such as 24x1h,14x1d,8x1w, or how many")
	return cmd
}

func (a *App) scheduleList() *cobra.Command {
	return a.command(spec{
		use: "list", args: []arg{{"[SHARE|group/GROUP]", completeAnyShare}}, short: "List schedules, or the one of a share or group", takes: prints | inProject | reads,
		long: "List the schedules of types and of the project's shares and groups, or the one that applies to a share or group. Name a volume as volume/NAME.",
		run: func(ctx context.Context, r *request, args []string) error {
			in, none := &pb.ListSchedulesRequest{Read: r.read()}, r.ofProject("no schedules")
			if len(args) > 0 {
				in.Share = bare(cairn.KindShare, args[0])
				none = "no schedule for " + args[0]
			}
			all, err := r.schedules(ctx, in)
			if err != nil {
				return err
			}
			return r.print(scheduleView.list(all, none))
		},
	})
}

// schedules returns all pages of a list.
func (r *request) schedules(ctx context.Context, in *pb.ListSchedulesRequest) ([]*pb.Schedule, error) {
	for all := []*pb.Schedule(nil); ; {
		page, err := r.ListSchedules(ctx, in)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetSchedules()...)
		if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
			return all, nil
		}
	}
}

func (a *App) scheduleDelete() *cobra.Command {
	return a.command(spec{
		use: "delete", args: []arg{scheduledArg}, short: "Delete a schedule", takes: prints | inProject | mutates,
		long: "Delete the schedule of a share, group or type. A share then follows the schedule of its type. Snapshots stay.",
		run: func(ctx context.Context, r *request, args []string) error {
			target := bare(cairn.KindShare, args[0])
			answer, err := r.SetSchedule(ctx, &pb.SetScheduleRequest{Mutation: r.mutation(), Target: target})
			if err != nil {
				return err
			}
			r.would("delete the schedule of %s", target)
			return r.print(sentence("schedule/"+target, "the schedule of "+target+" is "+r.decided("deleted"), answer))
		},
	})
}

func (a *App) snapshotPrune() *cobra.Command {
	var keep string
	cmd := a.command(spec{
		use: "prune", args: []arg{anyShareArg}, short: "Delete snapshots that a rule does not keep",
		long: `Delete snapshots of a share that a rule does not keep, including those taken by hand. The rules are those of --keep in cairn
schedule set. --dry-run lists the snapshots. Group snapshots stay, and so do snapshots with data that no other replica has
(cairn replica list --diverged).`,
		example: "cairn snapshot prune docs --keep 14x1d,8x1w --dry-run",
		takes:   prints | inProject | mutates | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			if keep == "" {
				return usagef("snapshot prune: --keep is missing; give a rule, such as --keep 14x1d,8x1w")
			}
			rules, err := schedule.ParseKeep(keep)
			if err != nil {
				return err
			}
			share := bare(cairn.KindShare, args[0])
			if err := r.checkPrune(ctx, share, rules); err != nil {
				return err
			}
			all, err := r.snapshots(ctx, &pb.ListSnapshotsRequest{Share: share})
			if err != nil {
				return err
			}
			expired, err := expiredOf(rules, all)
			if err != nil {
				return err
			}
			if len(expired) > 0 {
				if err := r.confirm(ctx, true, "%d of %d snapshots of %s are deleted", len(expired), len(all), share); err != nil {
					return err
				}
			}
			for _, snap := range expired {
				if _, err := r.DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Mutation: r.mutation(), Snapshot: snap.GetId()}); err != nil {
					return err
				}
				r.would("delete %s", snapshotRef(snap))
			}
			return r.print(snapshotView.list(expired, "every snapshot of "+share+" is kept"))
		},
	})
	cmd.Flags().StringVar(&keep, "keep", "", "which snapshots to keep, such as 24x1h,14x1d,8x1w, or how many")
	return cmd
}

// checkPrune rejects rules that would delete snapshots which the user means to keep.
func (r *request) checkPrune(ctx context.Context, share string, keep schedule.Keep) error {
	if err := keep.CheckUnits(); err != nil {
		return err
	}
	answer, err := r.ListSchedules(ctx, &pb.ListSchedulesRequest{Share: share})
	if err != nil && !errors.Is(err, cairn.ErrNotSupported) { // the first release has no schedules
		return err
	}
	for _, s := range answer.GetSchedules() {
		if s.GetWhen() == cairn.Never {
			continue
		}
		when, err := schedule.ParseWhen(s.GetWhen())
		if err != nil {
			return err
		}
		return keep.CheckPeriod(when)
	}
	return nil
}

// expiredOf are the snapshots that no rule keeps. What is still being cut is kept, and what no other replica has.
func expiredOf(keep schedule.Keep, all []*pb.Snapshot) ([]*pb.Snapshot, error) {
	cut := make(map[*pb.Snapshot]int64)
	var rows []*pb.Snapshot
	for _, s := range all {
		if s.GetStatus() != string(cairn.StatusAvailable) || s.GetDiverged() || s.GetGroupSnapshot() != "" {
			continue
		}
		at, err := time.Parse(time.RFC3339, s.GetCreatedAt())
		if err != nil {
			return nil, err
		}
		cut[s], rows = at.UnixNano(), append(rows, s)
	}
	return schedule.Expired(keep, rows, func(s *pb.Snapshot) int64 { return cut[s] }), nil
}
