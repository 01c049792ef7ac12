package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A share with a network is served only where its server is. Many commands change a share's active
// replica, so none of them handles servers. updateShareServers runs after each command instead:
//
//	no share keeps the server on its node   the server follows most of its shares
//	a share is active elsewhere, manual     the share joins a server on its node
//	a share is active elsewhere, auto       the share is stranded until the leader reunites them

// FitOf returns what each replica of the share requires of its pool.
func (v *View) FitOf(s *cairn.Share) Fit {
	fit := Fit{Type: v.EffectiveType(s, v.Type(s.Type)), Protocol: s.Protocol}
	if s.Network != "" {
		fit.Network = v.ShareNetwork(s.Network)
	}
	if server := v.serverOf(s); server != nil && server.Failover == cairn.FailoverAuto {
		fit.Subnet = server.Subnet
	}
	return fit
}

func (v *View) serverOf(s *cairn.Share) *cairn.ShareServer {
	if s.Server == "" {
		return nil
	}
	return v.ShareServer(s.Server)
}

// checkShareNetwork rejects a new share that cannot be in its network.
func (tx *Tx) checkShareNetwork(s *cairn.Share) error {
	if s.Network == "" {
		if s.Server != "" {
			return wrapf(cairn.ErrInvalid, "share %s: a share server needs its share network", s.Name)
		}
		return nil
	}
	switch network, err := tx.findLiveNetwork(s.Network); {
	case err != nil:
		return err
	case network.Project != s.Project:
		return notFoundError(cairn.KindShareNetwork, s.Network)
	}
	return CheckNetworkProtocol(s.Protocol)
}

// CheckNetworkProtocol returns an error unless share servers can serve the protocol.
func CheckNetworkProtocol(p cairn.Protocol) error {
	if traits := p.Traits(); !traits.Gated || traits.Format != cairn.FormatFiles {
		return wrapf(cairn.ErrNotSupported, "protocol %s: cannot be used in a share network; use nfs or smb", p)
	}
	return nil
}

// assignNewShare gives a new share the server that it names, or else any on its node.
func (tx *Tx) assignNewShare(s cairn.Share) error {
	if server := tx.FileServerIn(s.Network); server != nil && (s.Server == "" || s.Server == server.ID) {
		return tx.assignToFileServer(s, server)
	}
	if s.Server == "" {
		server, err := tx.findOrCreateServer(&s)
		if err == nil {
			s.Server = server.ID
			putRow(tx, tx.shares, &s)
		}
		return err
	}
	switch server := tx.ShareServer(s.Server); {
	case server == nil || server.Network != s.Network:
		return notFoundError(cairn.KindShareServer, s.Server)
	case server.Want != cairn.Present || server.Move.Running():
		return wrapf(cairn.ErrBusy, "%s: is being moved or deleted", server.Ref())
	case server.Node != tx.Replica(s.Active).Node:
		return wrapf(cairn.ErrPrecondition, "%s: is on node %s, and serves only that node's pools", server.Ref(), tx.Node(server.Node).Name)
	case server.Failover != serverPolicy(tx.Type(s.Type).Failover):
		return wrapf(cairn.ErrPrecondition, "%s: has failover=%s, unlike type %s", server.Ref(), server.Failover, s.Type)
	}
	return nil
}

// findOrCreateServer returns the oldest compatible server on the node of the share's active
// replica, and creates one if there is none.
func (tx *Tx) findOrCreateServer(s *cairn.Share) (*cairn.ShareServer, error) {
	network, node, nodes := tx.ShareNetwork(s.Network), tx.Node(tx.Replica(s.Active).Node), tx.replicaNodes(s)
	policy, subnet := serverPolicy(tx.Type(s.Type).Failover), network.SubnetFor(node)
	if policy == cairn.FailoverAuto && subnet != nil {
		if subnet = tx.subnetForAll(network, node, nodes); subnet == nil {
			return nil, wrapf(cairn.ErrPrecondition, "%s: has no subnet that the nodes of all replicas reach, which failover=auto needs", network.Ref())
		}
	}
	if server := tx.findServerToJoin(s, node, subnet); server != nil {
		return server, nil
	}
	row := &cairn.ShareServer{Node: node.ID, Failover: policy}
	for n := tx.LastEvent(); row.ID == "" || tx.Annotated(string(row.ID)) != nil; n++ {
		row.ID = cairn.ShareServerID(SubtaskID(cairn.TaskID(s.Active), fmt.Sprint("server", n)))
	}
	return row, tx.createServer(row, network, subnet, nil)
}

