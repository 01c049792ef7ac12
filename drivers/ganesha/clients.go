package ganesha

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// renderClientBlocks returns the CLIENT blocks of an export. Ganesha uses the first matching block,
// so writers precede the reader networks that contain them. It returns the errors of
// record.Networks, and cairn.ErrNotSupported for a network that Ganesha's syntax cannot express.
func renderClientBlocks(rules []cairn.AccessRule, readOnly bool) (string, error) {
	writers, readers, err := record.Networks(rules, readOnly)
	if err != nil {
		return "", err
	}
	var out strings.Builder
	for _, level := range []struct {
		networks []netip.Prefix
		access   string
	}{{writers, "RW"}, {readers, "RO"}} {
		var list []string
		for _, network := range level.networks {
			clients, err := formatNetwork(network)
			if err != nil {
				return "", err
			}
			list = append(list, clients...)
		}
		if len(list) > 0 {
			fmt.Fprintf(&out, "\tCLIENT { Clients = %s; Access_Type = %s; }\n", strings.Join(list, ", "), level.access)
		}
	}
	return out.String(), nil
}

// Limits on IPv6 prefix lengths. Ganesha up to version 9 cannot parse a prefix longer than
// maxLength. A network with a prefix of at least minListed bits is listed as single addresses
// instead.
const (
	maxLength   = 99
	minListed   = 120
	addressBits = 128
)

// formatNetwork formats a network in a syntax that every Ganesha since 4.3 can parse
// (src/config_parsing/conf_lex.l). A prefix length of 0, which record.Networks never returns, or of
// three digits is a syntax error that invalidates the whole file. IPv4 addresses always include the
// length, because a bare 0.0.0.0 matches every client.
func formatNetwork(network netip.Prefix) ([]string, error) {
	length := network.Bits()
	switch {
	case network.Addr().Is4() || length <= maxLength:
		return []string{network.String()}, nil
	case length < minListed:
		return nil, fmt.Errorf("client %s: NFS-Ganesha does not support IPv6 networks of /%d to /%d; use one of at most /%d or of at least /%d: %w",
			network, maxLength+1, minListed-1, maxLength, minListed, cairn.ErrNotSupported)
	}
	all := make([]string, 0, 1<<(addressBits-length))
	for addr := network.Addr(); network.Contains(addr); addr = addr.Next() {
		all = append(all, addr.String())
	}
	return all, nil
}
