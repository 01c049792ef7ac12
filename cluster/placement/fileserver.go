package placement

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// useFileServer puts a new SMB share on its project's file server, unless the request chooses
// another address. old is the share that already has the name, or nil.
func (c *Creation) useFileServer(v *fsm.View, share, old *cairn.Share) {
	if share.Network == "" && share.Protocol == cairn.ProtocolSMB && c.Address == "" && c.Adopt == "" {
		// A repeated request must match a share that is older than the server.
		if server := v.FileServerOf(share.Project); server != nil && server.Want == cairn.Present && (old == nil || old.Network == server.Network) {
			share.Network = server.Network
		}
	}
	// On another node, the share could not complete its creation.
	share.Pinned = share.Pinned || v.FileServerIn(share.Network) != nil
}

// followFileServer restricts the active replica to the node of a file server that has shares.
func (r *Request) followFileServer(v *fsm.View, server *cairn.ShareServer) {
	r.Preferred = []cairn.NodeID{server.Node}
	if v.ReplicaNodesOfServer(server) != nil {
		r.Near = append(r.Near, Neighbour{server.Ref().String(), r.Preferred})
	}
}

// commonNodes returns the nodes that have a replica of each replicated share of the server.
func commonNodes(v *fsm.View, server *cairn.ShareServer) (common []cairn.NodeID) {
	for share := range v.LiveSharesOfServer(server) {
		switch nodes := NodesOf(v, share); {
		case len(nodes) < 2:
		case common == nil:
			common = nodes
		default:
			common = slices.DeleteFunc(common, func(id cairn.NodeID) bool { return !slices.Contains(nodes, id) })
		}
	}
	return common
}
