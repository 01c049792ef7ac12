package server

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// explainNetworkFence adds two details about a share to an explanation: its fencing by packet
// filter, and its floating IP address. It applies only if the share has automatic failover and its
// file server runs outside Cairn's process. A share server has its own fence and addresses.
func (q *explainer) explainNetworkFence(f *facts, s *cairn.Share) {
	shareType, address := q.view.Type(s.Type), q.view.ServiceAddress(s.ID)
	active := q.view.Replica(s.Active)
	if shareType == nil || !shareType.NeedsNetworkFence(s.Protocol) || active == nil || s.Network != "" {
		return
	}
	f.addLine("fence", "the packet filter of node %s admits clients only while the node holds a lease; on the node: nft list table inet cairn_%s", nodeName(q.view, active.Node), s.Protocol)
	for r := range q.view.ReplicasOf(s.ID) {
		if pool := q.view.Pool(r.Pool); pool != nil && !slices.Contains(pool.Capabilities, cairn.CapFence) {
			f.addLine("fence", "node %s does not support packet filter fencing, so it cannot serve it: %s", nodeName(q.view, r.Node), strings.Join(pool.Notes, "; "))
		}
	}
	switch {
	case !address.IsValid():
		f.addLine("address", "none, so clients must find the new node after a failover; see: cairn %s set-address --help", s.Ref().Kind)
	case len(activeExportLocations(active)) == 0:
		f.addLine("address", "%s is not assigned while no node serves clients; node %s adds it when it does", address, nodeName(q.view, active.Node))
	default:
		f.addLine("address", "%s is on node %s while it serves clients; on the node: ip address show", address, nodeName(q.view, active.Node))
	}
}
