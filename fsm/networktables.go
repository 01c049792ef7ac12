package fsm

import (
	"iter"

	"github.com/cairn-storage/cairn"
)

// networkTables holds the tables of share networks and what belongs to them.
type networkTables struct {
	segmentRanges    table[cairn.SegmentRange]
	segments         table[segmentUse]
	networks         table[cairn.ShareNetwork]
	securityServices table[cairn.SecurityService]
	servers          table[cairn.ShareServer]
	addressRanges    table[cairn.AddressRange]
}

// The indexes of the network tables.
const (
	networksByName = 0
	servicesByName = 0

	serversByNetwork = 0
	serversByProject = 1
	serversByName    = 2
)

func newNetworkTables() networkTables {
	return networkTables{
		segmentRanges: newTable(TableSegmentRanges, func(r *cairn.SegmentRange) string { return r.Name }),
		addressRanges: newTable(TableAddressRanges, func(r *cairn.AddressRange) string { return r.Name }),
		segments:      newTable(TableSegments, func(u *segmentUse) string { return segmentKey(u.Segment) }),
		networks: newTable(TableShareNetworks, func(n *cairn.ShareNetwork) string { return string(n.ID) }, indexedBy(
			func(n *cairn.ShareNetwork) string { return ownerKey(n.Project) + ownerKey(n.Name) }),
			ownCharge(func(v *View) table[cairn.ShareNetwork] { return v.networks }, chargeOfShareNetwork),
			projectAccounting(func(n *cairn.ShareNetwork) cairn.ProjectID { return n.Project }, func(n *cairn.ShareNetwork) int {
				total := detailsBytes(&n.Details)
				for _, subnet := range n.Subnets {
					total += pairBytes(subnet.Annotations)
				}
				return total
			})),
		securityServices: newTable(TableSecurityServices, func(s *cairn.SecurityService) string { return string(s.ID) }, indexedBy(
			func(s *cairn.SecurityService) string { return ownerKey(s.Project) + ownerKey(s.Name) }),
			projectAccounting(func(s *cairn.SecurityService) cairn.ProjectID { return s.Project }, func(s *cairn.SecurityService) int {
				total := detailsBytes(&s.Details) + len(s.SealedPassword)
				for _, text := range directoryTexts(&s.Directory) {
					total += len(text)
				}
				return total
			})),
		servers: newTable(TableShareServers, func(s *cairn.ShareServer) string { return string(s.ID) }, indexedBy(
			func(s *cairn.ShareServer) string { return ownerKey(s.Network) + sortableNumberKey(uint64(s.CreatedAt)) },
			func(s *cairn.ShareServer) string { return ownerKey(s.Project) + ownerKey(s.Name) },
			func(s *cairn.ShareServer) string { return ownerKey(s.Name) }),
			taskOwnerKey(func(s *cairn.ShareServer) string { return string(s.ID) })),
	}
}

func (t networkTables) clone(mode cloneMode) networkTables {
	return networkTables{
		cloneTable(t.segmentRanges, mode), cloneTable(t.segments, mode), cloneTable(t.networks, mode), cloneTable(t.securityServices, mode), cloneTable(t.servers, mode),
		cloneTable(t.addressRanges, mode),
	}
}

func detailsBytes(d *cairn.Details) int {
	return metadataBytes(d.Name, d.DisplayName, d.Description, nil, d.Annotations)
}

// serverIndexKey returns a share's key in the index by network and server.
func serverIndexKey(s *cairn.Share) string {
	if s.Network == "" {
		return ""
	}
	return ownerKey(s.Network) + ownerKey(s.Server)
}

// SegmentRange returns the range with the name, or nil.
func (v *View) SegmentRange(name string) *cairn.SegmentRange { return getRow(v.segmentRanges, name) }

// SegmentRanges yields all ranges, ordered by name.
func (v *View) SegmentRanges() iter.Seq[*cairn.SegmentRange] { return scanRows(v.segmentRanges, "") }

// ShareNetwork returns the network with the ID, or nil.
func (v *View) ShareNetwork(id cairn.ShareNetworkID) *cairn.ShareNetwork {
	return getRow(v.networks, string(id))
}

// ShareNetworkByName returns the project's network with the name, or nil.
func (v *View) ShareNetworkByName(project cairn.ProjectID, name string) *cairn.ShareNetwork {
	return firstRow(scanIndex(v.networks, networksByName, ownerKey(project)+ownerKey(name)))
}

// ShareNetworks yields the networks of a project, or of all if it is "", by project and name.
func (v *View) ShareNetworks(project cairn.ProjectID) iter.Seq[*cairn.ShareNetwork] {
	return scanIndex(v.networks, networksByName, projectPrefix(project))
}

// SharesInNetwork yields the shares of a network, including deleted ones.
func (v *View) SharesInNetwork(id cairn.ShareNetworkID) iter.Seq[*cairn.Share] {
	return scanIndex(v.shares, sharesByServer, ownerKey(id))
}

// SecurityService returns the service with the ID, or nil.
func (v *View) SecurityService(id cairn.SecurityServiceID) *cairn.SecurityService {
	return getRow(v.securityServices, string(id))
}

// SecurityServiceByName returns the project's service with the name, or nil.
func (v *View) SecurityServiceByName(project cairn.ProjectID, name string) *cairn.SecurityService {
	return firstRow(scanIndex(v.securityServices, servicesByName, ownerKey(project)+ownerKey(name)))
}

// SecurityServices yields the services of a project, or of all if it is "", by project and name.
func (v *View) SecurityServices(project cairn.ProjectID) iter.Seq[*cairn.SecurityService] {
	return scanIndex(v.securityServices, servicesByName, projectPrefix(project))
}

// ShareServer returns the server with the ID, or nil.
func (v *View) ShareServer(id cairn.ShareServerID) *cairn.ShareServer {
	return getRow(v.servers, string(id))
}

// ShareServerByName returns the server with the host name, or nil.
func (v *View) ShareServerByName(name string) *cairn.ShareServer {
	return firstRow(scanIndex(v.servers, serversByName, ownerKey(name)))
}

// ShareServers yields the servers of a project, or of all if it is "", by project and name.
func (v *View) ShareServers(project cairn.ProjectID) iter.Seq[*cairn.ShareServer] {
	return scanIndex(v.servers, serversByProject, projectPrefix(project))
}

// ShareServersIn yields the servers of a network, oldest first.
func (v *View) ShareServersIn(id cairn.ShareNetworkID) iter.Seq[*cairn.ShareServer] {
	return scanIndex(v.servers, serversByNetwork, ownerKey(id))
}

// SharesOfServer yields the shares that name the server, including deleted ones, ordered by ID.
func (v *View) SharesOfServer(s *cairn.ShareServer) iter.Seq[*cairn.Share] {
	return scanIndex(v.shares, sharesByServer, ownerKey(s.Network)+ownerKey(s.ID))
}

// LiveSharesOfServer is like SharesOfServer, but omits deleted shares.
func (v *View) LiveSharesOfServer(s *cairn.ShareServer) iter.Seq[*cairn.Share] {
	return func(yield func(*cairn.Share) bool) {
		for share := range v.SharesOfServer(s) {
			if !share.Deleted() && !yield(share) {
				return
			}
		}
	}
}

// SubnetOf returns the subnet of a server. A subnet outlives its servers.
func (v *View) SubnetOf(s *cairn.ShareServer) *cairn.Subnet {
	return v.ShareNetwork(s.Network).Subnet(s.Subnet)
}
