package attach

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os/signal"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// portalsInterval is how often a monitor queries the attachment of a disk that works.
	portalsInterval = 10 * time.Second
	// releaseInterval is how often it checks whether the disk has been disconnected.
	releaseInterval = 250 * time.Millisecond
)

// pathMonitor makes the paths of an NVMe disk follow its attachment.
type pathMonitor struct {
	*Relay
	disk *kernelhost.Disk
	// isFailing has the portals whose failure has been logged.
	isFailing map[netip.AddrPort]bool
}

// monitorPaths returns nil when the disk is disconnected or has another monitor. When the
// attachment has been removed or fenced, it removes the disk and returns cairn.ErrNotFound.
func (r *Relay) monitorPaths(ctx context.Context, d *kernelhost.Disk, device string) error {
	lock, err := d.Lock(r.Attachment)
	if errors.Is(err, cairn.ErrBusy) {
		return r.Ready(device)
	} else if err != nil {
		return err
	}
	defer lock.Close()
	m := &pathMonitor{Relay: r, disk: d, isFailing: make(map[netip.AddrPort]bool)}
	running, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	running, end := context.WithCancelCause(running)
	defer end(nil)
	if err := m.setWaiting(true); err != nil {
		return err
	}
	if err := r.Ready(device); err != nil {
		return err
	}
	go r.takeOverWhenAlone(running)
	go func() {
		for sleep(running, releaseInterval) == nil {
			if isReleased, _ := lock.IsReleased(); isReleased { // After an error, the next round tries again.
				end(errReleased)
			}
		}
	}()
	switch err := m.follow(running); {
	case errors.Is(context.Cause(running), errReleased):
		return nil
	case errors.Is(err, cairn.ErrNotFound):
		return errors.Join(err, m.abort(ctx))
	case running.Err() == nil:
		return err
	}
	// At the end of a shutdown, requests that wait would block the kernel forever.
	if paths, err := d.Paths(); err != nil || kernelhost.HasUsable(paths) {
		return errors.Join(err, m.setWaiting(false))
	}
	return m.abort(ctx)
}

// follow queries the attachment more often while no path is usable, because the volume may then be
// on a new node, or detached.
func (m *pathMonitor) follow(ctx context.Context) error {
	for usableAt, queriedAt := time.Now(), (time.Time{}); sleep(ctx, sessionInterval) == nil; {
		paths, err := m.disk.Paths()
		if err != nil {
			return err
		}
		if len(paths) == 0 { // Another disk can take the device's name.
			if err := removeFile(StablePath(m.Volume)); err != nil {
				return err
			}
		}
		interval := retryInterval(time.Since(usableAt))
		if kernelhost.HasUsable(paths) {
			usableAt, interval = time.Now(), portalsInterval
		}
		if time.Since(queriedAt) < interval {
			continue
		}
		own, err := m.queryOwnAttachment(ctx)
		if queriedAt = time.Now(); errors.Is(err, cairn.ErrNotFound) {
			return err
		}
		// The paths stay as they are while the cluster is unreachable or does not serve the volume.
		if to := own.GetConnection().GetData(); to != nil {
			if err := m.updatePaths(ctx, to); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

func (m *pathMonitor) updatePaths(ctx context.Context, to *pb.ConnectionData) error {
	paths, err := m.disk.Paths()
	if err != nil || len(paths) == 0 { // A new path would create another device.
		return err
	}
	missing, obsolete, err := kernelhost.Compare(paths, to.GetTargetPortals())
	for _, portal := range missing {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// A disconnection waits for this call, and then removes its path.
		err := m.disk.AddPath(context.WithoutCancel(ctx), connector.NVMeLogin(to), portal)
		if err != nil && !m.isFailing[portal] {
			slog.Warn("the disk could not follow a failover to a node", "volume", m.Volume, "err", err)
		}
		m.isFailing[portal] = err != nil
	}
	if !kernelhost.HasUsable(paths) { // Only the obsolete paths may be keeping the device alive.
		return err
	}
	for _, path := range obsolete {
		if err := path.Remove(ctx); err != nil {
			slog.Warn("the disk retains an obsolete path", "volume", m.Volume, "portal", path.Portal, "err", err)
		}
	}
	return err
}

func (m *pathMonitor) setWaiting(isUnlimited bool) error {
	paths, err := m.disk.Paths()
	for _, path := range paths {
		err = errors.Join(err, path.SetWaiting(isUnlimited))
	}
	if err != nil {
		return fmt.Errorf("volume %s: timeout of its paths: %w", m.Volume, err)
	}
	return nil
}

func (m *pathMonitor) abort(ctx context.Context) error {
	// The link goes first, because another disk can take the device's name.
	return errors.Join(removeLink(m.Volume), m.disk.Abort(context.WithoutCancel(ctx)))
}

// readDiskActivity is like readActivity, for a disk of any protocol.
func readDiskActivity(id string, d *kernelhost.Disk) activity {
	if isWaiting, transferred, err := d.Activity(); err == nil && (isWaiting || transferred != "") {
		return activity{isWaiting, transferred}
	}
	return readActivity(StablePath(id))
}