func (v *View) findServerToJoin(s *cairn.Share, node *cairn.Node, subnet *cairn.Subnet) *cairn.ShareServer {
	policy := serverPolicy(v.Type(s.Type).Failover)
	for server := range v.ShareServersIn(s.Network) {
		if server.Node == node.ID && subnet != nil && server.Subnet == subnet.ID && server.Failover == policy && v.HasRoomFor(server, s.Size) &&
			(policy != cairn.FailoverAuto || v.canFailOverWith(server, v.replicaNodes(s))) {
			return server
		}
	}
	return nil
}

// CheckServerAvailable returns an error if the share would lose its share server by becoming active
// on the node, and get no other. Failovers skip this check.
func (v *View) CheckServerAvailable(s *cairn.Share, id cairn.NodeID) error {
	server, node := v.serverOf(s), v.Node(id)
	if server == nil || node == nil || !v.hasVersion(preconditionsVersion) || v.wouldServerFollow(server, s, node) {
		return nil
	}
	network := v.ShareNetwork(s.Network)
	subnet := network.SubnetFor(node)
	if v.findServerToJoin(s, node, subnet) != nil {
		return nil
	}
	if _, err := v.admitServer(node, network, subnet, nil); err != nil {
		return fmt.Errorf("%s: needs a new share server on node %s: %w", s.Ref(), node.Name, err)
	}
	return nil
}

// wouldServerFollow reports whether the share retains its server when it becomes active on the node.
func (v *View) wouldServerFollow(server *cairn.ShareServer, s *cairn.Share, node *cairn.Node) bool {
	if server.Node == node.ID || server.Failover == cairn.FailoverAuto || v.isServerMovingTo(s, node.ID) {
		return true
	}
	own := v.RunningPromotion(s.ID)
	for sibling := range v.LiveSharesOfServer(server) {
		other := v.RunningPromotion(sibling.ID)
		comesAlong := own != nil && other != nil && own.Group != "" && other.Group == own.Group && v.Replica(other.Replica).Node == node.ID
		if sibling.ID != s.ID && !comesAlong {
			return false
		}
	}
	return v.SubnetOf(server).IsReachableFrom(node)
}

// subnetForAll returns a subnet that all of the nodes reach, or nil. It prefers the subnet in which
// the active node would create any other server.
func (v *View) subnetForAll(network *cairn.ShareNetwork, active *cairn.Node, nodes []cairn.NodeID) *cairn.Subnet {
	for _, subnet := range append([]cairn.Subnet{*network.SubnetFor(active)}, network.Subnets...) {
		if !slices.ContainsFunc(nodes, func(id cairn.NodeID) bool { return !subnet.IsReachableFrom(v.Node(id)) }) {
			return &subnet
		}
	}
	return nil
}

// NodesWithServerFor returns the nodes on which a new share of a network would join a share server
// or get a new one.
func (v *View) NodesWithServerFor(fit Fit, size int64) (nodes []cairn.NodeID) {
	for server := range v.ShareServersIn(fit.Network.ID) {
		if server.Failover == serverPolicy(fit.Type.Failover) && v.HasRoomFor(server, size) {
			nodes = append(nodes, server.Node)
		}
	}
	for node := range v.Nodes() {
		if _, err := v.admitServer(node, fit.Network, fit.Network.SubnetFor(node), nil); err == nil {
			nodes = append(nodes, node.ID)
		}
	}
	return nodes
}

// HasRoomFor reports whether a server accepts another share of the given size.
func (v *View) HasRoomFor(server *cairn.ShareServer, size int64) bool {
	if server.Want != cairn.Present || server.Move.Running() {
		return false
	}
	limits := v.Node(server.Node).ShareServers
	if limits.MaxShares == 0 && limits.MaxSize == 0 {
		return true
	}
	count := int64(1)
	for share := range v.LiveSharesOfServer(server) {
		count, size = count+1, size+share.Size
	}
	// A share that exceeds the limit alone still needs a server.
	return count == 1 || (limits.MaxShares == 0 || count <= limits.MaxShares) && (limits.MaxSize == 0 || size <= limits.MaxSize)
}

// canFailOverWith reports whether a share with replicas on the nodes can follow the server wherever
// its other shares go. A share without standbys could not, so it does not share a server.
func (v *View) canFailOverWith(server *cairn.ShareServer, nodes []cairn.NodeID) bool {
	others := v.ReplicaNodesOfServer(server)
	return others == nil || len(nodes) > 1 && slices.Equal(nodes, others)
}

// ReplicaNodesOfServer returns the sorted nodes that have a replica of the server's oldest share,
// or nil if the server has no shares.
func (v *View) ReplicaNodesOfServer(server *cairn.ShareServer) []cairn.NodeID {
	if share := firstRow(v.LiveSharesOfServer(server)); share != nil {
		return v.replicaNodes(share)
	}
	return nil
}

