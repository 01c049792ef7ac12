package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// lifeVerbs are those of the end of shares, and of what they can become.
var lifeVerbs = map[string]func(*story, *args) Command{
	"delete-share": func(_ *story, a *args) Command {
		return &DeleteShare{cairn.ShareID(a.at(0)), a.flag("snapshots"), a.flag("recycle"), a.number("binned") * second}
	},
	"expire-share": func(_ *story, a *args) Command {
		return &ExpireShare{cairn.NodeID(a.value("node", "n1")), cairn.ShareID(a.at(0)), a.number("binned") * second}
	},
	"expire-task": func(s *story, a *args) Command {
		return &ExpireTask{cairn.NodeID(a.value("node", "")), cairn.ShareID(a.at(0)), cairn.TaskID(a.at(1)), cairn.ReplicaID(a.value("to", "")), 60 * second}
	},
	"rebalance": func(s *story, a *args) Command {
		return &StartRebalance{cairn.TaskID(a.at(0)), a.flag("roles"), a.number("total")}
	},
	"shift": func(s *story, a *args) Command {
		to := Placement{"r-next", cairn.PoolID(a.value("to", ""))}
		return &AdvanceRebalance{cairn.TaskID(a.at(0)), a.number("handled"), cairn.ShareID(a.at(1)), cairn.ReplicaID(a.at(2)), to, s.task(a), a.value("skip", "")}
	},
	"finish-rebalance": func(_ *story, a *args) Command { return &FinishRebalance{cairn.TaskID(a.at(0))} },
	"retype": func(s *story, a *args) Command {
		c := &RetypeShare{Share: cairn.ShareID(a.at(0)), Type: a.at(1), Held: a.flag("held")}
		if pool := a.value("to", ""); pool != "" {
			c.Task, c.To = s.task(a), Placement{cairn.ReplicaID(a.value("replica", "r-next")), cairn.PoolID(pool)}
		}
		return c
	},
	"offer": func(s *story, a *args) Command {
		c := &OfferShare{ID: cairn.ShareID(a.at(0))}
		if until := a.number("until"); until != 0 {
			c.Offer = cairn.Offer{Secret: cairn.HashSecret([]byte{1}, a.value("key", "sesame")), Until: until * second}
		}
		return c
	},
	"accept": func(s *story, a *args) Command {
		c := &AcceptShare{cairn.ShareID(a.at(0)), cairn.HashSecret([]byte{1}, a.value("key", "sesame")).Hash, cairn.ProjectID(a.at(1)), a.value("name", ""), a.flag("closed"), nil}
		for user := range strings.FieldsFuncSeq(a.value("secrets", ""), func(r rune) bool { return r == ',' }) {
			c.Secrets = append(c.Secrets, UserSecret{user, cairn.HashSecret([]byte{1}, user)})
		}
		return c
	},
	"elsewhere": func(s *story, a *args) Command {
		return &PlaceElsewhere{cairn.ShareID(a.at(0)), s.task(a), cairn.ReplicaID(a.at(1)), Placement{cairn.ReplicaID(a.at(2)), cairn.PoolID(a.at(3))}}
	},
	"delete-orphan": func(s *story, a *args) Command {
		c := s.createShare(a).(*CreateShare)
		return &DeleteOrphan{Share: c.Share, Replica: c.Replicas[0], Epoch: c.Found.Epoch}
	},
	"loop-fails": func(s *story, a *args) Command {
		node := cairn.NodeID(a.at(0))
		return &ReportLoops{Node: node, Failing: []cairn.LoopFailure{{
			Node: cairn.NodeID(a.value("node", string(node))), ID: cairn.LoopID{Loop: cairn.Loop(a.at(1))}, Owner: a.at(2), Message: a.value("error", "broken"), Since: s.at,
		}}}
	},
	"loop-recovers": func(_ *story, a *args) Command {
		return &ReportLoops{Node: cairn.NodeID(a.at(0)), Recovered: []cairn.LoopID{{Loop: cairn.Loop(a.at(1))}}}
	},
	"replace-ca": func(_ *story, a *args) Command {
		return &ReplaceAuthority{a.at(0), nodeIDs(a.value("nodes", ""))}
	},
	"finish-ca": func(_ *story, a *args) Command {
		return &FinishAuthority{nodeIDs(a.value("nodes", "")), a.flag("force")}
	},
	"refresh-user": func(_ *story, a *args) Command {
		return &RefreshUser{a.at(0), a.value("serial", "02"), a.value("ca", "")}
	},
	"restore-state": func(_ *story, a *args) Command {
		return &RestoreState{cairn.NodeID(a.at(0)), a.number("taken") * second}
	},
	"restore": func(_ *story, a *args) Command { return &RestoreShare{cairn.ShareID(a.at(0)), a.value("name", "")} },
}

func nodeIDs(list string) (ids []cairn.NodeID) {
	for id := range strings.SplitSeq(list, ",") {
		ids = append(ids, cairn.NodeID(id))
	}
	return ids
}
