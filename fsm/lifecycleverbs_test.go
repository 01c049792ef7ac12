package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// lifecycleVerbs maps the test script verbs for deletion, retype, transfer, rebalance, CA rotation
// and restore to their command builders.
var lifecycleVerbs = map[string]func(*story, *args) Command{
	"delete-share": func(_ *story, a *args) Command {
		return &DeleteShare{ID: cairn.ShareID(a.positionalArg(0)), Snapshots: a.hasFlag("snapshots"), Recycle: a.hasFlag("recycle"), Binned: a.takeInt("binned") * second, LeaveGroup: a.hasFlag("leave-group"), NeedsSpace: a.hasFlag("needs-space")}
	},
	"expire-share": func(_ *story, a *args) Command {
		return &ExpireShare{cairn.NodeID(a.takeValue("node", "n1")), cairn.ShareID(a.positionalArg(0)), a.takeInt("binned") * second}
	},
	"expire-task": func(s *story, a *args) Command {
		return &ExpireTask{cairn.NodeID(a.takeValue("node", "")), cairn.ShareID(a.positionalArg(0)), cairn.TaskID(a.positionalArg(1)), cairn.ReplicaID(a.takeValue("to", "")), 60 * second}
	},
	"rebalance": func(s *story, a *args) Command {
		return &StartRebalance{cairn.TaskID(a.positionalArg(0)), a.hasFlag("roles"), a.takeInt("total"), a.hasFlag("automatic")}
	},
	"shift": func(s *story, a *args) Command {
		to := Placement{"r-next", cairn.PoolID(a.takeValue("to", ""))}
		return &AdvanceRebalance{cairn.TaskID(a.positionalArg(0)), a.takeInt("handled"), cairn.ShareID(a.positionalArg(1)), cairn.ReplicaID(a.positionalArg(2)), to, s.nextTaskID(a), a.takeValue("skip", "")}
	},
	"finish-rebalance": func(_ *story, a *args) Command { return &FinishRebalance{cairn.TaskID(a.positionalArg(0))} },
	"retype": func(s *story, a *args) Command {
		c := &RetypeShare{Share: cairn.ShareID(a.positionalArg(0)), Type: a.positionalArg(1), Held: a.hasFlag("held"), AnyType: a.hasFlag("any-type"), Key: takeNewKey(a)}
		if pool := a.takeValue("to", ""); pool != "" {
			c.Task, c.To = s.nextTaskID(a), Placement{cairn.ReplicaID(a.takeValue("replica", "r-next")), cairn.PoolID(pool)}
		}
		c.DesiredReplicas, c.IsConversion, c.VerifiesFirst = int64(a.takeInt("desired")), a.hasFlag("convert"), a.hasFlag("verify")
		c.Base = cairn.SnapshotID(a.takeValue("base", ""))
		var mirrors []Placement
		for pool := range strings.FieldsFuncSeq(a.takeValue("mirrors", ""), func(r rune) bool { return r == ',' }) {
			mirrors = append(mirrors, Placement{cairn.ReplicaID("r-" + pool[:2]), cairn.PoolID(pool)})
			c.Mirrors = &mirrors
		}
		return c
	},
	"advance-conversion": func(_ *story, a *args) Command {
		c := &AdvanceConversion{Node: cairn.NodeID(a.takeValue("node", "n1")), Replica: cairn.ReplicaID(a.positionalArg(0)), Attempt: int64(a.takeInt("attempt")), IsDone: a.hasFlag("done"), IsPrepared: a.hasFlag("prepared")}
		if code := a.takeValue("fault", ""); code != "" {
			c.Fault = cairn.Fault{Code: cairn.FaultCode(code), Message: "the copy has failed"}
		}
		return c
	},
	"offer": func(s *story, a *args) Command {
		c := &OfferShare{ID: cairn.ShareID(a.positionalArg(0))}
		if until := a.takeInt("until"); until != 0 {
			c.Offer = cairn.Offer{Secret: cairn.HashSecret([]byte{1}, a.takeValue("key", "sesame")), Until: until * second}
		}
		return c
	},
	"accept": func(s *story, a *args) Command {
		c := &AcceptShare{cairn.ShareID(a.positionalArg(0)), cairn.HashSecret([]byte{1}, a.takeValue("key", "sesame")).Hash, cairn.ProjectID(a.positionalArg(1)), a.takeValue("name", ""), a.hasFlag("closed"), nil}
		for user := range strings.FieldsFuncSeq(a.takeValue("secrets", ""), func(r rune) bool { return r == ',' }) {
			c.Secrets = append(c.Secrets, UserSecret{user, cairn.HashSecret([]byte{1}, user)})
		}
		return c
	},
	"elsewhere": func(s *story, a *args) Command {
		return &PlaceElsewhere{cairn.ShareID(a.positionalArg(0)), s.nextTaskID(a), cairn.ReplicaID(a.positionalArg(1)), Placement{cairn.ReplicaID(a.positionalArg(2)), cairn.PoolID(a.positionalArg(3))}}
	},
	"delete-orphan": func(s *story, a *args) Command {
		c := s.buildCreateShare(a).(*CreateShare)
		return &DeleteOrphan{Share: c.Share, Replica: c.Replicas[0], Epoch: c.Found.Epoch}
	},
	"loop-fails": func(s *story, a *args) Command {
		node := cairn.NodeID(a.positionalArg(0))
		return &ReportLoops{Node: node, Failing: []cairn.LoopFailure{{
			Node: cairn.NodeID(a.takeValue("node", string(node))), ID: cairn.LoopID{Loop: cairn.Loop(a.positionalArg(1)), Instance: a.takeValue("instance", "")},
			Owner: a.positionalArg(2), Message: a.takeValue("error", "broken"), Since: s.at,
		}}}
	},
	"loop-recovers": func(_ *story, a *args) Command {
		return &ReportLoops{Node: cairn.NodeID(a.positionalArg(0)), Recovered: []cairn.LoopID{{Loop: cairn.Loop(a.positionalArg(1)), Instance: a.takeValue("instance", "")}}}
	},
	"replace-ca": func(_ *story, a *args) Command {
		return &ReplaceAuthority{a.positionalArg(0), parseNodeIDs(a.takeValue("nodes", ""))}
	},
	"finish-ca": func(_ *story, a *args) Command {
		return &FinishAuthority{parseNodeIDs(a.takeValue("nodes", "")), a.hasFlag("force")}
	},
	"refresh-user": func(_ *story, a *args) Command {
		return &RefreshUser{a.positionalArg(0), a.takeValue("serial", "02"), a.takeValue("ca", "")}
	},
	"search": func(_ *story, a *args) Command {
		c := &ReportPoolSearch{Pool: cairn.PoolID(a.positionalArg(0))}
		if id := a.takeValue("orphan", ""); id != "" {
			c.Orphans = []OrphanedReplica{{Replica: cairn.ReplicaID(id), Share: cairn.ShareID(a.takeValue("volume", "")), Term: uint64(a.takeInt("term"))}}
		}
		return c
	},
	"recover-quorum": func(_ *story, a *args) Command {
		c := &RecoverQuorum{}
		for _, id := range a.pos {
			c.Lost = append(c.Lost, cairn.NodeID(id))
		}
		return c
	},
	"restore-state": func(_ *story, a *args) Command {
		return &RestoreState{cairn.NodeID(a.positionalArg(0)), a.takeInt("taken") * second}
	},
	"restore": func(_ *story, a *args) Command {
		return &RestoreShare{cairn.ShareID(a.positionalArg(0)), a.takeValue("name", "")}
	},
}

func parseNodeIDs(list string) (ids []cairn.NodeID) {
	for id := range strings.SplitSeq(list, ",") {
		ids = append(ids, cairn.NodeID(id))
	}
	return ids
}
