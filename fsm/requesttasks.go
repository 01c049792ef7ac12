package fsm

import (
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// This file creates the task record of each user request. Commands that the cluster proposes by
// itself have no Meta.Task, so schedules and purges do not evict the tasks of users.

// maxEqualTasks limits how many subtasks of different requests may wait for the same change.
const maxEqualTasks = 8

// NeedsTaskID reports whether a user's request for the command has a task, so that the proposer
// should set Meta.Task. Every other command either starts its task itself, or is complete when it
// is committed.
func NeedsTaskID(c Command) bool {
	switch c.opCode() {
	case OpCreateShare, OpCreateFencedShare, OpCreateFromSnapshot, OpCreateShares, OpDeleteShare, OpDeleteOrphan, OpRestoreShare, OpAcceptShare,
		OpMoveShare, OpCutOver, OpRetypeShare, OpFailoverShares, OpAddReplica, OpRemoveReplica, OpResyncReplica,
		OpCreateSnapshot, OpManageSnapshot, OpDeleteSnapshot, OpUnmanageSnapshot, OpAllowAccess, OpDenyAccess, OpSetAccess, OpResetPassword,
		OpCreateGroupFrom, OpDeleteGroup, OpCreateGroupSnapshot, OpDeleteGroupSnapshot, OpRevertGroup, OpPromoteGroup:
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
	task := tx.taskBeforeApply(c)
	id, err := tx.applyWithMetadataLimits(c)
	if err != nil {
		return id, err
	}
	if task.Kind == "" {
		task = tx.taskAfterApply(c, id)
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
	equal := slices.Collect(tx.running.scanIndex(runningByOwner, runningTaskKey(&t.Task)))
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

// newShareTask describes a new task on an existing share.
func (tx *Tx) newShareTask(kind cairn.TaskKind, id cairn.ShareID, subject string) taskSpec {
	s := tx.Share(id)
	return taskSpec{Task: cairn.Task{Kind: kind, Share: id, ShareName: s.Name, Project: s.Project, Subject: subject}}
}

// newGroupTask describes a new task with one subtask for each member of the group.
func (tx *Tx) newGroupTask(kind cairn.TaskKind, id cairn.GroupID, part func(cairn.ShareID) taskSpec) taskSpec {
	t := taskSpec{Task: cairn.Task{Kind: kind, Project: tx.Group(id).Project, Subject: string(id)}}
	for s := range tx.Members(id) {
		if p := part(s.ID); p.Kind != "" {
			t.subtasks = append(t.subtasks, p)
		}
	}
	return t
}

// runningExclusiveTask returns the running exclusive task of a share, or the zero taskSpec.
func (tx *Tx) runningExclusiveTask(id cairn.ShareID) taskSpec {
	if task := tx.Task(id); task.Running() {
		return taskSpec{Task: *task}
	}
	return taskSpec{}
}

// taskForShareCreation returns the task that waits for a share's creation, also for a request that
// found an existing share by name.
func (tx *Tx) taskForShareCreation(id cairn.ShareID) taskSpec {
	switch task := tx.Task(id); {
	case task.Running() && task.Kind == cairn.TaskManage && task.Parent == "":
		return taskSpec{Task: *task}
	case tx.Share(id).Source != "":
		return tx.newShareTask(cairn.TaskClone, id, "")
	}
	return tx.newShareTask(cairn.TaskCreate, id, "")
}

// taskBeforeApply returns the task for a command that removes the rows from which the task is
// derived. It must be called before the command is applied.
func (tx *Tx) taskBeforeApply(c Command) (t taskSpec) {
	switch c := c.(type) {
	case *RemoveReplica:
		if r := tx.Replica(c.Replica); r != nil {
			return tx.newShareTask(cairn.TaskRemoveReplica, r.Share, string(r.ID))
		}
	case *DeleteGroup:
		if tx.Group(c.ID) != nil {
			return tx.newGroupTask(cairn.TaskDelete, c.ID, func(id cairn.ShareID) taskSpec { return tx.newShareTask(cairn.TaskDelete, id, "") })
		}
	case *DeleteGroupSnapshot:
		if groupSnap := tx.GroupSnapshot(c.ID); groupSnap != nil {
			t.Kind, t.Project, t.Subject = cairn.TaskDeleteSnapshot, groupSnap.Project, string(groupSnap.ID)
			for _, id := range groupSnap.Snapshots {
				if snap := tx.Snapshot(id); snap != nil && snap.GroupSnapshot == groupSnap.ID {
					t.subtasks = append(t.subtasks, tx.newShareTask(cairn.TaskDeleteSnapshot, snap.Share, string(id)))
				}
			}
		}
	}
	return t
}

// taskAfterApply returns the task for a command that has been applied. id is the ID that the
// command returned.
func (tx *Tx) taskAfterApply(c Command, id string) (t taskSpec) {
	switch c := c.(type) {
	case *CreateShare, *CreateFencedShare, *CreateFromSnapshot:
		return tx.taskForShareCreation(cairn.ShareID(id))
	case *CreateShares:
		t.Kind, t.Project, t.Subject = cairn.TaskCreate, c.Shares[0].Create.Create.Share.Project, c.idempotencyTarget()
		for i := range c.Shares {
			s := &c.Shares[i].Create.Create.Share
			t.subtasks = append(t.subtasks, tx.taskForShareCreation(tx.ShareByName(s.Project, s.Format, s.Name).ID))
		}
	case *DeleteShare:
		return tx.newShareTask(cairn.TaskDelete, c.ID, "")
	case *DeleteOrphan:
		return tx.newShareTask(cairn.TaskDelete, c.Share.ID, "")
	case *RestoreShare:
		return tx.newShareTask(cairn.TaskUndelete, c.ID, "")
	case *AcceptShare:
		return tx.newShareTask(cairn.TaskTransfer, c.ID, "")
	case *MoveShare:
		t.Task = *convertMoveToTask(tx.Move(c.Share))
	case *CutOver:
		t.Task = *convertMoveToTask(tx.Move(c.Share))
	case *RetypeShare:
		if move := tx.Move(c.Share); move.Running() && move.ID == c.Task {
			return taskSpec{Task: *convertMoveToTask(move)}
		}
		return tx.newShareTask(cairn.TaskRetype, c.Share, "")
	case *FailoverShares:
		if len(c.Failovers) == 1 && tx.each[0] == nil {
			return tx.newShareTask(cairn.TaskFailover, c.Failovers[0].Share, "")
		}
	case *AddReplica:
		return tx.newShareTask(cairn.TaskAddReplica, c.Share, id)
	case *ResyncReplica:
		return tx.newShareTask(cairn.TaskResync, tx.Replica(c.Replica).Share, id)
	case *CreateSnapshot, *ManageSnapshot:
		return tx.newShareTask(cairn.TaskSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
	case *DeleteSnapshot, *UnmanageSnapshot:
		return tx.newShareTask(cairn.TaskDeleteSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
	case *AllowAccess:
		return tx.newShareTask(cairn.TaskAllow, c.Rule.Share, id)
	case *DenyAccess:
		return tx.newShareTask(cairn.TaskDeny, tx.Rule(c.Rule).Share, id)
	case *SetAccess:
		return tx.newShareTask(cairn.TaskSetAccess, c.Share, string(c.Snapshot))
	case *ResetPassword:
		return tx.taskForPasswordReset(tx.Rule(c.Rule))
	case *CreateGroupFrom:
		return tx.newGroupTask(cairn.TaskClone, cairn.GroupID(id), tx.taskForShareCreation)
	case *PromoteGroup:
		return tx.newGroupTask(cairn.TaskPromote, c.Group, tx.runningExclusiveTask)
	case *RevertGroup:
		return tx.newGroupTask(cairn.TaskRevert, cairn.GroupID(id), tx.runningExclusiveTask)
	case *CreateGroupSnapshot:
		t.Kind, t.Project, t.Subject = cairn.TaskGroupSnapshot, tx.Group(c.Snapshot.Group).Project, id
	}
	return t
}

// taskForPasswordReset describes the task of a password reset, with a subtask for each rule that
// gets the new password.
func (tx *Tx) taskForPasswordReset(rule *cairn.AccessRule) (t taskSpec) {
	t.Kind, t.Project, t.Subject = cairn.TaskPassword, tx.Share(rule.Share).Project, string(rule.ID)
	rules := []*cairn.AccessRule{rule}
	if hasLogin(rule) {
		rules = slices.AppendSeq(rules, tx.RulesOfLogin(t.Project, rule.Who))
	}
	for _, r := range rules {
		t.subtasks = append(t.subtasks, tx.newShareTask(cairn.TaskPassword, r.Share, string(r.ID)))
	}
	return t
}
