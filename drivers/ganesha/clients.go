package ganesha

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// clientBlock is a CLIENT block of an export.
type clientBlock struct {
	access   string
	networks []netip.Prefix
}

// renderClientBlocks returns the CLIENT blocks of an export. It returns the errors of
// record.Networks, and cairn.ErrNotSupported for networks that Ganesha's syntax cannot express.
func renderClientBlocks(rules []cairn.AccessRule, readOnly bool) (string, error) {
	writers, readers, err := record.Networks(rules, readOnly)
	if err != nil {
		return "", err
	}
	scopes, err := wildcardScopes(slices.Concat(writers, readers))
	if err != nil {
		return "", err
	}
	var out strings.Builder
	for _, block := range orderClientBlocks(writers, readers, scopes) {
		var list []string
		for _, network := range block.networks {
			list = append(list, formatNetwork(network)...)
		}
		if len(list) > 0 {
			fmt.Fprintf(&out, "\tCLIENT { Clients = %s; Access_Type = %s; }\n", strings.Join(list, ", "), block.access)
		}
	}
	return out.String(), nil
}

// orderClientBlocks puts writers before the reader networks that contain them, because Ganesha uses
// the first match. Every client outside the scopes matches before the first wildcard.
func orderClientBlocks(writers, readers, scopes []netip.Prefix) []clientBlock {
	if len(scopes) == 0 {
		return []clientBlock{{"RW", writers}, {"RO", readers}}
	}
	wildcardWriters, plainWriters := partition(writers, needsWildcards)
	innerReaders, outerReaders := partition(readers, func(n netip.Prefix) bool { return slices.ContainsFunc(scopes, n.Overlaps) })
	outside := append(record.SubtractNetworks(netip.MustParsePrefix("::/0"), scopes), netip.MustParsePrefix("0.0.0.0/1"), netip.MustParsePrefix("128.0.0.0/1"))
	readable, denied := partition(outside, func(n netip.Prefix) bool { return slices.ContainsFunc(innerReaders, n.Overlaps) })
	return []clientBlock{{"RW", plainWriters}, {"RO", append(outerReaders, readable...)}, {"NONE", denied}, {"RW", wildcardWriters}, {"RO", innerReaders}}
}

func partition(networks []netip.Prefix, matches func(netip.Prefix) bool) (matching, others []netip.Prefix) {
	for _, network := range networks {
		if matches(network) {
			matching = append(matching, network)
		} else {
			others = append(others, network)
		}
	}
	return matching, others
}

// Limits on IPv6 prefix lengths. Ganesha up to version 9 cannot parse a prefix longer than
// maxLength. A network with a prefix of at least minListed bits is listed as single addresses
// instead, and those in between need wildcards.
const (
	maxLength   = 99
	minListed   = 120
	addressBits = 128
)

// formatNetwork formats a network in a syntax that every Ganesha since 4.3 can parse
// (src/config_parsing/conf_lex.l). A prefix length of 0, which record.Networks never returns, or of
// three digits is a syntax error that invalidates the whole file. IPv4 addresses always include the
// length, because a bare 0.0.0.0 matches every client.
func formatNetwork(network netip.Prefix) []string {
	switch {
	case network.Bits() <= maxLength:
		return []string{network.String()}
	case needsWildcards(network):
		return formatWildcards(network)
	}
	all := make([]string, 0, 1<<(addressBits-network.Bits()))
	for addr := network.Addr(); network.Contains(addr); addr = addr.Next() {
		all = append(all, addr.String())
	}
	return all
}
