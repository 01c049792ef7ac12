package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// ReplicaRequest returns the placement request for another replica of a share. If the share fails
// over with its share server, the request prefers the nodes that the server's other shares use.
func ReplicaRequest(v *fsm.View, share *cairn.Share) Request {
	req := Request{Fit: v.FitOf(share), Size: share.Size, OtherZones: zonesOf(v, share)}
	req.Replicated = true
	if req.Subnet == "" {
		return req
	}
	for other := range v.LiveSharesOfServer(v.ShareServer(share.Server)) {
		if other.ID != share.ID {
			req.Preferred = append(req.Preferred, NodesOf(v, other)...)
		}
	}
	return req
}

// constrainStandbys adapts the request for a new share's active replica, which is placed on the
// node, to its standbys. With automatic failover they must reach the server's subnet. They prefer
// the nodes of a server that the share could then join.
func (s replicaSet) constrainStandbys(req *Request, active cairn.NodeID) {
	req.Preferred = nil
	if req.Network != nil && req.Network.IsOfFileServer() {
		req.Preferred = commonNodes(s.view, s.view.FileServerIn(req.Network.ID))
		return
	}
	if req.Network == nil || req.Type.Failover != cairn.FailoverAuto {
		return
	}
	// The default subnet lets standbys be in any zone.
	node := s.view.Node(active)
	req.Subnet = req.Network.SubnetFor(node).ID
	for _, subnet := range req.Network.Subnets {
		if subnet.Zone == "" && subnet.IsReachableFrom(node) {
			req.Subnet = subnet.ID
		}
	}
	for server := range s.view.ShareServersIn(req.Network.ID) {
		nodes := s.view.ReplicaNodesOfServer(server)
		if server.Node == active && server.Failover == cairn.FailoverAuto && len(nodes) == s.count && s.view.HasRoomFor(server, req.Size) {
			req.Preferred = nodes
			return
		}
	}
}

// MoveServer returns the command that moves a share server to the target. If target is "", it
// chooses the node that needs the least data copied, and then the one with the fewest active
// replicas. pool, if set, is the pool for all copies.
func (p *Planner) MoveServer(v *fsm.View, server *cairn.ShareServer, target cairn.NodeID, pool cairn.PoolID) (*fsm.MoveShareServer, error) {
	var best *fsm.MoveShareServer
	var bestBytes int64
	var rejection error
	for node := range v.NodesByName() {
		if node.ID != target && (target != "" || node.ID == server.Node || node.IsWitness) {
			continue
		}
		c, bytes, err := p.placeServerShares(v, server, node, pool)
		switch {
		case err != nil:
			rejection = cmp.Or(rejection, err)
		case best == nil || cmp.Or(cmp.Compare(bytes, bestBytes), v.CountOn(node.ID, cairn.RoleActive)-v.CountOn(best.Target, cairn.RoleActive)) < 0:
			best, bestBytes = c, bytes
		}
	}
	if best == nil {
		return nil, cmp.Or(rejection, fmt.Errorf("%s: the cluster has no other node for it: %w", server.Ref(), cairn.ErrPrecondition))
	}
	return best, nil
}

// placeServerShares chooses a pool on the node for each of the server's shares that has no replica
// there. It also returns the total size of those shares.
func (p *Planner) placeServerShares(v *fsm.View, server *cairn.ShareServer, node *cairn.Node, pool cairn.PoolID) (c *fsm.MoveShareServer, bytes int64, err error) {
	if err := v.CheckServerCanMoveTo(server, node); err != nil {
		return nil, 0, err
	}
	c = &fsm.MoveShareServer{ID: server.ID, Move: cairn.TaskID(uuid.Must(uuid.NewV7()).String()), Target: node.ID}
	candidates := p.candidatesOn(v, node.ID)
	for share := range v.LiveSharesOfServer(server) {
		if v.ReplicaOn(share, node.ID) != nil {
			continue
		}
		req := MoveRequest(v, share, v.Replica(share.Active))
		req.Pool = pool
		chosen, err := Place(req, candidates)
		if err != nil {
			return nil, 0, fmt.Errorf("%s on node %s: %w", share.Ref(), node.Name, err)
		}
		candidates[slices.IndexFunc(candidates, func(c Candidate) bool { return c.Pool.ID == chosen.ID })].Provisioned += share.Size
		bytes += share.Size
		c.Copies = append(c.Copies, fsm.MemberCopy{Share: share.ID, To: fsm.Placement{ID: cairn.ReplicaID(uuid.Must(uuid.NewV7()).String()), Pool: chosen.ID}})
	}
	return c, bytes, nil
}

// PlaceOn chooses the pool of the node to which a share's active replica moves.
func (p *Planner) PlaceOn(v *fsm.View, share *cairn.Share, node cairn.NodeID) (cairn.PoolID, error) {
	pool, err := Place(MoveRequest(v, share, v.Replica(share.Active)), p.candidatesOn(v, node))
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}

func (p *Planner) candidatesOn(v *fsm.View, node cairn.NodeID) []Candidate {
	return slices.DeleteFunc(Candidates(v, p.Free), func(c Candidate) bool { return c.Pool.Node != node })
}
