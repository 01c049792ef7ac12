package fsm

import (
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// This file gives each request its task. Commands that the cluster proposes by itself have no
// Meta.Task, so schedules and purges do not evict the tasks of users.

// maxEqualTasks bounds the parts of different requests that wait for the same thing.
const maxEqualTasks = 8

// IsTask reports whether a user's request for the command has a task, so that Meta.Task should be
// set. Every other command either starts its task itself, or is complete when it is committed.
func IsTask(c Command) bool {
	switch c.op() {
	case OpCreateShare, OpCreateFencedShare, OpCreateFromSnapshot, OpCreateShares, OpDeleteShare, OpDeleteOrphan, OpRestoreShare, OpAcceptShare,
		OpMoveShare, OpCutOver, OpRetypeShare, OpFailoverShares, OpAddReplica, OpRemoveReplica, OpResyncReplica,
		OpCreateSnapshot, OpManageSnapshot, OpDeleteSnapshot, OpUnmanageSnapshot, OpAllowAccess, OpDenyAccess, OpSetAccess, OpResetPassword,
		OpCreateGroupFrom, OpDeleteGroup, OpCreateGroupSnapshot, OpDeleteGroupSnapshot, OpRevertGroup, OpPromoteGroup:
		return true
	}
	return false
}

// PartID derives the ID of the part of a task that is about a share or subject. The part of a
// UUIDv7 is a UUIDv7 with the same time.
func PartID(parent cairn.TaskID, about string) cairn.TaskID {
	const digits = 12
	sum := xxhash.Sum64String(string(parent)+"\x00"+about) >> (64 - 4*digits)
	return parent[:max(0, len(parent)-digits)] + cairn.TaskID(fmt.Sprintf("%0*x", digits, sum))
}

// tracked is the task of a request before it is recorded. One with an ID exists already.
type tracked struct {
	cairn.Task
	parts []tracked
}

// applyTracked applies a command, and records the task of its request.
func (tx *Tx) applyTracked(c Command) (string, error) {
	if tx.meta.Task == "" || !tx.knows(TasksVersion) {
		return tx.applyLimited(c)
	}
	if err := checkID(cairn.KindTask, tx.meta.Task); err != nil {
		return "", err
	}
	task := tx.removalTask(c)
	id, err := tx.applyLimited(c)
	if err != nil {
		return id, err
	}
	if task.Kind == "" {
		task = tx.changeTask(c, id)
	}
	if task.Kind == "" {
		return id, nil
	}
	tx.task, err = tx.track(task, tx.meta.Task)
	return id, err
}

// track records a task with its parts. A request joins a running task that waits for the same
// thing, so repeating it adds no rows.
func (tx *Tx) track(t tracked, id cairn.TaskID) (cairn.TaskID, error) {
	if t.ID != "" {
		if t.Parent != "" {
			tx.updateTask(&t.Task)
		}
		return t.ID, nil
	}
	equal := slices.Collect(tx.running.by(runningByOwner, runningKey(&t.Task)))
	switch at := slices.IndexFunc(equal, func(old *cairn.Task) bool { return old.Parent == t.Parent && old.Project == t.Project }); {
	case at >= 0:
		id = equal[at].ID
	case len(equal) >= maxEqualTasks && t.Parent != "":
		return "", cause(cairn.ErrBusy, "task %s (%s): is running, and so are %d equal ones; wait for them", equal[0].ID, t.Kind, len(equal)-1)
	default:
		t.ID = id
		tx.startTask(nil, &t.Task)
	}
	for _, part := range t.parts {
		part.Parent = id
		if _, err := tx.track(part, PartID(id, string(part.Share)+part.Subject)); err != nil {
			return "", err
		}
	}
	tx.touch(taskOwner(&t.Task))
	return id, nil
}

// onShare is a task of an existing share.
func (tx *Tx) onShare(kind cairn.TaskKind, id cairn.ShareID, subject string) tracked {
	s := tx.Share(id)
	return tracked{Task: cairn.Task{Kind: kind, Share: id, ShareName: s.Name, Project: s.Project, Subject: subject}}
}

// onGroup is a task with one part for each member of the group.
func (tx *Tx) onGroup(kind cairn.TaskKind, id cairn.GroupID, part func(cairn.ShareID) tracked) tracked {
	t := tracked{Task: cairn.Task{Kind: kind, Project: tx.Group(id).Project, Subject: string(id)}}
	for s := range tx.Members(id) {
		if p := part(s.ID); p.Kind != "" {
			t.parts = append(t.parts, p)
		}
	}
	return t
}

// exclusiveTask is the running exclusive task of a share, or nothing.
func (tx *Tx) exclusiveTask(id cairn.ShareID) tracked {
	if task := tx.Task(id); task.Running() {
		return tracked{Task: *task}
	}
	return tracked{}
}

// creationTask also covers a request that found its share by name.
func (tx *Tx) creationTask(id cairn.ShareID) tracked {
	switch task := tx.Task(id); {
	case task.Running() && task.Kind == cairn.TaskManage && task.Parent == "":
		return tracked{Task: *task}
	case tx.Share(id).Source != "":
		return tx.onShare(cairn.TaskClone, id, "")
	}
	return tx.onShare(cairn.TaskCreate, id, "")
}

// removalTask returns the task of a command that removes the rows that describe it, so it is
// called before the command is applied.
func (tx *Tx) removalTask(c Command) (t tracked) {
	switch c := c.(type) {
	case *RemoveReplica:
		if r := tx.Replica(c.Replica); r != nil {
			return tx.onShare(cairn.TaskRemoveReplica, r.Share, string(r.ID))
		}
	case *DeleteGroup:
		if tx.Group(c.ID) != nil {
			return tx.onGroup(cairn.TaskDelete, c.ID, func(id cairn.ShareID) tracked { return tx.onShare(cairn.TaskDelete, id, "") })
		}
	case *DeleteGroupSnapshot:
		if of := tx.GroupSnapshot(c.ID); of != nil {
			t.Kind, t.Project, t.Subject = cairn.TaskDeleteSnapshot, of.Project, string(of.ID)
			for _, id := range of.Snapshots {
				if snap := tx.Snapshot(id); snap != nil && snap.GroupSnapshot == of.ID {
					t.parts = append(t.parts, tx.onShare(cairn.TaskDeleteSnapshot, snap.Share, string(id)))
				}
			}
		}
	}
	return t
}

// changeTask returns the task of a command that was applied and returned id.
func (tx *Tx) changeTask(c Command, id string) (t tracked) {
	switch c := c.(type) {
	case *CreateShare, *CreateFencedShare, *CreateFromSnapshot:
		return tx.creationTask(cairn.ShareID(id))
	case *CreateShares:
		t.Kind, t.Project, t.Subject = cairn.TaskCreate, c.Shares[0].Create.Create.Share.Project, c.target()
		for i := range c.Shares {
			s := &c.Shares[i].Create.Create.Share
			t.parts = append(t.parts, tx.creationTask(tx.ShareByName(s.Project, s.Format, s.Name).ID))
		}
	case *DeleteShare:
		return tx.onShare(cairn.TaskDelete, c.ID, "")
	case *DeleteOrphan:
		return tx.onShare(cairn.TaskDelete, c.Share.ID, "")
	case *RestoreShare:
		return tx.onShare(cairn.TaskUndelete, c.ID, "")
	case *AcceptShare:
		return tx.onShare(cairn.TaskTransfer, c.ID, "")
	case *MoveShare:
		t.Task = *moveTask(tx.Move(c.Share))
	case *CutOver:
		t.Task = *moveTask(tx.Move(c.Share))
	case *RetypeShare:
		if move := tx.Move(c.Share); move.Running() && move.ID == c.Task {
			return tracked{Task: *moveTask(move)}
		}
		return tx.onShare(cairn.TaskRetype, c.Share, "")
	case *FailoverShares:
		if len(c.Failovers) == 1 && tx.each[0] == nil {
			return tx.onShare(cairn.TaskFailover, c.Failovers[0].Share, "")
		}
	case *AddReplica:
		return tx.onShare(cairn.TaskAddReplica, c.Share, id)
	case *ResyncReplica:
		return tx.onShare(cairn.TaskResync, tx.Replica(c.Replica).Share, id)
	case *CreateSnapshot, *ManageSnapshot:
		return tx.onShare(cairn.TaskSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
	case *DeleteSnapshot, *UnmanageSnapshot:
		return tx.onShare(cairn.TaskDeleteSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
	case *AllowAccess:
		return tx.onShare(cairn.TaskAllow, c.Rule.Share, id)
	case *DenyAccess:
		return tx.onShare(cairn.TaskDeny, tx.Rule(c.Rule).Share, id)
	case *SetAccess:
		return tx.onShare(cairn.TaskSetAccess, c.Share, string(c.Snapshot))
	case *ResetPassword:
		return tx.passwordTask(tx.Rule(c.Rule))
	case *CreateGroupFrom:
		return tx.onGroup(cairn.TaskClone, cairn.GroupID(id), tx.creationTask)
	case *PromoteGroup:
		return tx.onGroup(cairn.TaskPromote, c.Group, tx.exclusiveTask)
	case *RevertGroup:
		return tx.onGroup(cairn.TaskRevert, cairn.GroupID(id), tx.exclusiveTask)
	case *CreateGroupSnapshot:
		t.Kind, t.Project, t.Subject = cairn.TaskGroupSnapshot, tx.Group(c.Snapshot.Group).Project, id
	}
	return t
}

// passwordTask has a part for each rule that has the new password.
func (tx *Tx) passwordTask(rule *cairn.AccessRule) (t tracked) {
	t.Kind, t.Project, t.Subject = cairn.TaskPassword, tx.Share(rule.Share).Project, string(rule.ID)
	rules := []*cairn.AccessRule{rule}
	if hasLogin(rule) {
		rules = slices.AppendSeq(rules, tx.RulesOfLogin(t.Project, rule.Who))
	}
	for _, r := range rules {
		t.parts = append(t.parts, tx.onShare(cairn.TaskPassword, r.Share, string(r.ID)))
	}
	return t
}
