package cairn

import (
	"fmt"
	"slices"
)

// ShareNetwork is a project's own network. Its shares are served by share servers, at addresses
// inside that network.
type ShareNetwork struct {
	ID      ShareNetworkID
	Project ProjectID
	Details
	// Subnets has at most one subnet with a segment for each zone, oldest first.
	Subnets []Subnet
	// SecurityServices lists the attached services, at most one of each kind.
	SecurityServices []SecurityServiceID
	// Deleting is true while the network waits for the deletion of its share servers.
	Deleting bool
}

// Details holds the descriptive fields of a share network or security service.
type Details struct {
	Name        string // unique in the project
	DisplayName *string
	Description string
	Annotations map[string]string
	Creator     string
	CreatedAt   int64
	UpdatedAt   int64 // 0 until the first update
}

// Ref returns a reference to the network.
func (n *ShareNetwork) Ref() Ref { return Ref{Kind: KindShareNetwork, ID: string(n.ID), Name: n.Name} }

// IsOfFileServer reports whether the network has a project's server on the nodes' own network.
func (n *ShareNetwork) IsOfFileServer() bool {
	return len(n.Subnets) == 1 && n.Subnets[0].Segment.Kind == SegmentNodes
}

// Subnet returns the subnet with the ID, or nil.
func (n *ShareNetwork) Subnet(id SubnetID) *Subnet {
	if i := slices.IndexFunc(n.Subnets, func(s Subnet) bool { return s.ID == id }); i >= 0 {
		return &n.Subnets[i]
	}
	return nil
}

// SubnetFor returns the subnet in which a new share server on the node gets its addresses, or nil.
// The subnet of the node's zone takes precedence over the default subnet.
func (n *ShareNetwork) SubnetFor(node *Node) (found *Subnet) {
	for i := range n.Subnets {
		if s := &n.Subnets[i]; s.IsReachableFrom(node) && (found == nil || s.Zone != "") {
			found = s
		}
	}
	return found
}

// Subnet is the part of a share network in one zone.
type Subnet struct {
	ID   SubnetID
	Zone string // "" for the default subnet, which serves all zones
	// Segment is the zero value if the subnet is only a record. It then has no share servers.
	Segment     Segment
	IPv4, IPv6  Addressing
	MTU         int64 // 0 selects the largest MTU that the physical network allows
	Annotations map[string]string
	CreatedAt   int64
	// Neutron, if set, is the source of the fields above. Neutron then allocates the addresses.
	Neutron NeutronSubnet
}

// NeutronSubnet identifies a subnet of OpenStack's Neutron by its ID and that of its network.
type NeutronSubnet struct{ Network, Subnet string }

// UsesNeutron reports whether each share server in the subnet needs a Neutron port.
func (s *Subnet) UsesNeutron() bool { return s.Neutron != NeutronSubnet{} }

// IsReachableFrom reports whether the node can run a share server in the subnet.
func (s *Subnet) IsReachableFrom(node *Node) bool {
	return (s.Zone == "" || s.Zone == node.Zone) && node.ShareServers.Reaches(s.Segment)
}

// Addressing describes the addresses of a subnet in one IP version. All fields are in canonical
// form. The zero value means that the subnet does not use that version.
type Addressing struct {
	CIDR    string
	Gateway string // "" if there is none
	// First and Last bound the addresses that share servers get.
	First, Last string
}

// Segment identifies one layer 2 network.
type Segment struct {
	Physical string // name of the physical network, as nodes declare it
	Kind     SegmentKind
	Tag      int64 // VLAN ID or VXLAN network identifier; 0 for a flat segment
}

// String formats the segment as PHYSICAL:flat, PHYSICAL:vlan:TAG or PHYSICAL:vxlan:TAG.
func (s Segment) String() string {
	if s.Tag == 0 {
		return s.Physical + ":" + string(s.Kind)
	}
	return fmt.Sprintf("%s:%s:%d", s.Physical, s.Kind, s.Tag)
}

// SegmentKind specifies how a segment is separated from the others of its physical network.
type SegmentKind string

// The kinds of segment.
const (
	SegmentFlat  SegmentKind = "flat"
	SegmentVLAN  SegmentKind = "vlan"
	SegmentVXLAN SegmentKind = "vxlan"
	// SegmentNodes is a network in which the nodes have addresses, and Physical is its CIDR. Only
	// file servers are on it, so no range has it, and no node declares it.
	SegmentNodes SegmentKind = "nodes"
)

// TagLimits returns the lowest and highest tag of the kind. ok is false for an unknown kind.
func (k SegmentKind) TagLimits() (first, last int64, ok bool) {
	switch k {
	case SegmentFlat:
		return 0, 0, true
	case SegmentVLAN:
		return 1, 4094, true
	case SegmentVXLAN:
		return 1, 1<<24 - 1, true
	}
	return 0, 0, false
}

// SegmentRange is an administrator's permission to use segments. Ranges never overlap.
type SegmentRange struct {
	Name        string
	Physical    string
	Kind        SegmentKind
	First, Last int64 // tags
	// Project may use any segment of the range. If it is "", the cluster assigns unused segments to
	// any project, and no project can choose one.
	Project ProjectID
	// IPv4, IPv6 and MTU are the defaults of subnets that specify no addresses.
	IPv4, IPv6 Addressing
	MTU        int64
	CreatedAt  int64
	// Neutron means that Neutron assigns the segments. A project gets one only by naming its
	// Neutron network.
	Neutron bool
}

// Ref returns a reference to the range.
func (r *SegmentRange) Ref() Ref { return Ref{Kind: KindSegmentRange, ID: r.Name, Name: r.Name} }

// Contains reports whether the segment is in the range.
func (r *SegmentRange) Contains(s Segment) bool {
	return s.Physical == r.Physical && s.Kind == r.Kind && r.First <= s.Tag && s.Tag <= r.Last
}
