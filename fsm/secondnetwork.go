package fsm

import (
	"fmt"
	"iter"
	"math"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// secondNetworkVersion is the command version from which nodes can use a second network.
const secondNetworkVersion = 11

// SetSecondNetwork names the subnet of the second network, or removes it if Subnet is empty.
type SetSecondNetwork struct{ Subnet string }

// ReportSecondInterfaces records the addresses that a node has found in Subnet.
type ReportSecondInterfaces struct {
	Node       cairn.NodeID
	Subnet     string
	Interfaces cairn.SecondInterfaces
}

// SetPathFaults records the leader's verdict on the two networks of a node.
type SetPathFaults struct {
	Node     cairn.NodeID
	Faults   []cairn.PathFault
	IsCutOff bool
}

func (*SetSecondNetwork) opCode() Op                { return OpSetSecondNetwork }
func (*SetSecondNetwork) idempotencyTarget() string { return "cluster" }

func (*ReportSecondInterfaces) opCode() Op                  { return OpReportSecondInterfaces }
func (c *ReportSecondInterfaces) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*SetPathFaults) opCode() Op                  { return OpSetPathFaults }
func (c *SetPathFaults) idempotencyTarget() string { return "node/" + string(c.Node) }

// SecondNetwork returns the subnet of the second network. It is not valid if there is none.
func (v *View) SecondNetwork() netip.Prefix {
	if c := v.Cluster(); c != nil && c.SecondNetwork != "" {
		subnet, _ := netip.ParsePrefix(c.SecondNetwork) // The stored subnet is always valid.
		return subnet
	}
	return netip.Prefix{}
}

func (c *SetSecondNetwork) apply(tx *Tx) (string, error) {
	var subnet netip.Prefix
	text := ""
	if c.Subnet != "" {
		var err error
		if subnet, err = tx.parseSecondNetwork(c.Subnet); err != nil {
			return "", err
		}
		text = subnet.String()
	}
	if subnet == tx.SecondNetwork() {
		return tx.updateCluster(func(*cairn.Cluster) {})
	}
	for a, b := range tx.SecondLinks() {
		if fault, _ := tx.PathFault(a, b, false); fault.IsBroken {
			return "", wrapf(cairn.ErrInUse, "second network %s: is the only connection between nodes %s and %s; repair the first network before you change it", tx.SecondNetwork(), a.Name, b.Name)
		}
	}
	for _, old := range slices.Collect(tx.Nodes()) {
		row := *old
		row.Second, row.Paths = cairn.SecondInterfaces{}, cairn.PathFaults{}
		putRow(tx, tx.nodes, &row)
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		if text == "" {
			tx.emitEvent("cluster.network/removed", "", clusterRef(row), row.SecondNetwork)
		} else {
			tx.emitEvent("cluster.network", "", clusterRef(row), text)
		}
		row.SecondNetwork = text
	})
}

func (v *View) parseSecondNetwork(text string) (netip.Prefix, error) {
	subnet, err := netip.ParsePrefix(text)
	subnet = subnet.Masked()
	address := subnet.Addr()
	isUsable := address.IsGlobalUnicast() && !address.Is4In6() || address.Is4() && address.IsLinkLocalUnicast()
	if err != nil || !isUsable || subnet.IsSingleIP() {
		return subnet, wrapf(cairn.ErrInvalid, "second network %.60q: want a subnet for two or more nodes, such as 10.9.0.0/24", text)
	}
	for node := range v.NodesByName() {
		if slices.ContainsFunc(addressesOfNode(node), subnet.Contains) {
			return subnet, wrapf(cairn.ErrInvalid, "second network %s: contains the address of node %s in the first network; name the subnet of the other interfaces", subnet, node.Name)
		}
	}
	for r := range v.AddressRanges() {
		if network, _ := netip.ParsePrefix(r.CIDR); network.Overlaps(subnet) {
			return subnet, wrapf(cairn.ErrInUse, "second network %s: overlaps the network of %s, which is for clients; choose another subnet", subnet, r.Ref())
		}
	}
	for row := range scanRows(v.addresses, "") {
		if v.ServiceAddress(row.Share).Overlaps(subnet) {
			return subnet, wrapf(cairn.ErrInUse, "second network %s: overlaps the network of service address %s, which is for clients; choose another subnet", subnet, row.Address)
		}
	}
	return subnet, nil
}

// checkOutsideSecondNetwork keeps service addresses off the interfaces of the second network.
func (v *View) checkOutsideSecondNetwork(what string, network netip.Prefix) error {
	if subnet := v.SecondNetwork(); subnet.Overlaps(network) {
		return wrapf(cairn.ErrInvalid, "%s: overlaps the second network %s, which is only for replication; choose the network of the clients", what, subnet)
	}
	return nil
}

func (c *ReportSecondInterfaces) apply(tx *Tx) (string, error) {
	old, subnet := tx.Node(c.Node), tx.SecondNetwork()
	isOutside := func(text string) bool {
		address, err := netip.ParsePrefix(text)
		return err != nil || !subnet.Contains(address.Addr())
	}
	switch found := c.Interfaces; {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case subnet.String() != c.Subnet:
		return "", wrapf(cairn.ErrStale, "node %s: %.60q is not the second network", old.Name, c.Subnet)
	case len(found.Addresses) > cairn.MaxSecondAddresses || slices.ContainsFunc(found.Addresses, isOutside) || found.Port < 1 || found.Port > math.MaxUint16:
		return "", wrapf(cairn.ErrInvalid, "node %s: want a port, and at most %d addresses in the second network %s", old.Name, cairn.MaxSecondAddresses, subnet)
	}
	row := *old
	row.Second = c.Interfaces
	putRow(tx, tx.nodes, &row)
	return string(c.Node), nil
}

