package fsm

import (
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkNoFinishedTaskIsRunning verifies that no task is recorded as running although its rows show
// that it has ended. Such a task would mean that a command changed a row without re-evaluating the
// tasks that depend on it.
func checkNoFinishedTaskIsRunning(t rapid.TB, v *View) {
	for task := range scanRows(v.running, "") {
		if o := v.deriveTaskState(task); o.state != cairn.TaskRunning {
			t.Fatalf("task %+v is recorded as running, but its rows show %+v", task, o)
		}
		if s := v.Share(task.Share); s != nil && s.Project != task.Project {
			t.Fatalf("task %+v: its share belongs to project %s", task, s.Project)
		}
	}
	for task := range v.RunningTasks("") {
		shown := v.DescribeTask(task)
		if shown.WaitsFor == "" {
			t.Fatalf("task %+v does not say what it waits for", shown)
		}
		isDefined := slices.ContainsFunc(OperationOf(task.Kind).Steps, func(step string) bool { return strings.Contains(shown.Step, step) })
		if s := v.Share(task.Share); !isDefined && s != nil && shown.Step != cairn.ManilaStatus(s, v.Task(s.ID)) {
			t.Fatalf("task %+v is in a step that its definition lacks", shown)
		}
	}
}

// checkRequestHasTask verifies that each request has a task that can be looked up, and that no
// running task disappears.
func checkRequestHasTask(t rapid.TB, before, after *View, c Command, result Result) {
	if !before.hasVersion(TasksVersion) || !after.hasVersion(TasksVersion) {
		return
	}
	if _, isFailover := c.(*FailoverShares); NeedsTaskID(c) && !isFailover && result.Err == nil && !result.Replayed && after.TaskByID(result.Task) == nil {
		t.Fatalf("%T: has no task: %+v", c, result)
	}
	if task := after.TaskByID(result.Task); task != nil && NeedsTaskID(c) && !result.Replayed {
		if !slices.ContainsFunc(OperationOf(task.Kind).requests, func(r Command) bool { return r.opCode() == c.opCode() }) {
			t.Fatalf("%T: is not among the requests of kind %s", c, task.Kind)
		}
	}
	for task := range before.RunningTasks("") {
		if after.TaskByID(task.ID) == nil {
			t.Fatalf("%T: task %+v has disappeared", c, task)
		}
	}
}
