package attach

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// attemptTimeout bounds one attempt to reach the volume or the cluster.
	attemptTimeout = 10 * time.Second
	// growthInterval is how often the relay queries the size of the volume.
	growthInterval = 30 * time.Second
)

// Relay serves the kernel's requests for an NBD volume, and reconnects when the volume moves to
// another node.
type Relay struct {
	Volume, Attachment string // IDs of the volume and its attachment
	// Config returns the client configuration. It is called again when the volume is unreachable,
	// because the CA may have been rotated.
	Config func() (client.Config, error)
	// Ready is called with the device path as soon as the device is usable.
	Ready func(device string) error

	cluster atomic.Pointer[client.Client]
	config  client.Config
	ca      *x509.CertPool
	url     string       // most recently known URL of the volume
	size    atomic.Int64 // volume size from the last NBD handshake
}

// Serve creates the device or resumes the existing one. It returns nil when the device is
// disconnected, and cairn.ErrNotFound when the attachment has been removed.
func (r *Relay) Serve(ctx context.Context) error {
	if err := r.reloadConfig(); err != nil {
		return err
	}
	defer func() { _ = r.cluster.Load().Close() }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return disk.Serve(ctx, disk.Host{
		Volume: r.Volume, Open: r.dialVolume, Ready: r.Ready,
		Attached: func(relay *disk.Relay) { go r.reconnectWhenVolumeGrows(ctx, relay) },
	})
}

// reloadConfig reconnects to the cluster if the client configuration has changed.
func (r *Relay) reloadConfig() error {
	config, err := r.Config()
	if err != nil || r.ca != nil && bytes.Equal(config.TOML(), r.config.TOML()) {
		return err
	}
	next, err := client.Dial(config)
	if err != nil {
		return err
	}
	r.config, r.ca = config, x509.NewCertPool()
	// This cannot fail, because client.Dial has already validated the CA.
	r.ca.AppendCertsFromPEM(config.CA)
	if old := r.cluster.Swap(next); old != nil {
		// Closing the old client may interrupt a size query by reconnectWhenVolumeGrows, which then
		// retries.
		_ = old.Close()
	}
	return nil
}

// dialVolume connects to the last known address of the volume, or to the one that the cluster
// reports. It retries until it succeeds or the attachment is removed.
func (r *Relay) dialVolume(ctx context.Context) (*nbd.Client, error) {
	const shortest, longest = 100 * time.Millisecond, 5 * time.Second
	for pause := shortest; ; pause = min(2*pause, longest) {
		if r.url != "" {
			if server, err := nbd.Dial(ctx, r.url, r.ca, attemptTimeout); err == nil {
				server = r.switchToDirectConnection(ctx, server)
				r.size.Store(server.Size)
				return server, nil
			}
		}
		// Ignore the error: the previous configuration stays in use while the new one is invalid.
		_ = r.reloadConfig()
		if err := r.refreshURL(ctx); errors.Is(err, cairn.ErrNotFound) {
			return nil, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// switchToDirectConnection replaces a forwarded connection with a direct one to the volume's node,
// if that node is reachable.
func (r *Relay) switchToDirectConnection(ctx context.Context, server *nbd.Client) *nbd.Client {
	if !server.State.IsForwarded {
		return server
	}
	forwarder := r.url
	if r.refreshURL(ctx) == nil {
		if direct, err := nbd.Dial(ctx, r.url, r.ca, attemptTimeout); err == nil {
			// Closing the forwarded connection loses nothing, because no request was sent on it.
			_ = server.Close()
			return direct
		}
	}
	r.url = forwarder
	return server
}

// refreshURL refreshes r.url from the cluster. All errors except cairn.ErrNotFound are retryable.
func (r *Relay) refreshURL(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	response, err := r.cluster.Load().Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: r.Volume})
	if err != nil {
		return err
	}
	all := response.GetAttachments()
	at := slices.IndexFunc(all, func(a *pb.Attachment) bool { return a.GetId() == r.Attachment })
	if at < 0 || cairn.RuleState(all[at].GetState()).Denied() {
		return fmt.Errorf("volume %s: is no longer attached to this machine: %w", r.Volume, cairn.ErrNotFound)
	}
	r.url = ""
	if urls := all[at].GetUrls(); len(urls) > 0 {
		r.url = urls[0]
	}
	return nil
}

// reconnectWhenVolumeGrows polls the volume's size and reconnects when it has grown. An NBD server
// reports the size only in the handshake.
func (r *Relay) reconnectWhenVolumeGrows(ctx context.Context, relay *disk.Relay) {
	for {
		select {
		case <-time.After(growthInterval):
		case <-ctx.Done():
			return
		}
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		found, err := r.cluster.Load().Shares().GetShare(attempt, &pb.GetShareRequest{Share: r.Volume})
		cancel()
		if err == nil && found.GetShare().GetSize() > r.size.Load() {
			relay.Reconnect()
		}
	}
}
