package fsm

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A file server is a share server on the nodes' own network. It is the only server of its share
// network, which is created and deleted with it. Its shares never leave it, whatever their types.

// CreateFileServer creates the file server of a project, unless that has one with the same name and
// address. In both cases it then moves Shares to it.
type CreateFileServer struct {
	ID      cairn.ShareServerID
	Network cairn.ShareNetworkID
	Subnet  cairn.SubnetID
	Project cairn.ProjectID
	Name    string
	// Address may omit its prefix length in the network of an address range. "" takes one of a range.
	Address string
	// Shares lose their service addresses.
	Shares []cairn.ShareID
}

func (*CreateFileServer) opCode() Op                  { return OpCreateFileServer }
func (c *CreateFileServer) idempotencyTarget() string { return "fileserver/" + string(c.Project) }

// FileServerOf returns the project's file server, or nil. It may be being deleted.
func (v *View) FileServerOf(project cairn.ProjectID) *cairn.ShareServer {
	for network := range v.ShareNetworks(project) {
		if server := v.FileServerIn(network.ID); server != nil {
			return server
		}
	}
	return nil
}

// FileServerIn returns the server of a network if that is a file server, and otherwise nil.
func (v *View) FileServerIn(id cairn.ShareNetworkID) *cairn.ShareServer {
	if network := v.ShareNetwork(id); network == nil || !network.IsOfFileServer() {
		return nil
	}
	return firstRow(v.ShareServersIn(id))
}

// FileServers returns the file servers of all projects by their addresses.
func (v *View) FileServers() map[netip.Addr]*cairn.ShareServer {
	all := make(map[netip.Addr]*cairn.ShareServer)
	for network := range v.ShareNetworks("") {
		if server := v.FileServerIn(network.ID); server != nil {
			all[netip.MustParsePrefix(server.Addresses[0]).Addr()] = server
		}
	}
	return all
}

func (c *CreateFileServer) apply(tx *Tx) (_ string, err error) {
	if err := cmp.Or(cairn.CheckName("project", string(c.Project)), checkHostName(c.Name)); err != nil {
		return "", err
	}
	server := tx.FileServerOf(c.Project)
	switch {
	case server == nil:
		if server, err = c.create(tx); err != nil {
			return "", err
		}
	case server.Want != cairn.Present:
		return "", wrapf(cairn.ErrBusy, "%s: is still being deleted; try again afterwards", server.Ref())
	case server.Name != c.Name || !slices.Contains([]string{"", server.Addresses[0], tx.SubnetOf(server).IPv4.First}, c.Address):
		return "", wrapf(cairn.ErrExists, "project %s: has the file server %s at %s, and can have only one", c.Project, server.Name, server.Addresses[0])
	}
	for _, id := range c.Shares {
		if err := tx.moveToFileServer(id, server); err != nil {
			return "", err
		}
	}
	return string(server.ID), nil
}

func (c *CreateFileServer) create(tx *Tx) (*cairn.ShareServer, error) {
	network := cairn.ShareNetwork{ID: c.Network, Project: c.Project, Details: cairn.Details{Name: c.Name}}
	if err := cmp.Or(checkID(cairn.KindShareServer, c.ID), tx.checkIDUnused(cairn.KindShareServer, string(c.ID)), checkID(cairn.KindSubnet, c.Subnet)); err != nil {
		return nil, err
	}
	node := tx.chooseFileServerNode()
	switch {
	case tx.ShareServerByName(c.Name) != nil:
		return nil, wrapf(cairn.ErrExists, "share server %s: that host name is taken; choose another", c.Name)
	case tx.NodeByName(c.Name) != nil:
		return nil, wrapf(cairn.ErrExists, "share server %s: a node has that name; choose another", c.Name)
	case node == nil:
		return nil, wrapf(cairn.ErrPrecondition, "share server %s: no node that is up serves smb; enable that protocol first", c.Name)
	}
	address, err := c.chooseAddress(tx)
	if err != nil {
		return nil, err
	}
	host := address.Addr().String()
	subnet := cairn.Subnet{
		ID: c.Subnet, Segment: cairn.Segment{Physical: address.Masked().String(), Kind: cairn.SegmentNodes},
		IPv4: cairn.Addressing{CIDR: address.Masked().String(), First: host, Last: host}, CreatedAt: tx.meta.At,
	}
	if _, err := (&CreateShareNetwork{Network: network}).apply(tx); err != nil {
		return nil, err
	}
	network = *tx.ShareNetwork(c.Network)
	network.Subnets = []cairn.Subnet{subnet}
	putRow(tx, tx.networks, &network)
	row := &cairn.ShareServer{ID: c.ID, Name: c.Name, Node: node.ID, Failover: cairn.FailoverAuto, Managed: true}
	if err := tx.createServer(row, &network, &subnet, nil); err != nil {
		return nil, err
	}
	tx.startServerTask(row, cairn.TaskConfigureServer, "")
	return row, nil
}

