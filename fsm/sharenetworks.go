package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Limits of share networks.
const (
	MaxSubnets            = 32
	MaxNetworksPerProject = 256
	maxSubnetPairBytes    = 2 << 10
)

// NewSubnet describes a subnet to add. The state machine assigns an unused segment unless
// Subnet.Segment is complete, and takes missing addresses and the MTU from the segment's range.
type NewSubnet struct {
	Subnet cairn.Subnet
	// RecordOnly adds a subnet without a segment, which can have no share servers.
	RecordOnly bool
	// NeutronSegments are the segments of the network in Subnet.Neutron. The subnet gets the first
	// one that is in a range for Neutron. An overlay has no physical network.
	NeutronSegments []cairn.Segment
}

// CreateShareNetwork creates a network. It ignores Network.Subnets.
type CreateShareNetwork struct {
	Network cairn.ShareNetwork
	Subnets []NewSubnet
}

// DetailsUpdate changes the descriptive fields of a resource. A nil field is left unchanged.
type DetailsUpdate struct {
	Name, DisplayName, Description *string
}

// UpdateShareNetwork changes a network. It removes before it adds, so one command can replace a
// subnet or a security service.
type UpdateShareNetwork struct {
	ID cairn.ShareNetworkID
	DetailsUpdate
	RemoveSubnets  []cairn.SubnetID
	AddSubnets     []NewSubnet
	Detach, Attach []cairn.SecurityServiceID
}

// DeleteShareNetwork deletes a network that has no shares. Its row stays until its share servers
// have been deleted.
type DeleteShareNetwork struct{ ID cairn.ShareNetworkID }

func (*CreateShareNetwork) opCode() Op { return OpCreateShareNetwork }
func (c *CreateShareNetwork) idempotencyTarget() string {
	return "sharenetwork/" + string(c.Network.Project) + "/" + c.Network.Name
}

func (*UpdateShareNetwork) opCode() Op                  { return OpUpdateShareNetwork }
func (c *UpdateShareNetwork) idempotencyTarget() string { return "sharenetwork/" + string(c.ID) }

func (*DeleteShareNetwork) opCode() Op                  { return OpDeleteShareNetwork }
func (c *DeleteShareNetwork) idempotencyTarget() string { return "sharenetwork/" + string(c.ID) }

func (c *CreateShareNetwork) apply(tx *Tx) (string, error) {
	row := cairn.ShareNetwork{ID: c.Network.ID, Project: c.Network.Project, Details: c.Network.Details}
	if err := tx.initDetails(row.Ref(), row.Project, &row.Details); err != nil {
		return "", err
	}
	switch {
	case tx.ShareNetworkByName(row.Project, row.Name) != nil:
		return "", wrapf(cairn.ErrExists, "%s: exists in project %s", row.Ref(), row.Project)
	case tx.networks.raw.tally.get(string(row.Project)).rows >= MaxNetworksPerProject:
		return "", wrapf(cairn.ErrQuota, "project %s: has %d share networks, which is the limit", row.Project, MaxNetworksPerProject)
	}
	if err := cmp.Or(tx.addSubnets(&row, c.Subnets), tx.attachSecurityServices(&row, c.Network.SecurityServices)); err != nil {
		return "", err
	}
	tx.requestsQuota = true
	putRow(tx, tx.networks, &row)
	tx.emitEvent("sharenetwork.created", row.Project, row.Ref(), row.Name)
	return string(row.ID), nil
}

// initDetails validates the identity and details of a new resource, and records its creation.
func (tx *Tx) initDetails(ref cairn.Ref, project cairn.ProjectID, d *cairn.Details) error {
	d.Creator, d.CreatedAt, d.UpdatedAt = tx.meta.Creator, tx.meta.At, 0
	return cmp.Or(checkID(ref.Kind, ref.ID), cairn.CheckName("project", string(project)), cairn.CheckName(string(ref.Kind), d.Name),
		tx.checkDetails(d.DisplayName, d.Description, nil, d.Annotations), tx.checkIDUnused(ref.Kind, ref.ID))
}

