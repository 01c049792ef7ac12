package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newTaskTableView returns the table definition for tasks. It looks up the current name of a task's
// share in the names map, and falls back to the name or ID that the task recorded.
func newTaskTableView(names map[string]string) view[*pb.Task] {
	return view[*pb.Task]{
		ref: taskRef,
		columns: []Column[*pb.Task]{
			{Header: "SHARE", Cell: func(_ formatter, t *pb.Task) string {
				return cmp.Or(names[t.GetShare()], t.GetShareName(), t.GetShare())
			}},
			{Header: "KIND", Cell: func(_ formatter, t *pb.Task) string { return t.GetKind() }},
			{Header: "STATE", Cell: func(_ formatter, t *pb.Task) string { return formatStatus(t.GetState(), t.GetFault()) }},
			{Header: "SIZE", Cell: func(f formatter, t *pb.Task) string {
				if t.GetSize() == 0 {
					return ""
				}
				return f.formatSize(t.GetSize())
			}},
			{Header: "STARTED", Cell: func(f formatter, t *pb.Task) string { return f.formatAge(t.GetStartedAt()) }},
			{Header: "TOOK", Cell: func(f formatter, t *pb.Task) string { return f.formatElapsed(t.GetStartedAt(), t.GetEndedAt()) }},
			{Header: "PROGRESS", Cell: formatTaskProgress},
			{Header: "SNAPSHOT", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return t.GetSnapshot() }},
			{Header: "FAULT", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return formatFault(t.GetFault()) }},
			{Header: "RESULT", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return t.GetResult() }},
			{Header: "ID", Wide: true, Cell: func(_ formatter, t *pb.Task) string { return t.GetId() }},
		},
	}
}

// formatTaskProgress returns the task's current step, with the bytes copied so far, the expected
// pause at cut-over, or what the task waits for.
func formatTaskProgress(f formatter, t *pb.Task) string {
	switch {
	case t.GetTotal() > 0:
		return fmt.Sprintf("%s, %s of about %s", t.GetStep(), f.formatSize(t.GetReceived()), f.formatSize(t.GetTotal()))
	case t.GetStep() == stepAwaitingCutOver && t.GetPauseMs() > 0:
		return fmt.Sprintf("%s, cut-over takes about %s", t.GetStep(), formatEstimatedDuration(t.GetPauseMs()))
	case t.GetWaitsFor() != "":
		return t.GetStep() + ", waits for " + t.GetWaitsFor()
	}
	return t.GetStep()
}

// formatEstimatedDuration formats an estimated duration given in milliseconds. It shows at least
// one second.
func formatEstimatedDuration(ms int64) string {
	return formatDuration(max(time.Second, (time.Duration(ms) * time.Millisecond).Round(time.Second)))
}

func taskRef(t *pb.Task) string { return string(cairn.KindTask) + "/" + t.GetId() }

// formatTaskSummary returns a task's kind and state for a cell in another resource's table.
func formatTaskSummary(t *pb.Task) string {
	if t == nil {
		return ""
	}
	return formatStatus(t.GetKind()+" "+t.GetState(), t.GetFault())
}

// formatElapsed formats the time between two timestamps. It returns "" if either is missing, as for
// a running task.
func (f formatter) formatElapsed(from, to string) string {
	start, err := time.Parse(time.RFC3339, from)
	if err != nil {
		return ""
	}
	end, err := time.Parse(time.RFC3339, to)
	if err != nil {
		return ""
	}
	if f.exact {
		return end.Sub(start).String()
	}
	return end.Sub(start).Round(100 * time.Millisecond).String()
}

// taskArg identifies a task by its ID or by its share.
var taskArg = arg{"SHARE|TASK", completeAnyShare}

func (a *App) newTaskCmd() *cobra.Command {
	return a.newParentCommand("task", "Operations on shares and volumes", a.newTaskListCmd(), a.newTaskShowCmd(), a.newTaskWaitCmd(), a.newTaskCancelCmd())
}

func (a *App) newTaskListCmd() *cobra.Command {
	in := &pb.ListTasksRequest{}
	cmd := a.newCommand(commandSpec{
		use: "list", args: []arg{{"[SHARE]", completeAnyShare}}, short: "List tasks, running ones first", features: withOutput | withProject | withStale | withVolumes,
		long: `List the running tasks, and the latest resize, revert, promotion, move, restore or import of each share. --all adds every task
that has ended in the last 24 hours.`,
		run: func(ctx context.Context, r *runner, args []string) error {
			if in.Read = r.readOptions(); len(args) > 0 {
				in.Share = trimKindPrefix(cairn.KindShare, args[0])
			}
			tasks, err := r.listTasks(ctx, in)
			if err != nil {
				return err
			}
			shares, err := r.listShares(ctx, "")
			if err != nil {
				return err
			}
			names := map[string]string{}
			for _, share := range shares {
				names[share.GetId()] = trimKindPrefix(cairn.KindShare, shareRef(share))
			}
			emptyNote := r.appendProjectName("no tasks")
			if in.GetShare() != "" {
				emptyNote = "no tasks of " + shareNameToRef(in.GetShare())
			}
			return r.print(newTaskTableView(names).newListResult(tasks, emptyNote))
		},
	})
	cmd.Flags().BoolVar(&in.Running, "running", false, "only running tasks")
	cmd.Flags().BoolVar(&in.All, "all", false, "include every task that has ended in the last 24 hours")
	return cmd
}

