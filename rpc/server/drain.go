package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// staying returns why shares that the node serves cannot leave it without an operator's help.
func (s *Server) staying(ctx context.Context, v *fsm.View, node cairn.NodeID) (reasons []string) {
	served := slices.DeleteFunc(sharesOn(v, node), func(share *cairn.Share) bool {
		return share.Status != cairn.StatusAvailable || v.Replica(share.Active).Node != node
	})
	var rows []*cairn.Replica
	for _, share := range served {
		rows = slices.AppendSeq(rows, v.ReplicasOf(share.ID))
	}
	states := s.syncStates(ctx, v, rows)
	for _, share := range served {
		if err := s.checkLeaves(v, share, states); err != nil {
			reasons = append(reasons, err.Error())
		}
	}
	return reasons
}

// checkLeaves returns an error if a drain can neither promote nor move the share. A standby that
// is still catching up is no reason: the drain waits for it.
func (s *Server) checkLeaves(v *fsm.View, share *cairn.Share, states map[cairn.ReplicaID]*SyncState) error {
	active := v.Replica(share.Active)
	if code := share.Fault.Code; code == cairn.FaultNodeDown || code == cairn.FaultPool || code == cairn.FaultMissing {
		return fmt.Errorf("%s: cannot move: %s", share.Ref(), share.Fault.Message)
	}
	var blocked []string
	for r := range v.ReplicasOf(share.ID) {
		if r.ID == active.ID {
			continue
		}
		node, why := v.Node(r.Node), obstacle(v, r, states[r.ID])
		switch {
		case node.State != cairn.NodeUp:
			blocked = append(blocked, "node "+node.Name+" is down")
		case node.Draining:
			blocked = append(blocked, "node "+node.Name+" is draining")
		case why != "":
			blocked = append(blocked, "the replica on node "+node.Name+" "+why)
		case !r.Have.Fault.Healthy():
			blocked = append(blocked, "the replica on node "+node.Name+": "+r.Have.Fault.Message)
		default:
			return nil
		}
	}
	if len(blocked) > 0 {
		return fmt.Errorf("%s: cannot move: no replica can take over: %s", share.Ref(), strings.Join(blocked, ", "))
	}
	_, _, err := s.placeMove(v, share, active, "")
	return err
}
