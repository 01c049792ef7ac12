package node

import (
	"net/netip"

	"github.com/cairn-storage/cairn"
)

// clientAddresses returns the first host and port that clients get for each protocol. The exporters
// report invalid addresses.
func (c *Config) clientAddresses() map[string]string {
	all := map[string]string{string(cairn.ProtocolWebDAV): c.advertisedAddress(c.HTTP)}
	add := func(protocol cairn.Protocol, hosts []string, port uint16) {
		if parsed, err := parseServiceAddresses(string(protocol), hosts, c.advertisedAddress(c.Listen)); err == nil {
			all[string(protocol)] = netip.AddrPortFrom(parsed[0], port).String()
		}
	}
	if c.NFS != nil {
		add(cairn.ProtocolNFS, c.NFS.Addresses, c.NFS.port())
	}
	if c.SMB != nil {
		add(cairn.ProtocolSMB, c.SMB.Addresses, c.SMB.port())
	}
	for protocol, section := range c.blockSections() {
		if address := section.footprint(*c).address; address != "" {
			all[string(protocol)] = address
		}
	}
	return all
}
