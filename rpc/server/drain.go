package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// drainBlockers returns one reason for each share that the node serves and that cannot leave the
// node without an operator's help.
func (s *Server) drainBlockers(ctx context.Context, v *fsm.View, node cairn.NodeID) (reasons []string) {
	served := slices.DeleteFunc(sharesOnNode(v, node), func(share *cairn.Share) bool {
		return share.Status != cairn.StatusAvailable || v.Replica(share.Active).Node != node
	})
	var rows []*cairn.Replica
	for _, share := range served {
		rows = slices.AppendSeq(rows, v.ReplicasOf(share.ID))
	}
	states := s.fetchSyncStates(ctx, v, rows)
	for _, share := range served {
		if err := s.checkDrainable(v, share, states); err != nil {
			reasons = append(reasons, err.Error())
		}
	}
	return reasons
}

// checkDrainable returns an error if a node drain can neither promote one of the share's standbys
// nor move the share. A standby that is still catching up is not an error, because the drain waits
// for it.
func (s *Server) checkDrainable(v *fsm.View, share *cairn.Share, states map[cairn.ReplicaID]*SyncState) error {
	active := v.Replica(share.Active)
	if code := share.Fault.Code; code == cairn.FaultNodeDown || code == cairn.FaultPool || code == cairn.FaultMissing {
		return fmt.Errorf("%s: cannot move: %s", share.Ref(), share.Fault.Message)
	}
	var blocked []string
	for r := range v.ReplicasOf(share.ID) {
		if r.ID == active.ID {
			continue
		}
		node, why := v.Node(r.Node), promotionBlocker(v, r, states[r.ID])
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
	_, _, err := s.chooseMoveTarget(v, share, active, "")
	return err
}
