package node

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/webdav"
)

// drillTimeout limits how long the test client of a failover drill may take to connect to a
// standby.
const drillTimeout = 2 * time.Second

// newDrillClients returns the real network clients with which failover drills test this node's
// standbys. The WebDAV client has no certificate, so it must authenticate by
// password, as the NBD client does. The NFS and SMB clients connect from the addresses at which
// clients reach this server, and check that they can reach the share's directory.
func newDrillClients(config Config, member *cluster.Node) map[cairn.Protocol]replica.DrillClient {
	id := member.Identity()
	secure := id.ClientConfig("http/1.1", id.Node)
	secure.Certificates, secure.GetClientCertificate = nil, nil
	files := &http.Client{Transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: drillTimeout}).DialContext, TLSClientConfig: secure, DisableKeepAlives: true,
	}}
	clients := map[cairn.Protocol]replica.DrillClient{cairn.ProtocolWebDAV: {
		Reach: func(ctx context.Context, url, user, password string) error {
			return webdav.Probe(ctx, files, url, user, password)
		},
	}}
	for protocol, server := range blockServers() {
		if server.drillClient != nil {
			clients[protocol] = server.drillClient(member)
		}
	}
	// The cluster may enable a protocol later. Its addresses are then the defaults. If they cannot be
	// parsed, the protocol is not served, so the errors do not matter.
	addresses, _ := parseServiceAddresses("nfs", cmp.Or(config.NFS, &NFSConfig{}).Addresses, config.advertisedAddress(config.Listen))
	clients[cairn.ProtocolNFS] = replica.DrillClient{From: addressStrings(addresses), Reach: func(ctx context.Context, url, _, _ string) error {
		return compound.Probe(ctx, url)
	}}
	addresses, _ = cmp.Or(config.SMB, &SMBConfig{}).serviceAddresses(config)
	clients[cairn.ProtocolSMB] = replica.DrillClient{From: addressStrings(addresses), Reach: func(ctx context.Context, url, _, _ string) error {
		return samba.CheckReadable(ctx, url)
	}}
	return clients
}

func addressStrings(addresses []netip.Addr) (out []string) {
	for _, address := range addresses {
		out = append(out, address.String())
	}
	return out
}
