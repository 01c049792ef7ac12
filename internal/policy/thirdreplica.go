package policy

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// ThirdReplicaDelay returns why the result of [fsm.View.RetiringThirdReplica] cannot be removed yet.
func ThirdReplicaDelay(view *fsm.View, third *cairn.Replica) Delay {
	switch {
	case third.Role == cairn.RoleActive:
		return Delay{"it is the active replica", "another replica has to take over first"}
	case !view.HasTwoStayingCopies(third.Share):
		return Delay{"too few replicas are in sync", "it is removed when two other replicas are in sync"}
	}
	return TaskDelay(view, view.Share(third.Share), false)
}
