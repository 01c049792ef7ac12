package record

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Client is a client network and its access level.
type Client struct {
	Prefix netip.Prefix
	Level  cairn.AccessLevel
}

// String formats the network for NFS servers. A single host has no prefix length.
func (c Client) String() string {
	if c.Prefix.IsSingleIP() {
		return c.Prefix.Addr().String()
	}
	return c.Prefix.String()
}

// Clients converts access rules into sorted, non-overlapping networks, so that each client gets the
// highest level of all matching rules. This is necessary because the kernel's server picks an
// arbitrary one of overlapping networks. It returns the same errors as Networks.
func Clients(rules []cairn.AccessRule, readOnly bool) ([]Client, error) {
	writers, readers, err := Networks(rules, readOnly)
	if err != nil {
		return nil, err
	}
	var clients []Client
	for _, network := range writers {
		clients = append(clients, Client{network, cairn.AccessRW})
	}
	for _, network := range readers {
		for _, rest := range SubtractNetworks(network, writers) {
			clients = append(clients, Client{rest, cairn.AccessRO})
		}
	}
	slices.SortFunc(clients, func(a, b Client) int { return compareNetworks(a.Prefix, b.Prefix) })
	return clients, nil
}

// Networks converts access rules into sorted lists of read-write and read-only networks. Within a
// list, no network contains another. A client that is in both lists may write. Rules that are being
// revoked are omitted.
//
// A /0 network is split into two /1 networks. rpc.mountd treats 0.0.0.0/0 as the host 0.0.0.0 and
// ::/0 as ::/32, because it shifts a word by its full width (support/export/client.c, nfs-utils 2.6
// to 2.8). Ganesha does not parse a prefix length of 0.
//
// It returns cairn.ErrNotSupported for a rule that NFS cannot enforce, and cairn.ErrInvalid for a
// malformed rule.
func Networks(rules []cairn.AccessRule, readOnly bool) (writers, readers []netip.Prefix, err error) {
	for _, rule := range rules {
		if rule.State.Denied() {
			continue
		}
		network, err := parseRuleNetwork(rule)
		if err != nil {
			return nil, nil, fmt.Errorf("access rule %s: %w", rule.ID, err)
		}
		networks := []netip.Prefix{network}
		if network.Bits() == 0 {
			low, high := splitNetwork(network)
			networks = []netip.Prefix{low, high}
		}
		if rule.Level == cairn.AccessRW && !readOnly {
			writers = append(writers, networks...)
		} else {
			readers = append(readers, networks...)
		}
	}
	return removeNestedNetworks(writers), removeNestedNetworks(readers), nil
}

func parseRuleNetwork(rule cairn.AccessRule) (netip.Prefix, error) {
	if rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW {
		return netip.Prefix{}, fmt.Errorf("level %q is not rw or ro: %w", rule.Level, cairn.ErrInvalid)
	}
	switch rule.Kind {
	case cairn.AccessIP:
		return cairn.ParseClient(rule.Who)
	case cairn.AccessUser, cairn.AccessCert:
		return netip.Prefix{}, fmt.Errorf("NFS identifies clients only by their address, not by %s; use an ip rule: %w", rule.Kind, cairn.ErrNotSupported)
	}
	return netip.Prefix{}, fmt.Errorf("kind %q is not ip: %w", rule.Kind, cairn.ErrInvalid)
}

// removeNestedNetworks sorts networks and drops those that are contained in another.
func removeNestedNetworks(networks []netip.Prefix) []netip.Prefix {
	slices.SortFunc(networks, compareNetworks) // For equal addresses, the larger network sorts first.
	var kept []netip.Prefix
	for _, network := range networks {
		if last := len(kept) - 1; last < 0 || !kept[last].Overlaps(network) {
			kept = append(kept, network)
		}
	}
	return kept
}

func compareNetworks(a, b netip.Prefix) int {
	return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
}

// SubtractNetworks returns prefixes that cover the addresses which are in network but in none of
// others. It halves network recursively.
func SubtractNetworks(network netip.Prefix, others []netip.Prefix) []netip.Prefix {
	touched := false
	for _, other := range others {
		if other.Overlaps(network) && other.Bits() <= network.Bits() {
			return nil
		}
		touched = touched || other.Overlaps(network)
	}
	if !touched {
		return []netip.Prefix{network}
	}
	low, high := splitNetwork(network)
	return slices.Concat(SubtractNetworks(low, others), SubtractNetworks(high, others))
}

func splitNetwork(network netip.Prefix) (low, high netip.Prefix) {
	bits := network.Bits()
	raw := network.Addr().AsSlice()
	raw[bits/8] |= 0x80 >> (bits % 8)
	addr, _ := netip.AddrFromSlice(raw) // AddrFromSlice cannot fail, because raw has the length of an IP address.
	return netip.PrefixFrom(network.Addr(), bits+1), netip.PrefixFrom(addr, bits+1)
}
