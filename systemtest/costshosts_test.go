package systemtest

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/url"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/testkit/costs"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// agedHost is the client of an agedFixture. After an error, the next request reconnects.
type agedHost interface {
	// write stores data durably.
	write(ctx context.Context, data []byte, offset int64) error
	// probe sends a request that adds no work to a measurement.
	probe(ctx context.Context) error
}

func (f *agedFixture) connect() {
	if f.kind == "share" {
		f.host = f.connectToShare(f.name, "host")
		return
	}
	var attachment cairnv1.Attachment
	f.mustRun(&attachment, "volume", "attach", f.name, "--host", "host")
	address, err := url.Parse(attachment.GetUrls()[0])
	f.mustSucceed(err)
	ca, err := f.CA()
	f.mustSucceed(err)
	host := &agedVolumeHost{cluster: f.Cluster, volume: f.id, address: address, roots: x509.NewCertPool()}
	host.roots.AppendCertsFromPEM(ca)
	f.host = host
}

func (f *agedFixture) disconnect() {
	if f.host = nil; f.kind == "share" {
		f.run("access deny aged user host")
	} else {
		f.run("volume detach aged --host host")
	}
}

type agedVolumeHost struct {
	cluster *local.Cluster
	volume  string
	address *url.URL
	roots   *x509.CertPool

	mu     sync.Mutex // The meter probes while an operation writes.
	client *nbd.Client
}

func (h *agedVolumeHost) dialPrimary(ctx context.Context) (*nbd.Client, error) {
	api, err := h.cluster.API()
	if err != nil {
		return nil, err
	}
	volume, err := getShareAt(ctx, api, h.volume)
	if err != nil {
		return nil, err
	}
	h.address.Host = net.JoinHostPort(h.cluster.Server(volume.GetReplicas()[primaryIndex].GetNode()).Host, h.address.Port())
	return nbd.Dial(ctx, h.address.String(), h.roots, syncTimeout)
}

func (h *agedVolumeHost) send(ctx context.Context, request func() error) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.client == nil {
		if h.client, err = h.dialPrimary(ctx); err != nil {
			return err
		}
	}
	if err = request(); err != nil {
		h.client.Conn().Close()
		h.client = nil
	}
	return err
}

func (h *agedVolumeHost) write(ctx context.Context, data []byte, offset int64) error {
	return h.send(ctx, func() error { return h.client.Write(data, offset) })
}

// probe avoids Client.Write, whose FUA flag would add a sync on each replica.
func (h *agedVolumeHost) probe(ctx context.Context) error {
	request := nbd.Request{Command: nbd.Write, Offset: costs.ProbeOffset, Length: costs.ProbeSize}
	message := append(request.Append(nil), bytes.Repeat([]byte{1}, costs.ProbeSize)...)
	return h.send(ctx, func() error {
		conn, header := h.client.Conn(), make([]byte, nbd.ReplySize)
		if err := conn.SetDeadline(time.Now().Add(syncTimeout)); err != nil {
			return err
		}
		if _, err := conn.Write(message); err != nil {
			return err
		}
		if _, err := io.ReadFull(conn, header); err != nil {
			return err
		}
		reply, err := nbd.ParseReply(header)
		if err == nil && reply.Error != 0 {
			err = syscall.Errno(reply.Error)
		}
		return err
	})
}

// agedShareHost has a file for each offset.
type agedShareHost struct {
	client   *smbtest.Client
	location cairn.ExportLocation
}

func (f *agedFixture) connectToShare(name, user string) agedHost {
	var share cairnv1.Share
	// A share has no location while it recovers from a power failure.
	f.waitUntil(stepTimeout, "a location", func(context.Context) (bool, error) {
		f.mustRun(&share, "share", "show", name)
		return len(share.GetLocations()) > 0, nil
	})
	login := (&smbCluster{f.cluster}).grantUserAccess(name, "default", user, "rw")
	host := &agedShareHost{&smbtest.Client{User: login.GetWho(), Password: login.GetPassword()}, cairn.ExportLocation{URL: share.GetLocations()[0].GetUrl()}}
	f.mustSucceed(f.retry(func(ctx context.Context) error { return host.write(ctx, nil, costs.ProbeOffset) }))
	return host
}

func (h *agedShareHost) write(ctx context.Context, data []byte, offset int64) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return h.client.Write(ctx, h.location, fmt.Sprint(offset), data)
}

// probe only reads, because each write over SMB syncs the volume.
func (h *agedShareHost) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	_, err := h.client.Read(ctx, h.location, fmt.Sprint(costs.ProbeOffset))
	return err
}