func (c *SetPathFaults) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case !tx.SecondNetwork().IsValid():
		return "", wrapf(cairn.ErrStale, "node %s: the cluster has no second network", old.Name)
	}
	row := *old
	if len(old.Paths.Faults) == 0 && !old.Paths.IsCutOff {
		row.Paths.Since = tx.meta.At
	}
	if row.Paths.Faults, row.Paths.IsCutOff = c.Faults, c.IsCutOff; len(c.Faults) == 0 && !c.IsCutOff {
		row.Paths = cairn.PathFaults{}
	}
	for _, f := range c.Faults {
		peer := tx.Node(f.Peer)
		if peer == nil {
			return "", notFoundError(cairn.KindNode, f.Peer)
		}
		if _, wasKnown := tx.PathFault(old, peer, f.IsSecond); !wasKnown {
			tx.emitEvent("node.link_broken/path", "", row.Ref(), pathName(f), row.Name, peer.Name)
		}
	}
	switch {
	case c.IsCutOff && !old.Paths.IsCutOff:
		tx.emitEvent("node.unreachable/first", "", row.Ref(), row.Name)
	case row.Paths.Since == 0 && old.Paths.Since != 0:
		tx.emitEvent("node.reachable", "", row.Ref(), row.Name)
	}
	putRow(tx, tx.nodes, &row)
	return string(c.Node), nil
}

func pathName(f cairn.PathFault) string {
	if f.IsSecond {
		return "second"
	}
	return "first"
}

// SecondLinks yields each pair of nodes that the second network connects, in the order of their names.
func (v *View) SecondLinks() iter.Seq2[*cairn.Node, *cairn.Node] {
	return func(yield func(a, b *cairn.Node) bool) {
		nodes := slices.Collect(v.NodesByName())
		for i, a := range nodes {
			for _, b := range nodes[i+1:] {
				if b.Second.AddressFrom(a.Second).IsValid() && !yield(a, b) {
					return
				}
			}
		}
	}
}

// PathFault returns the recorded fault of one network between two nodes, and whether there is one.
func (v *View) PathFault(a, b *cairn.Node, isSecond bool) (cairn.PathFault, bool) {
	if a.ID > b.ID {
		a, b = b, a
	}
	for _, f := range a.Paths.Faults {
		if f.Peer == b.ID && f.IsSecond == isSecond {
			return f, true
		}
	}
	return cairn.PathFault{}, false
}

// secondNetworkConditions returns a condition for each path that is not used. It omits those that
// the condition of a node explains.
func (v *View) secondNetworkConditions() (all []cairn.Condition) {
	subnet := v.SecondNetwork()
	if !subnet.IsValid() {
		return nil
	}
	add := func(since int64, message string) {
		all = append(all, cairn.Condition{Resource: clusterRef(v.Cluster()), Health: cairn.HealthDegraded, Reason: cairn.ReasonLinkBroken, Since: since, Message: message})
	}
	for a := range v.NodesByName() {
		for _, f := range a.Paths.Faults {
			b := v.Node(f.Peer)
			if b == nil || a.State == cairn.NodeDown || b.State == cairn.NodeDown || !f.IsSecond && (a.Paths.IsCutOff || b.Paths.IsCutOff) {
				continue
			}
			add(a.Paths.Since, describePathFault(a, b, f))
			if c := &all[len(all)-1]; f.IsBroken && !f.IsSecond && !v.hasThirdNodeUp(a, b) {
				c.Health = cairn.HealthAtRisk
				c.Message += "; clients may not reach one of the two, and without a third node the cluster cannot tell which; an operator must drain that node"
			}
		}
	}
	for range v.SecondLinks() {
		return all
	}
	add(0, fmt.Sprintf("the second network %s connects no two nodes; give their interfaces addresses in it, or remove it", subnet))
	return all
}

// UndecidedPortFaults returns the conditions for a failed first network that no third node can
// attribute to one of its two nodes. The leader may be the one that reaches nothing there.
func (v *View) UndecidedPortFaults() []cairn.Condition {
	return slices.DeleteFunc(v.secondNetworkConditions(), func(c cairn.Condition) bool { return c.Health != cairn.HealthAtRisk })
}

func (v *View) hasThirdNodeUp(a, b *cairn.Node) bool {
	for node := range v.Nodes() {
		if node.ID != a.ID && node.ID != b.ID && node.State == cairn.NodeUp {
			return true
		}
	}
	return false
}

func describePathFault(a, b *cairn.Node, f cairn.PathFault) string {
	if a.Name > b.Name {
		a, b = b, a
	}
	from, to := a.Address, b.Address
	if f.IsSecond {
		from, to = a.Second.AddressFrom(b.Second).String(), b.Second.AddressFrom(a.Second).String()
	}
	link := fmt.Sprintf("the %s network between node %s (%s) and %s (%s)", pathName(f), a.Name, from, b.Name, to)
	if f.IsBroken {
		return link + " fails, so they use the other one; check the link, the firewall and the MTU"
	}
	return link + " has failed recently, so they use the other one until it has been steady for some minutes"
}

func cutOffConditions(n *cairn.Node) []cairn.Condition {
	if !n.Paths.IsCutOff || n.State == cairn.NodeDown {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthDegraded, Reason: cairn.ReasonNodeUnreachable, Since: n.Paths.Since,
		Message: fmt.Sprintf("node %s has lost the first network at %s, and is connected only by the second", n.Name, n.Address),
	}}
}
