package fsm

import "github.com/cairn-storage/cairn"

// claimVerbs maps the test script verbs of the tasks that any node runs to their command builders.
var claimVerbs = map[string]func(*story, *args) Command{
	"delete-backup": func(s *story, a *args) Command {
		c := &StartBackupDeletion{Task: s.nextTaskID(a), Project: "web", Repository: a.takeValue("repository", "far"), Backup: a.positionalArg(0)}
		if id := a.takeValue("document", ""); id != "" {
			c.Documents = []DeleteDocument{{Kind: "note", ID: id, Project: "web"}}
		}
		return c
	},
	"claim-task": func(_ *story, a *args) Command {
		return &ClaimTask{cairn.NodeID(a.positionalArg(0)), claimedTask(a), 100 * second}
	},
	"release-task": func(_ *story, a *args) Command {
		return &ReleaseTask{cairn.NodeID(a.positionalArg(0)), claimedTask(a), parseFault(a.takeValue("fault", ""))}
	},
	"create-for-image": func(s *story, a *args) Command {
		lease := newTestLease(s.nextTaskID(a), 20*second)
		c := s.buildCreateShare(a).(*CreateShare)
		c.Reimage = lease
		return c
	},
}

// claimedTask returns the named task, or with "after" the notification that follows a task.
func claimedTask(a *args) cairn.TaskID {
	if id := a.takeValue("after", ""); id != "" {
		return SubtaskID(cairn.TaskID(id), string(cairn.TaskNotify))
	}
	return cairn.TaskID(a.positionalArg(1))
}
