package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const lockHelp = `Until the lock ends, no user can delete the snapshot, not even an administrator. A deleted share stays in the recycle bin
until then, and counts against its quota. A lock can be extended, but neither shortened nor removed. All locks of one
snapshot together are limited: see cairn snapshot max-lock.`

// lockValue is a flag for the duration of a lock, in seconds.
type lockValue int64

func (*lockValue) Type() string     { return "duration" }
func (l *lockValue) String() string { return formatLock(int64(*l)) }

func (l *lockValue) Set(text string) error {
	length, err := cairn.ParseDuration(text)
	if err == nil && length < time.Second {
		err = fmt.Errorf("duration %.40q: want at least 1s: %w", text, cairn.ErrInvalid)
	}
	*l = lockValue(length / time.Second)
	return err
}

func formatLock(seconds int64) string {
	if seconds == 0 {
		return ""
	}
	return cairn.FormatDuration(time.Duration(seconds) * time.Second)
}

func addLockFlag(cmd *cobra.Command, seconds *int64, what string) {
	cmd.Flags().Var((*lockValue)(seconds), "lock", "lock "+what+" for this time, such as 7d; no user can delete it earlier")
}

func lockedUntilColumn[T interface{ GetLockedUntil() string }]() Column[T] {
	return Column[T]{Header: "LOCKED-UNTIL", omitIfEmpty: true, Cell: func(f formatter, item T) string { return f.formatTime(item.GetLockedUntil()) }}
}

// checkClusterSupportsLock precedes a request with a lock, which an older server would ignore.
func (r *runner) checkClusterSupportsLock(ctx context.Context, seconds int64) error {
	if seconds == 0 {
		return nil
	}
	_, err := r.GetMaxLock(ctx, &pb.GetMaxLockRequest{})
	if errors.Is(err, cairn.ErrNotSupported) {
		return &messageError{"the cluster's version has no locks; upgrade it first", cairn.ErrUpgrade}
	}
	return err
}

func (a *App) newSnapshotLockCmd() *cobra.Command {
	in := &pb.LockSnapshotRequest{}
	cmd := a.newCommand(commandSpec{
		use: "lock", args: snapshotArgs, short: "Keep every user from deleting a snapshot for a time", features: withOutput | withProject | withDryRun,
		long:    "Lock a snapshot for a time from now.\n\n" + lockHelp + "\n\n" + snapshotArgsHelp,
		example: "cairn snapshot lock docs before --for 14d",
		run: func(ctx context.Context, r *runner, args []string) error {
			if in.GetLockSeconds() == 0 {
				return usagef("snapshot lock: --for is missing; give a duration, such as --for 14d")
			}
			in.Mutation = r.newMutationOptions()
			in.Share, in.Snapshot = parseSnapshotArgs(args...)
			resp, err := r.LockSnapshot(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("lock %s", snapshotRef(resp.GetSnapshot()))
			return r.print(snapshotView.newRowResult(resp.GetSnapshot()))
		},
	})
	cmd.Flags().Var((*lockValue)(&in.LockSeconds), "for", "time from now until the lock ends, such as 12h or 14d")
	return cmd
}

func (a *App) newGroupSnapshotLockCmd() *cobra.Command {
	in := &pb.LockGroupSnapshotRequest{}
	cmd := a.newCommand(commandSpec{
		use: "lock", args: groupSnapshotArgs, short: "Keep every user from deleting a group snapshot for a time", features: withOutput | withProject | withDryRun,
		long:    "Lock the snapshots of all members for a time from now, as cairn snapshot lock does.\n\n" + groupSnapshotHelp,
		example: "cairn group snapshot lock shop before-upgrade --for 14d",
		run: func(ctx context.Context, r *runner, args []string) error {
			if in.GetLockSeconds() == 0 {
				return usagef("group snapshot lock: --for is missing; give a duration, such as --for 14d")
			}
			in.Mutation = r.newMutationOptions()
			in.Group, in.Snapshot = parseGroupSnapshotArgs(args...)
			resp, err := r.LockGroupSnapshot(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("lock %s", groupSnapshotRef(resp.GetSnapshot()))
			return r.print(groupSnapshotView.newRowResult(resp.GetSnapshot()))
		},
	})
	cmd.Flags().Var((*lockValue)(&in.LockSeconds), "for", "time from now until the lock ends, such as 12h or 14d")
	return cmd
}

func (a *App) newSnapshotMaxLockCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "max-lock", args: []arg{{name: "[DURATION]"}}, short: "Show or set how long a snapshot can be locked", features: withOutput | withDryRun,
		long: `Show or set the time to which all locks of one snapshot can add up. It is 30d by default, and at most 366d. Only an
administrator can set it. Existing locks do not change, and it cannot be shorter than the lock of a schedule.`,
		example: "cairn snapshot max-lock\ncairn snapshot max-lock 90d",
		run: func(ctx context.Context, r *runner, args []string) error {
			var resp *pb.GetMaxLockResponse
			var err error
			if len(args) == 0 {
				resp, err = r.GetMaxLock(ctx, &pb.GetMaxLockRequest{})
			} else {
				resp, err = r.setMaxLock(ctx, args[0])
			}
			if err != nil {
				return err
			}
			return r.print(newMessageResult(string(cairn.KindCluster), "a snapshot can be locked for at most "+formatLock(resp.GetMaxLockSeconds()), resp))
		},
	})
}

func (r *runner) setMaxLock(ctx context.Context, text string) (*pb.GetMaxLockResponse, error) {
	var limit lockValue
	if err := limit.Set(text); err != nil {
		return nil, err
	}
	if _, err := r.SetMaxLock(ctx, &pb.SetMaxLockRequest{Mutation: r.newMutationOptions(), MaxLockSeconds: int64(limit)}); err != nil {
		return nil, err
	}
	r.printIfDryRun("set the maximum of locks")
	return &pb.GetMaxLockResponse{MaxLockSeconds: int64(limit)}, nil
}