// chooseAddress validates the requested address, or takes the next free one of a range.
func (c *CreateFileServer) chooseAddress(tx *Tx) (netip.Prefix, error) {
	if c.Address != "" {
		return c.checkAddress(tx)
	}
	for _, old := range tx.AddressRangesFor(&cairn.Share{Project: c.Project, Protocol: cairn.ProtocolSMB}) {
		for address := range tx.freeAddresses(old) {
			if !address.Is4() {
				break
			}
			r := *old
			r.Assigned = address.String()
			putRow(tx, tx.addressRanges, &r)
			return netip.PrefixFrom(address, netip.MustParsePrefix(r.CIDR).Bits()), nil
		}
	}
	return netip.Prefix{}, wrapf(cairn.ErrPrecondition, "share server %s: no address range for smb in project %s has a free IPv4 address; add a range, or choose an address", c.Name, c.Project)
}

func (c *CreateFileServer) checkAddress(tx *Tx) (netip.Prefix, error) {
	prefix, _ := netip.ParsePrefix(c.Address) // An invalid one is rejected below.
	if address, err := netip.ParseAddr(c.Address); err == nil {
		for r := range tx.AddressRanges() {
			if network := netip.MustParsePrefix(r.CIDR); network.Contains(address) {
				prefix = netip.PrefixFrom(address, network.Bits())
			}
		}
	}
	address := prefix.Addr()
	if !address.Is4() {
		return prefix, wrapf(cairn.ErrInvalid, "address %.60q: want an IPv4 address with the length of its network, such as 10.0.0.9/24", c.Address)
	}
	host := address.String()
	if _, err := canonicalizeHost("address", &host, prefix.Masked()); err != nil {
		return prefix, err
	}
	if err := cmp.Or(checkAddressing(&cairn.Addressing{CIDR: prefix.Masked().String(), First: host, Last: host}, "IPv4", netip.Addr.Is4),
		tx.checkOutsideSecondNetwork("address "+host, prefix), tx.checkNoFileServerAt(address)); err != nil {
		return prefix, err
	}
	if share := tx.ShareAt(address); share != nil {
		return prefix, wrapf(cairn.ErrExists, "address %s: belongs to %s; choose an address that nothing else uses", host, share.Ref())
	}
	for node := range tx.Nodes() {
		if slices.Contains(addressesOfNode(node), address) {
			return prefix, wrapf(cairn.ErrExists, "address %s: belongs to node %s; choose an address that nothing else uses", host, node.Name)
		}
	}
	return prefix, nil
}

func (v *View) checkNoFileServerAt(address netip.Addr) error {
	if server := v.FileServers()[address]; server != nil {
		return wrapf(cairn.ErrExists, "address %s: belongs to %s; choose an address that nothing else uses", address, server.Ref())
	}
	return nil
}

// chooseFileServerNode returns the node with the fewest active replicas among those that can serve
// SMB now, or nil.
func (v *View) chooseFileServerNode() (best *cairn.Node) {
	for pool := range v.Pools() {
		node := v.Node(pool.Node)
		servesSMB := slices.Contains(pool.Protocols, cairn.ProtocolSMB) || slices.Contains(pool.Capabilities, cairn.ProtocolSMB.VolumeCapability())
		if servesSMB && node != nil && node.State == cairn.NodeUp && !node.Draining &&
			(best == nil || v.CountOn(node.ID, cairn.RoleActive) < v.CountOn(best.ID, cairn.RoleActive)) {
			best = node
		}
	}
	return best
}

