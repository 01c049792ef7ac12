package cairn

import (
	"net/netip"
	"slices"
)

// AddressRange is a set of IP addresses that the cluster assigns as service addresses.
type AddressRange struct {
	Name string
	// CIDR is the network, and First and Last are the ends of the range in it.
	CIDR, First, Last string
	// Project is the only project that gets these addresses, or "" for all.
	Project ProjectID
	// Protocols are the only protocols that get these addresses, in sorted order, or empty for all.
	Protocols []Protocol
	// Assigned is the address that was assigned last, or "".
	Assigned  string
	CreatedAt int64
}

// Ref returns a reference to the range.
func (r *AddressRange) Ref() Ref { return Ref{Kind: KindAddressRange, ID: r.Name, Name: r.Name} }

// Bounds returns the first and the last address. Those of a stored range are always valid.
func (r *AddressRange) Bounds() (first, last netip.Addr) {
	first, _ = netip.ParseAddr(r.First)
	last, _ = netip.ParseAddr(r.Last)
	return first, last
}

// Contains reports whether the address is in the range.
func (r *AddressRange) Contains(address netip.Addr) bool {
	first, last := r.Bounds()
	return first.Compare(address) <= 0 && address.Compare(last) <= 0
}

// IsFor reports whether the share may get an address of the range.
func (r *AddressRange) IsFor(s *Share) bool {
	return (r.Project == "" || r.Project == s.Project) && (len(r.Protocols) == 0 || slices.Contains(r.Protocols, s.Protocol))
}
