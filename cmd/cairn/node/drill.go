package node

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/webdav"
)

// drillTimeout limits how long a drill's client takes to connect.
const drillTimeout = 2 * time.Second

// newDriller tries out standbys of this node. Its client comes over the network, as others do. Over WebDAV it is without a
// certificate of its own: the password has to do, as over NBD. Over NFS and SMB it asks whether the server lets it as far as the directory, from
// the addresses that the server is reached at.
func newDriller(config Config, member *cluster.Node, actor *replica.Actor, copies *replicator, wake func(actors.Key)) *replica.Driller {
	id := member.Identity()
	secure := id.ClientConfig("http/1.1", id.Node)
	secure.Certificates, secure.GetClientCertificate = nil, nil
	files := &http.Client{Transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: drillTimeout}).DialContext, TLSClientConfig: secure, DisableKeepAlives: true,
	}}
	clients := map[cairn.Protocol]replica.DrillClient{cairn.ProtocolWebDAV: {
		Reach: func(ctx context.Context, url, user, password string) error {
			return webdav.Reach(ctx, files, url, user, password)
		},
	}}
	if config.NBD != nil {
		clients[cairn.ProtocolNBD] = replica.DrillClient{Reach: func(ctx context.Context, url, _, password string) error {
			volume, err := client.Dial(ctx, url+"/"+password, id.Roots(), drillTimeout)
			if err != nil {
				return err
			}
			return errors.Join(volume.Read(make([]byte, 512), 0), volume.Close())
		}}
	}
	if config.NFS != nil {
		addresses, _ := serviceAddresses("nfs", config.NFS.Addresses, config.advertised(config.Listen)) // the exporter was made with them
		clients[cairn.ProtocolNFS] = replica.DrillClient{From: texts(addresses), Reach: func(ctx context.Context, url, _, _ string) error {
			return compound.Reach(ctx, url)
		}}
	}
	if config.SMB != nil {
		addresses, _ := config.SMB.serviceAddresses(config)
		clients[cairn.ProtocolSMB] = replica.DrillClient{From: texts(addresses), Reach: func(ctx context.Context, url, _, _ string) error {
			return samba.Reach(ctx, url)
		}}
	}
	return &replica.Driller{Actor: actor, Source: copies.client.Content, Wake: wake, Clients: clients}
}

func texts(addresses []netip.Addr) (texts []string) {
	for _, address := range addresses {
		texts = append(texts, address.String())
	}
	return texts
}
