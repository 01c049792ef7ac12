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

// taskView shows a task's share by its current name, or else by the name or ID in the task.
func taskView(names map[string]string) view[*pb.Task] {
	return view[*pb.Task]{
		ref: taskRef,
		columns: []Column[*pb.Task]{
			{Header: "SHARE", Cell: func(_ format, t *pb.Task) string {
				return cmp.Or(names[t.GetShare()], t.GetShareName(), t.GetShare())
			}},
			{Header: "KIND", Cell: func(_ format, t *pb.Task) string { return t.GetKind() }},
			{Header: "STATE", Cell: func(_ format, t *pb.Task) string { return health(t.GetState(), t.GetFault()) }},
			{Header: "SIZE", Cell: func(f format, t *pb.Task) string {
				if t.GetSize() == 0 {
					return ""
				}
				return f.size(t.GetSize())
			}},
			{Header: "STARTED", Cell: func(f format, t *pb.Task) string { return f.age(t.GetStartedAt()) }},
			{Header: "TOOK", Cell: func(f format, t *pb.Task) string { return f.took(t.GetStartedAt(), t.GetEndedAt()) }},
			{Header: "PROGRESS", Cell: taskProgress},
			{Header: "SNAPSHOT", Wide: true, Cell: func(_ format, t *pb.Task) string { return t.GetSnapshot() }},
			{Header: "FAULT", Wide: true, Cell: func(_ format, t *pb.Task) string { return fault(t.GetFault()) }},
			{Header: "RESULT", Wide: true, Cell: func(_ format, t *pb.Task) string { return t.GetResult() }},
			{Header: "ID", Wide: true, Cell: func(_ format, t *pb.Task) string { return t.GetId() }},
		},
	}
}

// taskProgress is what a task does, how much has arrived of what it is copying, and for how long clients will wait once it is told to go on.
func taskProgress(f format, t *pb.Task) string {
	switch {
	case t.GetTotal() > 0:
		return fmt.Sprintf("%s, %s of about %s", t.GetStep(), f.size(t.GetReceived()), f.size(t.GetTotal()))
	case t.GetStep() == moveHeld && t.GetPauseMs() > 0:
		return fmt.Sprintf("%s, cut-over takes about %s", t.GetStep(), about(t.GetPauseMs()))
	}
	return t.GetStep()
}

// about renders an estimate in milliseconds, never as nothing.
func about(ms int64) string {
	return humane(max(time.Second, (time.Duration(ms) * time.Millisecond).Round(time.Second)))
}

func taskRef(t *pb.Task) string { return string(cairn.KindTask) + "/" + t.GetId() }

// taskWords is a task in a cell of another table.
func taskWords(t *pb.Task) string {
	if t == nil {
		return ""
	}
	return health(t.GetKind()+" "+t.GetState(), t.GetFault())
}

// took is how long something took, "" while it goes on.
func (f format) took(from, to string) string {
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

// taskArg names a task by its ID, or by its share.
var taskArg = arg{"SHARE|TASK", completeAnyShare}

func (a *App) task() *cobra.Command {
	return a.group("task", "Operations on shares", a.taskList(), a.taskShow(), a.taskWait(), a.taskCancel())
}

func (a *App) taskList() *cobra.Command {
	in := &pb.ListTasksRequest{}
	cmd := a.command(spec{
		use: "list", args: []arg{{"[SHARE]", completeAnyShare}}, short: "List tasks, running ones first", takes: prints | inProject | reads,
		long: `List the running tasks, and the latest resize, revert, promotion, move, restore or import of each share. --all adds every task
that has ended in the last 24 hours.`,
		run: func(ctx context.Context, r *request, args []string) error {
			if in.Read = r.read(); len(args) > 0 {
				in.Share = bare(cairn.KindShare, args[0])
			}
			tasks, err := r.tasks(ctx, in)
			if err != nil {
				return err
			}
			shares, err := r.shares(ctx, "")
			if err != nil {
				return err
			}
			names := map[string]string{}
			for _, share := range shares {
				names[share.GetId()] = share.GetName()
			}
			return r.print(taskView(names).list(tasks, r.ofProject("no tasks")))
		},
	})
	cmd.Flags().BoolVar(&in.Running, "running", false, "only running tasks")
	cmd.Flags().BoolVar(&in.All, "all", false, "also every task that has ended in the last 24 hours")
	return cmd
}

// tasks are the tasks of all pages.
func (r *request) tasks(ctx context.Context, in *pb.ListTasksRequest) ([]*pb.Task, error) {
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
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare(), Read: in.GetRead()}) // a node of an earlier version ignores the field
	return slices.DeleteFunc(all, func(t *pb.Task) bool { return t.GetShare() != found.GetShare().GetId() }), err
}

