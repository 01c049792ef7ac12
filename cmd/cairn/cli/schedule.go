package cli

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

var scheduleView = view[*pb.Schedule]{
	ref: (*pb.Schedule).GetTarget,
	columns: []Column[*pb.Schedule]{
		{Header: "FOR", Cell: func(_ formatter, s *pb.Schedule) string { return s.GetTarget() }},
		{Header: "WHEN", Cell: func(_ formatter, s *pb.Schedule) string { return s.GetWhen() }},
		{Header: "KEEP", Cell: func(_ formatter, s *pb.Schedule) string { return s.GetKeep() }},
		{Header: "LAST", Cell: func(f formatter, s *pb.Schedule) string { return f.formatAge(s.GetLastAt()) }},
		{Header: "NEXT", Cell: func(f formatter, s *pb.Schedule) string { return f.formatAge(s.GetNextAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Schedule) string { return s.GetProject() }},
		{Header: "TYPE", Wide: true, Cell: func(_ formatter, s *pb.Schedule) string { return s.GetType() }},
		{Header: "LOCK", omitIfEmpty: true, Cell: func(_ formatter, s *pb.Schedule) string { return formatLock(s.GetLockSeconds()) }},
	},
}

var scheduleTargetArg = arg{"SHARE|group/GROUP|type/TYPE", completeScheduleTargets}

func completeScheduleTargets(ctx context.Context, r *runner, args []string) ([]string, error) {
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

func (a *App) newScheduleCmd() *cobra.Command {
	return a.newParentCommand("schedule", "Scheduled snapshots", a.newScheduleSetCmd(), a.newScheduleListCmd(), a.newScheduleDeleteCmd())
}

func (a *App) newScheduleSetCmd() *cobra.Command {
	in := &pb.SetScheduleRequest{}
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{scheduleTargetArg, {"WHEN", completeFixed("15m", "1h", "1d", "1w", cairn.Never)}}, short: "Set when snapshots are taken and which ones are kept",
		long: `Set when snapshots are taken and which ones are kept: for a share, for all shares of a type that have no schedule of
their own, or for a group, with all members at a single point in time. Members of a group keep their own schedules and
those of their types.

WHEN is an interval, such as 15m, 1h, 1d, 1w or 1mo, or a cron expression, in UTC unless it names a time zone. For a
share, "never" disables the schedule of its type.

--keep 24x1h,14x1d,8x1w keeps the newest snapshot of each of the last 24 hours, 14 days and 8 weeks that have any.
--keep 10 keeps the newest ten. The unit m is minutes, and mo is calendar months. A rule cannot be shorter than the time
between two snapshots. Snapshots that were taken manually are not affected.

--lock locks each new snapshot, as cairn snapshot lock does. A locked snapshot stays, whatever --keep says.`,
		example: `
cairn schedule set docs 1h --keep 24x1h,14x1d,8x1w
cairn schedule set volume/db "CRON_TZ=Europe/Berlin 30 2 * * *" --keep 14
cairn schedule set group/shop 1h --keep 24x1h,14x1d
cairn schedule set type/default 1d --keep 7 --lock 7d`,
		features: withOutput | withProject | withDryRun | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			if in.Keep == "" && args[1] != cairn.Never {
				return usagef("schedule set: --keep is missing, and snapshots would fill the pool; give a rule, such as --keep 24x1h,14x1d,8x1w")
			}
			if err := r.checkClusterSupportsLock(ctx, in.GetLockSeconds()); err != nil {
				return err
			}
			in.Mutation, in.Target, in.When = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0]), args[1]
			resp, err := r.SetSchedule(ctx, in)
			if err != nil {
				return err
			}
			if isDefaultScheduleSetBy(in) {
				r.warnIfLocalSharesLackSchedules(ctx, "*")
			}
			r.printIfDryRun("set the schedule of %s", resp.GetSchedule().GetTarget())
			return r.print(scheduleView.newRowResult(resp.GetSchedule()))
		},
	})
	addLockFlag(cmd, &in.LockSeconds, "each snapshot")
	cmd.Flags().StringVar(&in.Keep, "keep", "", "retention rule, such as 24x1h,14x1d,8x1w, or the number of snapshots to keep")
	return cmd
}

func (a *App) newScheduleListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", args: []arg{{"[SHARE|group/GROUP]", completeAnyShare}}, short: "List schedules, or the one of a share, volume or group", features: withOutput | withProject | withStale | withVolumes,
		long: "List the schedules of types and of the project's shares and groups, or the one that applies to a share or group.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in, none := &pb.ListSchedulesRequest{Read: r.readOptions()}, r.appendProjectName("no schedules")
			if len(args) > 0 {
				in.Share = trimKindPrefix(cairn.KindShare, args[0])
				none = "no schedule for " + args[0]
			}
			all, err := r.listSchedules(ctx, in)
			if err != nil {
				return err
			}
			if len(args) == 0 && !in.GetRead().GetStale() { // The check needs a leader.
				r.warnIfLocalSharesLackSchedules(ctx, "")
			}
			return r.print(scheduleView.newListResult(all, none))
		},
	})
}

