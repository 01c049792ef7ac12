package fsm

import (
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// testLease has an attachment whose ID is "a-" and the task's.
func testLease(task cairn.TaskID, duration int64) Lease {
	return Lease{Task: task, Rule: cairn.RuleID("a-" + task), Secret: cairn.HashSecret([]byte{1}, "s"), Initiator: "iqn.2020-01.org.example:" + string(task), Duration: duration}
}

// leaseVerbs are those of imports and exports.
var leaseVerbs = map[string]func(*story, *args) Command{
	"import": func(s *story, a *args) Command {
		lease := testLease(s.task(a), a.number("lease")*second)
		return &StartImport{CreateFencedShare{Create: *s.createShare(a).(*CreateShare)}, lease}
	},
	"export": func(s *story, a *args) Command {
		return &StartExport{cairn.ShareID(a.at(0)), testLease(s.task(a), a.number("lease")*second)}
	},
	"renew-lease": func(_ *story, a *args) Command {
		return &RenewLease{cairn.TaskID(a.at(0)), a.number("lease") * second, a.flag("complete"), a.value("failure", "")}
	},
	"expire-lease": func(_ *story, a *args) Command { return &ExpireLease{"n1", cairn.TaskID(a.at(0))} },
	"advance-import": func(_ *story, a *args) Command {
		return &AdvanceImport{
			cairn.NodeID(a.value("node", "n1")), cairn.TaskID(a.at(0)), cairn.ReplicaID(a.at(1)), a.at(2), a.flag("bootable"), faultFrom(a.value("fault", "")),
		}
	},
}

// lease starts an import or export, or mostly takes the next step of one that is running.
func (h *history) lease() Command {
	v, id := h.a.View(), cairn.ShareID(h.pick("v1", "s2", "s2"))
	share, lease := v.Share(id), testLease(cairn.TaskID(h.id("t")), 1+h.choose.Int64N(2)<<50)
	if share == nil {
		c := createShare(string(id), h.size())
		c.Share.Type, c.Share.Format, c.Share.Protocol, c.Replicas[0].Pool = "disks", cairn.FormatBlock, cairn.ProtocolNBD, h.pool()
		return &StartImport{CreateFencedShare{Create: *c}, lease}
	}
	tasks, active := v.LeasesOf(share), v.Replica(share.Active)
	if len(tasks) == 0 {
		return &StartExport{id, lease}
	}
	task := tasks[0]
	advance := &AdvanceImport{Node: active.Node, Task: task.ID, Replica: active.ID, Step: task.Step}
	switch n := h.choose.IntN(100); {
	case n < 4:
		return &ExpireLease{active.Node, task.ID}
	case n < 8:
		return &StopTask{Share: id, Task: task.ID}
	case n < 12:
		return &DenyAccess{cairn.RuleID(task.Subject)}
	case n < 15:
		advance.Fault = cairn.Fault{Code: cairn.FaultNoSpace, Message: "m"}
	case n < 25 || task.Step == cairn.StepTransferring:
		return &RenewLease{task.ID, lease.Duration, h.chance(80), h.pick("", "", "", "", "", "", "", "EIO")}
	case !active.Settled():
		return honest(v, active)
	}
	return advance
}

// checkLeases: an attachment never outlives its task unless it is being removed, and a volume
// whose import has not succeeded is never available.
func checkLeases(t rapid.TB, v *View) {
	for rule := range v.rules.all("") {
		if len(rule.Who) > len("import-") && rule.ID == cairn.RuleID("a-"+rule.Who[len("import-"):]) &&
			!v.TaskByID(cairn.TaskID(rule.ID[len("a-"):])).Running() && !rule.State.Denied() {
			t.Fatalf("attachment %+v has outlived its task", rule)
		}
	}
	for task := range v.Tasks("") {
		if task.Kind == cairn.TaskImport && task.State != cairn.TaskSucceeded && v.Share(task.Share).Status == cairn.StatusAvailable {
			t.Fatalf("volume %s is available, but its import is %+v", task.Share, task)
		}
	}
}

// expireLeases does what the actors do when all clients have disappeared.
func expireLeases(t rapid.TB, m *Machine) {
	for task := range m.View().RunningTasks("") {
		if isLeased(task) {
			if err := try(t, m, Meta{At: task.Deadline}, &ExpireLease{Task: task.ID}).Err; err != nil {
				t.Fatal(err)
			}
		}
	}
}