// refugeOfFileServer returns another node for a file server that has no share to follow, and whose
// node is gone or leaving. Otherwise it returns "".
func (v *View) refugeOfFileServer(server *cairn.ShareServer) cairn.NodeID {
	if server.Want != cairn.Present || v.FileServerIn(server.Network) == nil {
		return ""
	}
	if node := v.Node(server.Node); node != nil && (node.State != cairn.NodeDown && !node.Draining || firstRow(v.LiveSharesOfServer(server)) != nil) {
		return ""
	}
	if node := v.chooseFileServerNode(); node != nil {
		return node.ID
	}
	// Any node is better than the removal of the server, whose shares would get no other.
	if node := firstRow(v.Nodes()); node != nil && v.Node(server.Node) == nil {
		return node.ID
	}
	return ""
}

// assignToFileServer adds a new share to a file server. A server without shares comes to the share.
func (tx *Tx) assignToFileServer(s cairn.Share, server *cairn.ShareServer) error {
	if err := checkFileServerAccepts(server, &s); err != nil {
		return err
	}
	if node := tx.Replica(s.Active).Node; node != server.Node {
		for other := range tx.LiveSharesOfServer(server) {
			if other.ID != s.ID {
				return wrapf(cairn.ErrBusy, "%s: is on node %s, and serves only that node's pools; if it has just moved, try again", server.Ref(), tx.Node(server.Node).Name)
			}
		}
		row := *server
		tx.setServerNode(&row, node)
		putRow(tx, tx.servers, &row)
	}
	s.Server = server.ID
	putRow(tx, tx.shares, &s)
	return nil
}

func checkFileServerAccepts(server *cairn.ShareServer, s *cairn.Share) error {
	switch {
	case s.Protocol != cairn.ProtocolSMB:
		return wrapf(cairn.ErrNotSupported, "%s: uses %s, but %s serves only smb", s.Ref(), s.Protocol, server.Ref())
	case server.Want != cairn.Present || server.Move.Running():
		return wrapf(cairn.ErrBusy, "%s: is being moved or deleted; try again afterwards", server.Ref())
	}
	return nil
}

// moveToFileServer takes a share from the nodes' own servers. If it is active on another node than
// the server, it is stranded until the leader reunites them.
func (tx *Tx) moveToFileServer(id cairn.ShareID, server *cairn.ShareServer) error {
	old := tx.Share(id)
	switch {
	case old == nil || old.Project != server.Project:
		return notFoundError(cairn.KindShare, id)
	case old.Server == server.ID:
		return nil
	case old.Network != "":
		return wrapf(cairn.ErrNotSupported, "%s: cannot leave its share network; copy its data to a new share instead", old.Ref())
	case old.Status != cairn.StatusAvailable || !old.Fault.Healthy() || tx.Task(id).Running() || tx.Move(id).Running():
		return wrapf(cairn.ErrBusy, "%s: is not available, has a fault or runs a task; try again afterwards", old.Ref())
	}
	if err := cmp.Or(checkFileServerAccepts(server, old), tx.checkCanChangeSettings(old)); err != nil {
		return err
	}
	for rule := range tx.AllRulesOf(id) {
		if rule.Kind == cairn.AccessDomain {
			return wrapf(cairn.ErrNotSupported, "%s: has a rule for %s, whose files may have other IDs in %s; copy its data to a new share instead", old.Ref(), rule.Who, server.Ref())
		}
	}
	if tx.ServiceAddress(id).IsValid() {
		removeRow(tx, tx.addresses, string(id))
	}
	row := *old
	row.Network, row.Server = server.Network, server.ID
	putRow(tx, tx.shares, &row)
	tx.updateDesiredState(tx.Replica(row.Active), nil)
	tx.emitEvent("shareserver.assigned", row.Project, row.Ref(), row.Name, server.Name)
	return nil
}

// isRestoredOnFileServer reports whether a share of a file server is the target of a restore. If it is
// stranded, it must become available without an export, because only then can the two be reunited.
func (v *View) isRestoredOnFileServer(s *cairn.Share) bool {
	task := v.Task(s.ID)
	return task != nil && task.Repository != "" && v.FileServerIn(s.Network) != nil
}

func fileServerNetworkError(n *cairn.ShareNetwork) error {
	return wrapf(cairn.ErrNotSupported, "%s: belongs to a file server, so it can have no other subnet or server; create another share network", n.Ref())
}