// listTasks returns the tasks from all pages of the listing.
func (r *runner) listTasks(ctx context.Context, in *pb.ListTasksRequest) ([]*pb.Task, error) {
	var all []*pb.Task
	for {
		page, err := r.ListTasks(ctx, in)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetTasks()...)
		if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
			break
		}
	}
	if in.GetShare() == "" {
		return all, nil
	}
	// Nodes of earlier releases ignore the Share filter, so apply it here as well.
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare(), Read: in.GetRead()})
	return slices.DeleteFunc(all, func(t *pb.Task) bool { return t.GetShare() != found.GetShare().GetId() }), err
}

// resolveTaskArg interprets a command-line argument as either a task ID or a share. It treats a
// UUID that matches no share as a task ID.
func (r *runner) resolveTaskArg(ctx context.Context, text string) (id, share string, err error) {
	if id, ok := strings.CutPrefix(text, string(cairn.KindTask)+"/"); ok {
		return id, "", nil
	}
	if uuid.Validate(text) == nil && len(text) == len(uuid.Nil.String()) {
		if _, err = r.GetShare(ctx, &pb.GetShareRequest{Share: text, Read: r.readOptions()}); errors.Is(err, cairn.ErrNotFound) {
			return text, "", nil
		}
	}
	return "", trimKindPrefix(cairn.KindShare, text), err
}

func (a *App) newTaskShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{taskArg}, short: "Show a task, or the latest task of a share or volume", features: withOutput | withProject | withStale | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			id, share, err := r.resolveTaskArg(ctx, args[0])
			if err != nil {
				return err
			}
			resp, err := r.GetTask(ctx, &pb.GetTaskRequest{Id: id, Share: share, Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(newTaskTableView(map[string]string{resp.GetTask().GetShare(): share}).newDetailResult(resp.GetTask()))
		},
	})
}

func (a *App) newTaskWaitCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "wait", args: []arg{taskArg}, short: "Wait until a task has ended",
		long: `Wait until a task has ended, or needs you to act. The exit code is the same as for the command that started the task.
With a share, wait for all of its running tasks; if none is running, report the result of the latest one.`,
		example:  "cairn share move docs --wait=false\ncairn task wait docs",
		features: withOutput | withProject | withWait | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			id, share, err := r.resolveTaskArg(ctx, args[0])
			if err != nil {
				return err
			}
			tasks, err := r.findTasksToWaitFor(ctx, id, share)
			if err != nil {
				return err
			}
			names := map[string]string{}
			for i, task := range tasks {
				ref := taskRef(task)
				if share != "" {
					ref, names[task.GetShare()] = shareNameToRef(share), share
				}
				if tasks[i], err = r.waitForTask(ctx, ref, task); err != nil {
					return err
				}
				r.printWarnings(tasks[i].GetWarnings())
			}
			if id != "" {
				return r.print(newTaskTableView(names).newRowResult(tasks[0]))
			}
			return r.print(newTaskTableView(names).newListResult(tasks, "no tasks of "+shareNameToRef(share)))
		},
	})
}

// findTasksToWaitFor returns the task with the given ID. Without an ID it returns the share's
// running tasks, or its latest task if none is running.
func (r *runner) findTasksToWaitFor(ctx context.Context, id, share string) ([]*pb.Task, error) {
	if id != "" {
		resp, err := r.GetTask(ctx, &pb.GetTaskRequest{Id: id})
		return []*pb.Task{resp.GetTask()}, err
	}
	tasks, err := r.listTasks(ctx, &pb.ListTasksRequest{Share: share, All: true})
	if len(tasks) == 0 || err != nil {
		return nil, err
	}
	// Ignore a replica promotion that belongs to a running share move: if the promotion fails, the
	// move retries it.
	tasks = slices.DeleteFunc(slices.Clone(tasks), func(t *pb.Task) bool {
		return t.GetKind() == string(cairn.TaskPromote) && slices.ContainsFunc(tasks, func(move *pb.Task) bool {
			return move.GetKind() != t.GetKind() && move.GetReplica() == t.GetReplica() && move.GetState() == string(cairn.TaskRunning)
		})
	})
	if ended := slices.IndexFunc(tasks, func(t *pb.Task) bool { return t.GetState() != string(cairn.TaskRunning) }); ended >= 0 {
		tasks = tasks[:max(1, ended)]
	}
	return tasks, nil
}

func (a *App) newTaskCancelCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "cancel", args: []arg{taskArg}, short: "Cancel a task, or the running task of a share",
		long: `Cancel a task, or the running task of a share. Extend, shrink, manage, promote, move, backup, restore, import, export,
scrub and rebalance can be cancelled, a revert only while it waits for its nodes.

To cancel the creation of a share, snapshot or replica, which deletes it, name the task's ID: cairn task list -o wide.`,
		features: withOutput | withProject | withDryRun | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			id, share, err := r.resolveTaskArg(ctx, args[0])
			if err != nil {
				return err
			}
			resp, err := r.CancelTask(ctx, &pb.CancelTaskRequest{Mutation: r.newMutationOptions(), Id: id, Share: share})
			if err != nil {
				return err
			}
			ref := shareNameToRef(share)
			if id != "" {
				ref = taskRef(resp.GetTask())
			}
			r.printIfDryRun("cancel the %s of %s", resp.GetTask().GetKind(), ref)
			return r.print(newTaskTableView(map[string]string{resp.GetTask().GetShare(): share}).newRowResult(resp.GetTask()))
		},
	})
}
