package fsm

import (
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// newTestLease returns a lease whose attachment ID is "a-" followed by the task ID.
func newTestLease(task cairn.TaskID, duration int64) Lease {
	return Lease{Task: task, Rule: cairn.RuleID("a-" + task), Secret: cairn.HashSecret([]byte{1}, "s"), Initiator: "iqn.2020-01.org.example:" + string(task), Duration: duration}
}

// leaseVerbs maps the test script verbs for imports and exports to their command builders.
var leaseVerbs = map[string]func(*story, *args) Command{
	"import": func(s *story, a *args) Command {
		lease := newTestLease(s.nextTaskID(a), a.takeInt("lease")*second)
		return &StartImport{CreateFencedShare{Create: *s.buildCreateShare(a).(*CreateShare)}, lease}
	},
	"reimage": func(s *story, a *args) Command {
		update := UpdateShare{ID: cairn.ShareID(a.positionalArg(0))}
		if a.hasFlag("bootable") {
			update.Bootable = new(true)
		}
		return &StartReimage{update, newTestLease(s.nextTaskID(a), a.takeInt("lease")*second), a.takeValue("notify", ""), a.hasFlag("reserved")}
	},
	"export": func(s *story, a *args) Command {
		return &StartExport{cairn.ShareID(a.positionalArg(0)), newTestLease(s.nextTaskID(a), a.takeInt("lease")*second)}
	},
	"renew-lease": func(_ *story, a *args) Command {
		return &RenewLease{cairn.TaskID(a.positionalArg(0)), a.takeInt("lease") * second, a.hasFlag("complete"), a.takeValue("failure", "")}
	},
	"expire-lease": func(_ *story, a *args) Command { return &ExpireLease{"n1", cairn.TaskID(a.positionalArg(0))} },
	"advance-import": func(_ *story, a *args) Command {
		return &AdvanceImport{
			cairn.NodeID(a.takeValue("node", "n1")), cairn.TaskID(a.positionalArg(0)), cairn.ReplicaID(a.positionalArg(1)), a.positionalArg(2), a.hasFlag("bootable"), parseFault(a.takeValue("fault", "")),
		}
	},
}

// randomImportOrExportCommand starts an import or export, or usually takes the next step of a
// running one.
func (h *history) randomImportOrExportCommand() Command {
	v, id := h.a.View(), cairn.ShareID(h.pickOne("v1", "s2", "s2"))
	share, lease := v.Share(id), newTestLease(cairn.TaskID(h.uniqueID("t")), 1+h.rng.Int64N(2)<<50)
	if share == nil {
		c := newCreateShareCommand(string(id), h.randomSize())
		c.Share.Type, c.Share.Format, c.Share.Protocol, c.Replicas[0].Pool = "disks", cairn.FormatBlock, cairn.ProtocolNBD, h.randomPool()
		return &StartImport{CreateFencedShare{Create: *c}, lease}
	}
	tasks, active := v.ImportsAndExportsOf(share), v.Replica(share.Active)
	switch {
	case len(tasks) == 0 && h.withProbability(40):
		return &StartReimage{Update: UpdateShare{ID: id}, Lease: lease}
	case len(tasks) == 0:
		return &StartExport{id, lease}
	}
	task := tasks[0]
	advance := &AdvanceImport{Node: active.Node, Task: task.ID, Replica: active.ID, Step: task.Step}
	switch n := h.rng.IntN(100); {
	case n < 4:
		return &ExpireLease{active.Node, task.ID}
	case n < 8:
		return &StopTask{Share: id, Task: task.ID}
	case n < 12:
		return &DenyAccess{Rule: cairn.RuleID(task.Subject)}
	case n < 15:
		advance.Fault = cairn.Fault{Code: cairn.FaultNoSpace, Message: "m"}
	case n < 25 || task.Step == cairn.StepTransferring:
		return &RenewLease{task.ID, lease.Duration, h.withProbability(80), h.pickOne("", "", "", "", "", "", "", "EIO")}
	case !active.Settled():
		return newReportOfDesiredState(v, active)
	}
	return advance
}

// checkImportExportInvariants verifies that an attachment outlives its task only while it is being
// removed, and that a volume is never available before its import has succeeded.
func checkImportExportInvariants(t rapid.TB, v *View) {
	for rule := range scanRows(v.rules, "") {
		if len(rule.Who) > len("import-") && rule.ID == cairn.RuleID("a-"+rule.Who[len("import-"):]) &&
			!v.TaskByID(cairn.TaskID(rule.ID[len("a-"):])).Running() && !rule.State.Denied() {
			t.Fatalf("attachment %+v has outlived its task", rule)
		}
	}
	for task := range v.Tasks("") {
		if task.Kind == cairn.TaskImport && !IsOverwrite(task) && task.State != cairn.TaskSucceeded && v.Share(task.Share).Status == cairn.StatusAvailable {
			t.Fatalf("volume %s is available, but its import is %+v", task.Share, task)
		}
	}
}

// expireLeases expires all running imports and exports, as the actors do when the clients have
// disappeared.
func expireLeases(t rapid.TB, m *Machine) {
	for task := range m.View().RunningTasks("") {
		if isImportOrExport(task) {
			if err := tryApply(t, m, Meta{At: task.Deadline}, &ExpireLease{Task: task.ID}).Err; err != nil {
				t.Fatal(err)
			}
		}
	}
}