// listSchedules returns the schedules from all pages of the listing.
func (r *runner) listSchedules(ctx context.Context, in *pb.ListSchedulesRequest) ([]*pb.Schedule, error) {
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

func (a *App) newScheduleDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{scheduleTargetArg}, short: "Delete a schedule", features: withOutput | withProject | withDryRun | withVolumes,
		long: "Delete the schedule of a share, group or type. A share then follows the schedule of its type. Snapshots stay.",
		run: func(ctx context.Context, r *runner, args []string) error {
			target := trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.SetSchedule(ctx, &pb.SetScheduleRequest{Mutation: r.newMutationOptions(), Target: target})
			if err != nil {
				return err
			}
			r.printIfDryRun("delete the schedule of %s", target)
			return r.print(newMessageResult("schedule/"+target, "the schedule of "+target+" is "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}

func (a *App) newSnapshotPruneCmd() *cobra.Command {
	var keep string
	cmd := a.newCommand(commandSpec{
		use: "prune", args: []arg{anyShareArg}, short: "Delete snapshots that a rule does not keep",
		long: `Delete snapshots of a share that a rule does not keep, including those taken by hand. The rules are those of --keep in cairn
schedule set. --dry-run lists the snapshots. Locked snapshots and group snapshots stay, and so do snapshots with data that no
other replica has (cairn replica list --diverged).`,
		example:  "cairn snapshot prune docs --keep 14x1d,8x1w --dry-run",
		features: withOutput | withProject | withDryRun | withConfirm | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			if keep == "" {
				return usagef("snapshot prune: --keep is missing; give a rule, such as --keep 14x1d,8x1w")
			}
			rules, err := schedule.ParseKeep(keep)
			if err != nil {
				return err
			}
			share := trimKindPrefix(cairn.KindShare, args[0])
			if err := r.checkRetentionRules(ctx, share, rules); err != nil {
				return err
			}
			all, err := r.listSnapshots(ctx, &pb.ListSnapshotsRequest{Share: share})
			if err != nil {
				return err
			}
			expired, err := selectExpiredSnapshots(rules, all, r.Now())
			if err != nil {
				return err
			}
			if len(expired) > 0 {
				if err := r.confirm(ctx, true, "%d of %d snapshots of %s will be deleted", len(expired), len(all), share); err != nil {
					return err
				}
			}
			for _, snap := range expired {
				if _, err := r.DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: snap.GetId()}); err != nil {
					return err
				}
				r.printIfDryRun("delete %s", snapshotRef(snap))
			}
			return r.print(snapshotView.newListResult(expired, "every snapshot of "+share+" is kept"))
		},
	})
	cmd.Flags().StringVar(&keep, "keep", "", "retention rule, such as 24x1h,14x1d,8x1w, or the number of snapshots to keep")
	return cmd
}

// checkRetentionRules rejects likely mistakes in snapshot retention rules: minutes written instead
// of months, or periods that do not fit the share's schedule. Such rules could delete snapshots
// unintentionally.
func (r *runner) checkRetentionRules(ctx context.Context, share string, keep schedule.Keep) error {
	if err := keep.CheckMinutesNotMeantAsMonths(); err != nil {
		return err
	}
	resp, err := r.ListSchedules(ctx, &pb.ListSchedulesRequest{Share: share})
	// Tolerate servers of the first release, which do not support schedules.
	if err != nil && !errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	for _, s := range resp.GetSchedules() {
		if s.GetWhen() == cairn.Never {
			continue
		}
		when, err := schedule.ParseWhen(s.GetWhen())
		if err != nil {
			return err
		}
		return keep.CheckPeriodsFitSchedule(when)
	}
	return nil
}

// selectExpiredSnapshots returns the snapshots that no retention rule keeps. It never selects locked
// or group snapshots, snapshots that are not yet available, or diverged snapshots (the only copy of
// writes lost in a failover).
func selectExpiredSnapshots(keep schedule.Keep, all []*pb.Snapshot, now time.Time) ([]*pb.Snapshot, error) {
	createdAt := make(map[*pb.Snapshot]int64)
	var rows []*pb.Snapshot
	for _, s := range all {
		if s.GetStatus() != string(cairn.StatusAvailable) || s.GetDiverged() || s.GetGroupSnapshot() != "" {
			continue
		}
		at, err := time.Parse(time.RFC3339, s.GetCreatedAt())
		if err != nil {
			return nil, err
		}
		if !schedule.IsFuture(at.UnixNano(), now) { // It would displace newer snapshots.
			createdAt[s], rows = at.UnixNano(), append(rows, s)
		}
	}
	expired := schedule.Expired(keep, rows, func(s *pb.Snapshot) int64 { return createdAt[s] })
	return slices.DeleteFunc(expired, func(s *pb.Snapshot) bool { return s.GetLockedUntil() != "" }), nil
}