func (u DetailsUpdate) applyTo(tx *Tx, kind cairn.Kind, d *cairn.Details) error {
	if u != (DetailsUpdate{}) {
		d.UpdatedAt = tx.meta.At
	}
	d.Name, d.Description = *cmp.Or(u.Name, &d.Name), *cmp.Or(u.Description, &d.Description)
	d.DisplayName = cmp.Or(u.DisplayName, d.DisplayName)
	return cmp.Or(cairn.CheckName(string(kind), d.Name), tx.checkDetails(d.DisplayName, d.Description, nil, nil))
}

// findLiveNetwork returns a network that is not being deleted.
func (v *View) findLiveNetwork(id cairn.ShareNetworkID) (*cairn.ShareNetwork, error) {
	switch n := v.ShareNetwork(id); {
	case n == nil:
		return nil, notFoundError(cairn.KindShareNetwork, id)
	case n.Deleting:
		return nil, wrapf(cairn.ErrPrecondition, "%s: is being deleted", n.Ref())
	default:
		return n, nil
	}
}

func (c *UpdateShareNetwork) apply(tx *Tx) (string, error) {
	old, err := tx.findLiveNetwork(c.ID)
	if err != nil {
		return "", err
	}
	if old.IsOfFileServer() && len(c.RemoveSubnets)+len(c.AddSubnets) > 0 {
		return "", fileServerNetworkError(old)
	}
	row := *old
	row.Subnets, row.SecurityServices = slices.Clone(old.Subnets), slices.Clone(old.SecurityServices)
	if err := c.applyTo(tx, cairn.KindShareNetwork, &row.Details); err != nil {
		return "", err
	}
	if other := tx.ShareNetworkByName(row.Project, row.Name); other != nil && other.ID != row.ID {
		return "", wrapf(cairn.ErrExists, "%s: cannot be renamed: %s exists in project %s", old.Ref(), other.Ref(), row.Project)
	}
	for _, id := range c.RemoveSubnets {
		if err := tx.removeSubnet(&row, id); err != nil {
			return "", err
		}
	}
	for _, id := range c.Detach {
		at := slices.Index(row.SecurityServices, id)
		if at < 0 {
			return "", wrapf(cairn.ErrNotFound, "%s: has no security service %.80q", row.Ref(), id)
		}
		row.SecurityServices = slices.Delete(row.SecurityServices, at, at+1)
	}
	if err := cmp.Or(tx.addSubnets(&row, c.AddSubnets), tx.attachSecurityServices(&row, c.Attach)); err != nil {
		return "", err
	}
	putRow(tx, tx.networks, &row)
	if !slices.Equal(old.SecurityServices, row.SecurityServices) {
		tx.reconfigureServers(row.ID)
	}
	tx.emitEvent("sharenetwork.updated", row.Project, row.Ref(), row.Name)
	return string(row.ID), nil
}

func (tx *Tx) addSubnets(n *cairn.ShareNetwork, subnets []NewSubnet) error {
	for _, added := range subnets {
		s := added.Subnet
		err := cmp.Or(checkID(cairn.KindSubnet, s.ID), CheckZone(s.Zone), checkSubnetSettings(&s.IPv4, &s.IPv6, s.MTU), checkAnnotations(s.Annotations, maxSubnetPairBytes))
		switch {
		case err != nil:
			return err
		case n.Subnet(s.ID) != nil:
			return wrapf(cairn.ErrExists, "subnet %s: that identifier is taken", s.ID)
		case len(n.Subnets) >= MaxSubnets:
			return wrapf(cairn.ErrInvalid, "%s: has %d subnets, which is the limit", n.Ref(), MaxSubnets)
		case added.RecordOnly:
			s.Segment, s.Neutron = cairn.Segment{}, cairn.NeutronSubnet{}
		case slices.ContainsFunc(n.Subnets, func(other cairn.Subnet) bool { return other.Zone == s.Zone && other.Segment.Kind != "" }):
			return wrapf(cairn.ErrExists, "%s: has a subnet for zone %q", n.Ref(), s.Zone)
		default:
			if err := tx.acquireSegment(n.Project, &s, added.NeutronSegments); err != nil {
				return err
			}
		}
		s.CreatedAt = tx.meta.At
		n.Subnets = append(n.Subnets, s)
	}
	return nil
}

