package cairn

import (
	"net/netip"
	"slices"
)

// MaxSecondAddresses limits the addresses of one node in the second network.
const MaxSecondAddresses = 8

// SecondInterfaces is how a node is connected to the cluster's second network.
type SecondInterfaces struct {
	// Addresses has the address and prefix length of each interface, such as 10.9.0.1/30. The address
	// of a failed interface stays.
	Addresses []string
	Port      int64
}

// Equal reports whether the addresses, their order and the port are the same.
func (s SecondInterfaces) Equal(other SecondInterfaces) bool {
	return s.Port == other.Port && slices.Equal(s.Addresses, other.Addresses)
}

// AddressFrom returns the first address of s that is on the same link as an interface of from. The
// result is not valid if they share no link.
func (s SecondInterfaces) AddressFrom(from SecondInterfaces) netip.AddrPort {
	for _, text := range s.Addresses {
		to, _ := netip.ParsePrefix(text) // Stored addresses are always valid.
		for _, text := range from.Addresses {
			if own, _ := netip.ParsePrefix(text); own.Contains(to.Addr()) && to.Contains(own.Addr()) && own.Addr() != to.Addr() {
				return netip.AddrPortFrom(to.Addr(), uint16(s.Port))
			}
		}
	}
	return netip.AddrPort{}
}

// PathFault says that one of the two networks between a node and a peer is not used.
type PathFault struct {
	Peer     NodeID
	IsSecond bool
	// IsBroken is false if the network works again, but has not done so for long enough.
	IsBroken bool
}

// PathFaults lists the peers that a running node reaches on only one of two networks. Of the two
// ends, the one with the lower ID lists a fault.
type PathFaults struct {
	Faults []PathFault
	// IsCutOff is true if the node has lost the first network, on which its peers still reach each
	// other. Only the second one keeps it up.
	IsCutOff bool
	Since    int64
}
