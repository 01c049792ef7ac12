package attach

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// attemptTimeout bounds one attempt to reach the volume or the cluster.
	attemptTimeout = 10 * time.Second
	// growthInterval is how often the relay queries the size of the volume.
	growthInterval = 30 * time.Second
	// refreshSignal makes the relay's process query the size immediately.
	refreshSignal = syscall.SIGUSR1
)

// errNotRelayed ends a relay that was started before the protocol of its attachment was known.
var errNotRelayed = errors.New("has no relay; attach the volume again, and wait until it is served")

// Relay serves the kernel's requests for an NBD volume, and reconnects when the volume moves to
// another node.
type Relay struct {
	Volume, Attachment string // IDs of the volume and its attachment
	// IsSnapshot is set if Volume is the ID of an attached snapshot.
	IsSnapshot bool
	// Config returns the client configuration. It is called again when the volume is unreachable,
	// because the CA may have been rotated.
	Config func() (client.Config, error)
	// Ready is called with the device path as soon as the device is usable.
	Ready func(device string) error

	cluster atomic.Pointer[client.Client]
	ca      atomic.Pointer[x509.CertPool]
	size    atomic.Int64 // volume size from the last NBD handshake

	takeoverStart time.Time // the first call of takeOver, which never runs concurrently

	reloading sync.Mutex // guards config
	config    client.Config
}

// Serve creates the device or resumes the existing one. It returns nil when the device is
// disconnected, and cairn.ErrNotFound when the attachment has been removed. If the volume has an
// iSCSI or NVMe device, Serve only monitors it.
func (r *Relay) Serve(ctx context.Context) error {
	if err := r.reloadConfig(); err != nil {
		return err
	}
	defer func() { _ = r.cluster.Load().Close() }()
	multipath := kernelhost.NewDisk(cairn.ShareID(r.Volume))
	if device, err := multipath.Device(); err != nil {
		return err
	} else if device != "" {
		return r.monitorPaths(ctx, multipath, device)
	}
	if device, err := findISCSI(r.Volume); err != nil {
		return err
	} else if device != "" {
		return r.monitorISCSI(ctx, device)
	}
	refresh := make(chan os.Signal, 1)
	signal.Notify(refresh, refreshSignal)
	defer signal.Stop(refresh)
	record, err := createRecord(r.Volume, r.Attachment)
	if err != nil {
		return err
	}
	defer record.Close()
	defer func() { _ = removeLink(r.Volume) }() // Disconnect and the next connection try again.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	volume := &locator{query: r.queryURL, dial: r.dialURL, close: (*nbd.Client).Close}
	err = disk.Serve(ctx, disk.Host{
		Volume: r.Volume, Ready: r.Ready, WaitForMove: volume.waitForMove, TakeOver: r.takeOver,
		Open: func(ctx context.Context) (*nbd.Client, error) {
			server, err := volume.connect(ctx)
			if err == nil {
				r.size.Store(server.Size)
			}
			return server, err
		},
		Attached: func(relay *disk.Relay) {
			if r.IsSnapshot {
				return
			}
			go r.takeOverWhenAlone(ctx)
			// Servers of release 0.5.0 and earlier do not close the connection when a volume grows.
			go r.pollSize(ctx, growthInterval, refresh, func(size int64) {
				if size > r.size.Load() {
					relay.Reconnect()
				}
			})
		},
	})
	if errors.Is(err, cairn.ErrNotFound) {
		return errors.Join(err, r.revoke(ctx, record))
	}
	return err
}

// revoke fails the requests of a device that has waited for this relay, and prevents another start.
func (r *Relay) revoke(ctx context.Context, record *os.File) error {
	device, err := disk.Find(r.Volume)
	if device != "" {
		err = disk.Remove(ctx, device)
	}
	_, writeErr := record.WriteAt([]byte(revoked), 0)
	return errors.Join(err, writeErr)
}

// reloadConfig reconnects to the cluster if the client configuration has changed.
func (r *Relay) reloadConfig() error {
	if !r.reloading.TryLock() {
		return nil // Another attempt is already reloading it.
	}
	defer r.reloading.Unlock()
	config, err := r.Config()
	if err != nil || r.ca.Load() != nil && bytes.Equal(config.TOML(), r.config.TOML()) {
		return err
	}
	next, err := client.Dial(config)
	if err != nil {
		return err
	}
	ca := x509.NewCertPool()
	// This cannot fail, because client.Dial has already validated the CA.
	ca.AppendCertsFromPEM(config.CA)
	r.config = config
	r.ca.Store(ca)
	if old := r.cluster.Swap(next); old != nil {
		// Closing the old client may interrupt a query, which is then repeated.
		_ = old.Close()
	}
	return nil
}

// reloadAfterFailure reloads the configuration, unless the attempt was canceled.
func (r *Relay) reloadAfterFailure(attempt context.Context) {
	if !errors.Is(attempt.Err(), context.Canceled) {
		// Ignore the error: the previous configuration stays in use while the new one is invalid.
		_ = r.reloadConfig()
	}
}

func (r *Relay) dialURL(ctx context.Context, url string) (*nbd.Client, error) {
	server, err := nbd.Dial(ctx, url, r.ca.Load(), attemptTimeout)
	if err != nil {
		r.reloadAfterFailure(ctx)
	}
	return server, err
}

// queryURL implements locator.query.
func (r *Relay) queryURL(ctx context.Context) (string, error) {
	all, err := r.listAttachments(ctx)
	if err != nil {
		r.reloadAfterFailure(ctx)
		return "", err
	}
	return r.selectURL(all)
}

func (r *Relay) selectAttachment(all []*pb.Attachment) (*pb.Attachment, error) {
	at := slices.IndexFunc(all, func(a *pb.Attachment) bool { return a.GetId() == r.Attachment })
	if at < 0 || cairn.RuleState(all[at].GetState()).Denied() {
		return nil, fmt.Errorf("volume %s: is no longer attached to this machine: %w", r.Volume, cairn.ErrNotFound)
	}
	return all[at], nil
}

func (r *Relay) selectURL(all []*pb.Attachment) (string, error) {
	own, err := r.selectAttachment(all)
	if err != nil {
		return "", err
	}
	urls := own.GetUrls()
	if len(urls) == 0 {
		return "", nil
	}
	if c, err := connector.For(own); err != nil || !c.IsRelayed {
		return "", fmt.Errorf("volume %s: protocol %.40q: %w", r.Volume, own.GetConnection().GetDriverVolumeType(), errNotRelayed)
	}
	return urls[len(urls)-1], nil // A service address comes first, and would hide a move.
}

func (r *Relay) listAttachments(ctx context.Context) ([]*pb.Attachment, error) {
	volumes := r.cluster.Load().Volumes()
	if r.IsSnapshot {
		response, err := volumes.ListSnapshotAttachments(ctx, &pb.ListSnapshotAttachmentsRequest{Snapshot: r.Volume})
		return response.GetAttachments(), err
	}
	response, err := volumes.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: r.Volume})
	return response.GetAttachments(), err
}

// pollSize calls observe with the volume's size at each interval and at each signal.
func (r *Relay) pollSize(ctx context.Context, interval time.Duration, refresh <-chan os.Signal, observe func(size int64)) {
	for {
		select {
		case <-time.After(interval):
		case <-refresh:
		case <-ctx.Done():
			return
		}
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		found, err := r.cluster.Load().Shares().GetShare(attempt, &pb.GetShareRequest{Share: r.Volume})
		cancel()
		if err == nil {
			observe(found.GetShare().GetSize())
		}
	}
}