// taskOrShare resolves taskArg to one of the two. An ID that no share has is that of a task.
func (r *request) taskOrShare(ctx context.Context, text string) (id, share string, err error) {
	if id, ok := strings.CutPrefix(text, string(cairn.KindTask)+"/"); ok {
		return id, "", nil
	}
	if uuid.Validate(text) == nil && len(text) == len(uuid.Nil.String()) {
		if _, err = r.GetShare(ctx, &pb.GetShareRequest{Share: text, Read: r.read()}); errors.Is(err, cairn.ErrNotFound) {
			return text, "", nil
		}
	}
	return "", bare(cairn.KindShare, text), err
}

func (a *App) taskShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: []arg{taskArg}, short: "Show a task, or the latest task of a share", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			id, share, err := r.taskOrShare(ctx, args[0])
			if err != nil {
				return err
			}
			answer, err := r.GetTask(ctx, &pb.GetTaskRequest{Id: id, Share: share, Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(taskView(map[string]string{answer.GetTask().GetShare(): share}).detail(answer.GetTask()))
		},
	})
}

func (a *App) taskWait() *cobra.Command {
	return a.command(spec{
		use: "wait", args: []arg{taskArg}, short: "Wait until a task has ended",
		long: `Wait until a task has ended, or needs you to act. The exit code is the one that the command which started it would have had.
With a share, wait for all of its running tasks; if none is running, report the result of the latest one.`,
		example: "cairn share move docs --wait=false\ncairn task wait docs",
		takes:   prints | inProject | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			id, share, err := r.taskOrShare(ctx, args[0])
			if err != nil {
				return err
			}
			tasks, err := r.tasksToWaitFor(ctx, id, share)
			if err != nil {
				return err
			}
			names := map[string]string{}
			for i, task := range tasks {
				what := taskRef(task)
				if share != "" {
					what, names[task.GetShare()] = refOf(share), share
				}
				if tasks[i], err = r.waitTask(ctx, what, task); err != nil {
					return err
				}
				r.warn(tasks[i].GetWarnings())
			}
			if id != "" {
				return r.print(taskView(names).row(tasks[0]))
			}
			return r.print(taskView(names).list(tasks, "no tasks of "+refOf(share)))
		},
	})
}

// tasksToWaitFor returns the task with the ID, or the running tasks of the share, or its latest one.
func (r *request) tasksToWaitFor(ctx context.Context, id, share string) ([]*pb.Task, error) {
	if id != "" {
		answer, err := r.GetTask(ctx, &pb.GetTaskRequest{Id: id})
		return []*pb.Task{answer.GetTask()}, err
	}
	tasks, err := r.tasks(ctx, &pb.ListTasksRequest{Share: share, All: true})
	if len(tasks) == 0 || err != nil {
		return nil, err
	}
	// The promotion of a move is a step of that move, which retries it.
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

func (a *App) taskCancel() *cobra.Command {
	return a.command(spec{
		use: "cancel", args: []arg{taskArg}, short: "Cancel a task, or the running task of a share",
		long: `Cancel a task, or the running task of a share. Extend, shrink, manage, promote, move, backup, restore, import, export and
rebalance can be cancelled, a revert only while it waits for its nodes.`,
		takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			id, share, err := r.taskOrShare(ctx, args[0])
			if err != nil {
				return err
			}
			answer, err := r.CancelTask(ctx, &pb.CancelTaskRequest{Mutation: r.mutation(), Id: id, Share: share})
			if err != nil {
				return err
			}
			what := refOf(share)
			if id != "" {
				what = taskRef(answer.GetTask())
			}
			r.would("cancel the %s of %s", answer.GetTask().GetKind(), what)
			return r.print(taskView(map[string]string{answer.GetTask().GetShare(): share}).row(answer.GetTask()))
		},
	})
}
