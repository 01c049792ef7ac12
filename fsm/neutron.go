package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// maxPortID limits the ID of a Neutron port, which is a UUID.
const maxPortID = 64

// ServerPort is the Neutron port of a share server. The zero value reports that the port is lost.
type ServerPort struct {
	ID      string
	Address string // without a prefix length
}

// findNeutronSegment returns the first segment of a Neutron network that is in a range for Neutron.
// The caller of the command has verified that the project owns the network.
func (tx *Tx) findNeutronSegment(project cairn.ProjectID, id cairn.NeutronSubnet, segments []cairn.Segment) (*cairn.SegmentRange, cairn.Segment, error) {
	for _, segment := range segments {
		for r := range tx.SegmentRanges() {
			found := cairn.Segment{Physical: cmp.Or(segment.Physical, r.Physical), Kind: segment.Kind, Tag: segment.Tag}
			if !r.Neutron || !r.Contains(found) || r.Project != "" && r.Project != project {
				continue
			}
			// Neutron reuses the segment of a deleted network, on which share servers may still
			// run.
			if use := getRow(tx.segments, segmentKey(found)); use != nil && use.Project != project {
				return nil, found, wrapf(cairn.ErrPrecondition, "Neutron network %.40s: another project still has a share network on its segment; an administrator can delete that", id.Network)
			}
			return r, found, nil
		}
	}
	return nil, cairn.Segment{}, wrapf(cairn.ErrPrecondition, "Neutron network %.40s: is in no segment range for Neutron that project %s may use; an administrator can create one", id.Network, project)
}

// HasNeutronRange reports whether any share server can have a Neutron port.
func (v *View) HasNeutronRange() bool {
	for r := range v.SegmentRanges() {
		if r.Neutron {
			return true
		}
	}
	return false
}

// LacksPort reports whether the server needs a Neutron port before it may run.
func (v *View) LacksPort(s *cairn.ShareServer) bool {
	return s.Port == "" && v.SubnetOf(s).UsesNeutron()
}

// setServerPort records a server's port. The first port determines the address, and clients rely
// on it, so every later port must have the same.
func (tx *Tx) setServerPort(row *cairn.ShareServer, port ServerPort) error {
	subnet := tx.SubnetOf(row)
	if !subnet.UsesNeutron() || len(port.ID) > maxPortID {
		return wrapf(cairn.ErrInvalid, "%s: cannot have the Neutron port %.80q", row.Ref(), port.ID)
	}
	if port.ID != "" {
		others := slices.DeleteFunc(slices.Collect(tx.ShareServers(row.Project)), func(s *cairn.ShareServer) bool { return s.ID == row.ID })
		addresses, err := allocateAddresses(subnet, tx.addressesOnSegment(subnet.Segment, others), []string{port.Address})
		switch {
		case err != nil:
			return fmt.Errorf("port %s in Neutron: %w", port.ID, err)
		case len(row.Addresses) > 0 && !slices.Equal(addresses, row.Addresses):
			return wrapf(cairn.ErrPrecondition, "Neutron port %s: has the address %s, not %s; restore that address, or delete the port", port.ID, addresses[0], row.Addresses[0])
		}
		row.Addresses = addresses
	}
	row.Port, row.Generation, row.Observed, row.Fault = port.ID, row.Generation+1, 0, cairn.Fault{}
	return nil
}