func (v *View) replicaNodes(s *cairn.Share) (nodes []cairn.NodeID) {
	for r := range v.ReplicasOf(s.ID) {
		if r.Want.Presence == cairn.Present {
			nodes = append(nodes, r.Node)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// updateShareServers restores the rules at the top of this file for the rows that the command has
// changed.
func (tx *Tx) updateShareServers() {
	if tx.networks.raw.len() == 0 {
		return
	}
	servers, shares := tx.changedServersAndShares()
	for _, id := range slices.Sorted(maps.Keys(servers)) {
		if server := tx.ShareServer(id); server != nil && (tx.updateServerNode(server) || servers[id]) {
			for share := range tx.SharesOfServer(server) {
				shares[share.ID] = true
			}
		}
	}
	// A change to a server or network may have freed an address for a share that has no server.
	if slices.ContainsFunc(tx.changes, func(c Change) bool {
		return c.Table == TableShareServers || c.Table == TableShareNetworks || c.Table == TableNodes
	}) {
		for share := range tx.StrandedShares() {
			shares[share.ID] = true
		}
	}
	for _, id := range slices.Sorted(maps.Keys(shares)) {
		servers[tx.Share(id).Server] = false
		tx.updateServerOfShare(tx.Share(id))
		servers[tx.Share(id).Server] = false
	}
	for _, id := range slices.Sorted(maps.Keys(servers)) {
		if server := tx.ShareServer(id); server != nil {
			tx.updateUnusedSince(server)
		}
	}
}

// changedServersAndShares returns the servers and the shares with a network that the command may
// have affected. A server maps to true if all of its shares are affected.
func (tx *Tx) changedServersAndShares() (map[cairn.ShareServerID]bool, map[cairn.ShareID]bool) {
	servers, shares := make(map[cairn.ShareServerID]bool), make(map[cairn.ShareID]bool)
	for _, id := range tx.vacatedServers {
		servers[id] = false
	}
	affectsAll := false
	for _, change := range tx.changes {
		switch change.Table {
		case TableShares:
			if s := getRow(tx.shares, change.Key); s != nil && s.Network != "" {
				shares[s.ID] = true
				if !servers[s.Server] {
					servers[s.Server] = false
				}
			}
		case TableShareServers:
			servers[cairn.ShareServerID(change.Key)] = true
		case TableNodes, TablePools:
			affectsAll = true
		}
	}
	if affectsAll {
		for id := range tx.servers.raw.scanKeys() {
			servers[cairn.ShareServerID(id)] = true
		}
	}
	return servers, shares
}

// updateServerNode lets a server follow its shares, and releases its addresses from a holder whose
// lease has expired. It reports whether the server has another node now.
func (tx *Tx) updateServerNode(old *cairn.ShareServer) (hasMoved bool) {
	row := *old
	if node := cmp.Or(tx.nodeToFollow(old), tx.refugeOfFileServer(old)); node != "" {
		tx.setServerNode(&row, node)
	}
	holder := tx.Node(row.Holder)
	isFenced := holder == nil || holder.State == cairn.NodeDown
	switch {
	case tx.Node(row.Node) == nil && !isFenced:
		tx.setServerNode(&row, row.Holder)
	case tx.Node(row.Node) == nil, isFenced && row.Want != cairn.Present && !tx.HasAccountToRemove(&row):
		tx.dropServer(old)
		return false
	case isFenced && row.Holder != row.Node:
		handOver(&row)
	}
	putRow(tx, tx.servers, &row)
	return row.Node != old.Node
}

// setServerNode moves a server. Its holder stays the same until that node has stopped it.
func (tx *Tx) setServerNode(row *cairn.ShareServer, node cairn.NodeID) {
	row.Node, row.Generation, row.Observed = node, row.Generation+1, 0
	tx.emitEvent("shareserver.moved", row.Project, row.Ref(), row.Name, tx.Node(node).Name)
}

// nodeToFollow returns the node that can serve most of the server's shares. It returns "" if the
// server stays: its own node can serve one of them, or no other node can.
func (v *View) nodeToFollow(server *cairn.ShareServer) (best cairn.NodeID) {
	subnet, counts := v.SubnetOf(server), make(map[cairn.NodeID]int)
	for share := range v.LiveSharesOfServer(server) {
		active := v.Replica(share.Active)
		switch node, code := v.Node(active.Node), v.Pool(active.Pool).Fault.Code; {
		case node.State != cairn.NodeUp || code == cairn.FaultPool || code == cairn.FaultDisk:
		case node.ID == server.Node:
			return ""
		case share.Status == cairn.StatusAvailable && subnet.IsReachableFrom(node):
			if counts[node.ID]++; counts[node.ID] > counts[best] {
				best = node.ID
			}
		}
	}
	return best
}

// ReuniteShareServer moves a server to the active replica of one of its stranded shares. Unlike a
// promotion, it needs nothing from the other shares. They are stranded until they follow.
type ReuniteShareServer struct {
	Replica cairn.ReplicaID
	Epoch   uint64
}

func (*ReuniteShareServer) opCode() Op                  { return OpReuniteShareServer }
func (c *ReuniteShareServer) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *ReuniteShareServer) apply(tx *Tx) (string, error) {
	r := tx.Replica(c.Replica)
	if r == nil || r.Role != cairn.RoleActive || r.Epoch != c.Epoch {
		return "", wrapf(cairn.ErrStale, "replica %s: is not active in epoch %d", c.Replica, c.Epoch)
	}
	share, node := tx.Share(r.Share), tx.Node(r.Node)
	server := tx.serverOf(share)
	switch {
	case server == nil || server.Failover != cairn.FailoverAuto || !tx.IsStranded(share):
		return "", wrapf(cairn.ErrStale, "%s: does not wait for its share server", share.Ref())
	case node.State != cairn.NodeUp || !tx.SubnetOf(server).IsReachableFrom(node):
		return "", wrapf(cairn.ErrPrecondition, "node %s: is down, or does not reach the subnet of %s", node.Name, server.Ref())
	}
	if err := tx.checkServerNotMoving(share); err != nil {
		return "", err
	}
	row := *server
	tx.setServerNode(&row, node.ID)
	putRow(tx, tx.servers, &row)
	return string(row.ID), nil
}

// updateServerOfShare gives a share another server if it has left its own, and updates its fault.
func (tx *Tx) updateServerOfShare(old *cairn.Share) {
	row, active := *old, tx.Replica(old.Active)
	if tx.needsAnotherServer(old) {
		// If no server can be created, the share's fault reports it, and later commands try again.
		row.Server = ""
		if server, err := tx.findOrCreateServer(old); err == nil {
			row.Server = server.ID
			tx.emitEvent("shareserver.assigned", row.Project, row.Ref(), row.Name, server.Name)
		}
	}
	row.Fault = tx.deriveShareFault(&row, active)
	putRow(tx, tx.shares, &row)
	// The replica's exports depend on its server. It reports its new locations by itself.
	tx.notifyReplicaReconcilers(row.ID)
}

func (v *View) needsAnotherServer(s *cairn.Share) bool {
	server := v.serverOf(s)
	switch {
	case !v.IsStranded(s) || v.Node(v.Replica(s.Active).Node).State != cairn.NodeUp:
		return false
	case v.ShareNetwork(s.Network).IsOfFileServer():
		return false
	case server == nil || s.Status == cairn.StatusCreating: // No client knows its address.
		return true
	}
	return server.Failover != cairn.FailoverAuto && !server.Move.Running()
}

func (tx *Tx) updateUnusedSince(old *cairn.ShareServer) {
	row := *old
	row.UnusedSince = 0
	if firstRow(tx.SharesOfServer(old)) == nil {
		row.UnusedSince = cmp.Or(old.UnusedSince, tx.meta.At)
	}
	putRow(tx, tx.servers, &row)
}

// IsStranded reports whether a share with a network has no server on the node of its active
// replica. Such a share is not served.
func (v *View) IsStranded(s *cairn.Share) bool {
	if s.Network == "" || s.Deleted() {
		return false
	}
	server := v.serverOf(s)
	return server == nil || server.Node != v.Replica(s.Active).Node
}

// StrandedShares yields the stranded shares. Each has a fault, so healthy shares cost nothing.
func (v *View) StrandedShares() func(yield func(*cairn.Share) bool) {
	return func(yield func(*cairn.Share) bool) {
		if v.networks.raw.len() == 0 {
			return
		}
		for s := range scanIndex(v.shares, sharesFaulty, "") {
			if v.IsStranded(s) && !yield(s) {
				return
			}
		}
	}
}

// strandedFault returns the fault of a stranded share.
func (v *View) strandedFault(s *cairn.Share, node *cairn.Node) cairn.Fault {
	fault := cairn.Fault{Code: cairn.FaultExport}
	if server := v.serverOf(s); server != nil {
		fault.Message = fmt.Sprintf("is not served: its share server %s is not on node %s, which has its active replica", server.Name, node.Name)
	} else {
		fault.Message = fmt.Sprintf("is not served: node %s reaches no subnet of its share network with a free address, or the project or node has too many share servers", node.Name)
	}
	return fault
}
