package fsm

import (
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// A user's request gets a task record, under the ID in Meta.Task. Commands that the cluster
// proposes by itself have no Meta.Task and get no such record. Schedules and purges therefore do
// not evict the tasks of users.

// maxEqualTasks limits how many subtasks of different requests may wait for the same change.
const maxEqualTasks = 8

// taskRequest is a command whose task is described after it has been applied. id is the ID that the
// command returned.
type taskRequest interface {
	task(tx *Tx, id string) taskSpec
}

// removalRequest is a command whose task is described first, from rows that the command removes.
type removalRequest interface {
	taskBeforeRemoval(tx *Tx) taskSpec
}

// NeedsTaskID reports whether a user's request for the command has a task, so that the proposer
// should set Meta.Task. Every other command either starts its task itself, or is complete when it
// is committed.
func NeedsTaskID(c Command) bool {
	switch c.(type) {
	case taskRequest, removalRequest:
		return true
	}
	return false
}

// SubtaskID derives the ID of a subtask from its parent's ID and its share or subject. If the
// parent's ID is a UUIDv7, the result is a UUIDv7 with the same time.
func SubtaskID(parent cairn.TaskID, about string) cairn.TaskID {
	const digits = 12
	sum := xxhash.Sum64String(string(parent)+"\x00"+about) >> (64 - 4*digits)
	return parent[:max(0, len(parent)-digits)] + cairn.TaskID(fmt.Sprintf("%0*x", digits, sum))
}

// taskSpec describes the task of a request, with its subtasks, before it is recorded. If its ID is
// set, the task already exists.
type taskSpec struct {
	cairn.Task
	subtasks []taskSpec
}

// applyWithTask applies a command and records the task of its request.
func (tx *Tx) applyWithTask(c Command) (string, error) {
	if tx.meta.Task == "" || !tx.hasVersion(TasksVersion) {
		return tx.applyWithMetadataLimits(c)
	}
	if err := checkID(cairn.KindTask, tx.meta.Task); err != nil {
		return "", err
	}
	var task taskSpec
	if r, ok := c.(removalRequest); ok {
		task = r.taskBeforeRemoval(tx)
	}
	id, err := tx.applyWithMetadataLimits(c)
	if err != nil {
		return id, err
	}
	if r, ok := c.(taskRequest); ok {
		task = r.task(tx, id)
	}
	if task.Kind == "" {
		return id, nil
	}
	tx.task, err = tx.recordTask(task, tx.meta.Task)
	return id, err
}

// recordTask records a task and its subtasks. A request joins a running task that waits for the
// same change, so repeating a request adds no rows.
func (tx *Tx) recordTask(t taskSpec, id cairn.TaskID) (cairn.TaskID, error) {
	if t.ID != "" {
		if t.Parent != "" {
			tx.updateTask(&t.Task)
		}
		return t.ID, nil
	}
	equal := slices.Collect(scanIndex(tx.running, runningByOwner, runningTaskKey(&t.Task)))
	switch at := slices.IndexFunc(equal, func(old *cairn.Task) bool { return old.Parent == t.Parent && old.Project == t.Project }); {
	case at >= 0:
		id = equal[at].ID
	case len(equal) >= maxEqualTasks && t.Parent != "":
		return "", wrapf(cairn.ErrBusy, "task %s (%s): is running, and so are %d equal ones; wait for them", equal[0].ID, t.Kind, len(equal)-1)
	default:
		t.ID = id
		tx.startTask(nil, &t.Task)
	}
	for _, part := range t.subtasks {
		part.Parent = id
		if _, err := tx.recordTask(part, SubtaskID(id, string(part.Share)+part.Subject)); err != nil {
			return "", err
		}
	}
	tx.markTasksDirty(taskOwner(&t.Task))
	return id, nil
}

// newShareTaskSpec describes a new task on an existing share.
func (tx *Tx) newShareTaskSpec(kind cairn.TaskKind, id cairn.ShareID, subject string) taskSpec {
	s := tx.Share(id)
	return taskSpec{Task: cairn.Task{Kind: kind, Share: id, ShareName: s.Name, Project: s.Project, Subject: subject}}
}

// newGroupTaskSpec describes a new task with one subtask for each member of the group.
func (tx *Tx) newGroupTaskSpec(kind cairn.TaskKind, id cairn.GroupID, part func(cairn.ShareID) taskSpec) taskSpec {
	t := taskSpec{Task: cairn.Task{Kind: kind, Project: tx.Group(id).Project, Subject: string(id)}}
	for s := range tx.Members(id) {
		if p := part(s.ID); p.Kind != "" {
			t.subtasks = append(t.subtasks, p)
		}
	}
	return t
}

// runningExclusiveTaskSpec returns the running exclusive task of a share, or the zero taskSpec.
func (tx *Tx) runningExclusiveTaskSpec(id cairn.ShareID) taskSpec {
	if task := tx.Task(id); task.Running() {
		return taskSpec{Task: *task}
	}
	return taskSpec{}
}
