package fsm

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateFencedShare creates an NFS share whose type has automatic failover. Every replica must be
// on a node that can fence clients from its NFS server. Address is the share's service address. If
// it is empty, a file share gets one from an address range, if there is one.
type CreateFencedShare struct {
	Create  CreateShare
	Address string
}

// SetServiceAddress sets the service address of a fenced share, or removes it if Address is empty.
// Clients of the old address must remount.
type SetServiceAddress struct {
	Share   cairn.ShareID
	Address string
}

func (*CreateFencedShare) opCode() Op                  { return OpCreateFencedShare }
func (c *CreateFencedShare) idempotencyTarget() string { return c.Create.idempotencyTarget() }

func (*SetServiceAddress) opCode() Op                  { return OpSetServiceAddress }
func (c *SetServiceAddress) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *CreateFencedShare) apply(tx *Tx) (string, error) { return c.createFencedShare(tx, "") }

func (c *CreateFencedShare) createFencedShare(tx *Tx, from cairn.ReplicaID) (string, error) {
	s := &c.Create.Share
	old := tx.ShareByName(s.Project, s.Format, s.Name)
	id, err := c.Create.createShare(tx, createOptions{fenced: true, from: from})
	switch {
	case err == nil && c.Address == "" && old == nil:
		return id, tx.assignAddressToNewShare(tx.Share(s.ID))
	case err != nil || c.Address == "":
		return id, err
	case old == nil:
		return id, tx.setAddress(tx.Share(s.ID), c.Address)
	}
	current := ""
	if row := getRow(tx.addresses, string(old.ID)); row != nil {
		current = row.Address
	}
	if current != c.Address {
		return "", wrapf(cairn.ErrExists, "%s: exists with another service address: %q, not %q", old.Ref(), current, c.Address)
	}
	return id, nil
}

func (c *SetServiceAddress) apply(tx *Tx) (string, error) {
	share := tx.Share(c.Share)
	if share == nil {
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := tx.checkCanChangeSettings(share); err != nil {
		return "", err
	}
	old := tx.ServiceAddress(share.ID)
	switch {
	case c.Address == "" && !old.IsValid():
		return string(share.ID), nil
	case c.Address == "":
		if err := tx.checkLimitHasOwnServer(share, tx.Type(share.Type), false, false); err != nil {
			return "", err
		}
		removeRow(tx, tx.addresses, string(share.ID))
		tx.emitEvent("share.address/removed", share.Project, share.Ref(), share.Name, old)
	case old.IsValid() && old.String() == c.Address:
		return string(share.ID), nil
	default:
		tx.rememberNodeAddress(share)
		if err := tx.setAddress(share, c.Address); err != nil {
			return "", err
		}
		tx.emitEvent("share.address", share.Project, share.Ref(), share.Name, c.Address)
	}
	tx.updateDesiredState(tx.Replica(share.Active), nil)
	return string(share.ID), nil
}

func (tx *Tx) checkCanHaveAddress(share *cairn.Share) error {
	if traits := share.Protocol.Traits(); traits.Multipath {
		return wrapf(cairn.ErrNotSupported, "%s: needs no service address, because hosts of %s connect to each node", share.Ref(), traits.Title)
	}
	if !tx.Type(share.Type).OffersServiceAddress(share.Protocol) {
		return wrapf(cairn.ErrNotSupported, "%s: cannot have a service address; that needs a type with failover=auto, and nfs, iscsi or synchronous replication", share.Ref())
	}
	if share.Network != "" {
		return wrapf(cairn.ErrNotSupported, "%s: cannot have a service address, because it has the addresses of its share server", share.Ref())
	}
	return nil
}

// setAddress validates and stores a service address. Each address belongs to one share: two shares
// with the same address would have to fail over together, which Cairn does not guarantee.
func (tx *Tx) setAddress(share *cairn.Share, text string) error {
	if err := tx.checkCanHaveAddress(share); err != nil {
		return err
	}
	prefix, err := netip.ParsePrefix(text)
	address := prefix.Addr()
	switch {
	case err != nil || prefix.String() != text:
		return wrapf(cairn.ErrInvalid, "service address %q: want an address with the length of its network, such as 10.0.0.9/24", text)
	case !address.IsGlobalUnicast() || address.Is4In6() || prefix.Bits() == 0:
		return wrapf(cairn.ErrInvalid, "service address %s: clients cannot reach it", text)
	}
	if err := cmp.Or(tx.checkOutsideSecondNetwork("service address "+text, prefix), tx.checkNoFileServerAt(address)); err != nil {
		return err
	}
	if other := firstRow(scanIndex(tx.addresses, addressesByAddress, addressKey(text))); other != nil && other.Share != share.ID {
		return wrapf(cairn.ErrExists, "service address %s: belongs to %s", text, tx.Share(other.Share).Ref())
	}
	for node := range tx.Nodes() {
		if slices.Contains(addressesOfNode(node), address) && tx.hasVersion(preconditionsVersion) {
			return wrapf(cairn.ErrExists, "service address %s: belongs to node %s; choose an address that nothing else uses", text, node.Name)
		}
	}
	putRow(tx, tx.addresses, &cairn.ServiceAddress{Share: share.ID, Address: text})
	return nil
}

// ShareAt returns the share that has a service address, or nil.
func (v *View) ShareAt(address netip.Addr) *cairn.Share {
	row := firstRow(scanIndex(v.addresses, addressesByAddress, ownerKey(address.String())))
	if row == nil {
		return nil
	}
	return v.Share(row.Share)
}

// addressesOfNode returns the IP addresses that a node advertises. It cannot resolve host names.
func addressesOfNode(n *cairn.Node) (addresses []netip.Addr) {
	for _, text := range []string{n.Address, n.HTTPAddress} {
		if endpoint, err := netip.ParseAddrPort(text); err == nil {
			addresses = append(addresses, endpoint.Addr().Unmap())
		}
	}
	return addresses
}

// checkNodeTakesNoServiceAddress checks only a node's new addresses, so that a conflict that an older
// version accepted does not keep the node from starting.
func (v *View) checkNodeTakesNoServiceAddress(n *cairn.Node) error {
	old := v.Node(n.ID)
	for _, address := range addressesOfNode(n) {
		row := firstRow(scanIndex(v.addresses, addressesByAddress, ownerKey(address.String())))
		if row != nil && v.hasVersion(preconditionsVersion) && (old == nil || !slices.Contains(addressesOfNode(old), address)) {
			return wrapf(cairn.ErrExists, "node %s: %s is the service address of %s; change one of the two", n.Name, address, v.Share(row.Share).Ref())
		}
		if err := v.checkNoFileServerAt(address); err != nil {
			return err
		}
	}
	return nil
}

// addressKey returns the index key of a service address, which ignores the prefix length. Stored
// addresses are always valid.
func addressKey(text string) string {
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return text + "\x00"
	}
	return prefix.Addr().String() + "\x00"
}