func (tx *Tx) removeSubnet(n *cairn.ShareNetwork, id cairn.SubnetID) error {
	subnet := n.Subnet(id)
	if subnet == nil {
		return notFoundError(cairn.KindSubnet, id)
	}
	for server := range tx.ShareServersIn(n.ID) {
		if server.Subnet == id {
			return wrapf(cairn.ErrInUse, "subnet %s: has %s; delete that server first", id, server.Ref())
		}
	}
	segment := subnet.Segment
	n.Subnets = slices.DeleteFunc(n.Subnets, func(s cairn.Subnet) bool { return s.ID == id })
	// A standby needs a subnet too, or it could never serve its share.
	before := tx.ShareNetwork(n.ID)
	for share := range tx.SharesInNetwork(n.ID) {
		for r := range tx.ReplicasOf(share.ID) {
			if node := tx.Node(r.Node); n.SubnetFor(node) == nil && before.SubnetFor(node) != nil {
				return wrapf(cairn.ErrInUse, "subnet %s: the replica of %s on node %s needs it", id, share.Ref(), node.Name)
			}
		}
	}
	tx.releaseSegment(segment)
	return nil
}

func (tx *Tx) attachSecurityServices(n *cairn.ShareNetwork, ids []cairn.SecurityServiceID) error {
	for _, id := range ids {
		service := tx.SecurityService(id)
		if service == nil || service.Project != n.Project {
			return notFoundError(cairn.KindSecurityService, id)
		}
		for _, attached := range n.SecurityServices {
			if other := tx.SecurityService(attached); other.Kind == service.Kind {
				return wrapf(cairn.ErrExists, "%s: has %s of kind %s, and can have only one of each kind", n.Ref(), other.Ref(), other.Kind)
			}
		}
		n.SecurityServices = append(n.SecurityServices, id)
	}
	return nil
}

func (c *DeleteShareNetwork) apply(tx *Tx) (string, error) {
	old := tx.ShareNetwork(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindShareNetwork, c.ID)
	}
	if share := firstRow(tx.SharesInNetwork(c.ID)); share != nil {
		return "", inUseByShareError(old.Ref(), share)
	}
	row := *old
	row.Deleting = true
	putRow(tx, tx.networks, &row)
	for _, server := range slices.Collect(tx.ShareServersIn(c.ID)) {
		tx.startServerRemoval(server, cairn.Absent)
	}
	tx.dropNetworkIfDeleted(c.ID)
	return string(c.ID), nil
}

func inUseByShareError(ref cairn.Ref, share *cairn.Share) error {
	switch {
	case share.Status == cairn.StatusDeleting:
		return wrapf(cairn.ErrInUse, "%s: %s is still being deleted; try again afterwards", ref, share.Ref())
	case share.Deleted():
		return wrapf(cairn.ErrInUse, "%s: has %s, which is in the recycle bin; purge it first", ref, share.Ref())
	}
	return wrapf(cairn.ErrInUse, "%s: has %s; delete it first", ref, share.Ref())
}

// dropNetworkIfDeleted removes a deleted network once it has no servers. Only then are its segments
// free for other projects.
func (tx *Tx) dropNetworkIfDeleted(id cairn.ShareNetworkID) {
	n := tx.ShareNetwork(id)
	if !n.Deleting || firstRow(tx.ShareServersIn(id)) != nil {
		return
	}
	for _, subnet := range n.Subnets {
		tx.releaseSegment(subnet.Segment)
	}
	removeRow(tx, tx.networks, string(id))
	tx.emitEvent("sharenetwork.deleted", n.Project, n.Ref(), n.Name)
}
