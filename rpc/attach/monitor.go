package attach

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// sessionInterval is how often a monitor checks the state of its iSCSI session.
	sessionInterval = time.Second
	// checksPerQuery is the number of consecutive failed checks after which it queries the cluster.
	checksPerQuery = 10
	// rescanInterval is how often it queries the size of the volume.
	rescanInterval = 5 * time.Second
)

// findISCSI returns the volume's device if it is not that of a relay, or "".
func findISCSI(volume string) (device string, err error) {
	if relayed, err := disk.Find(volume); err != nil || relayed != "" {
		return "", err
	}
	return Find(volume)
}

// monitorISCSI makes the requests of an iSCSI disk wait for as long as its attachment exists. The
// initiator cannot do that alone, because a target that restarts rejects logins too. It returns nil
// when the session has ended, or has another monitor.
func (r *Relay) monitorISCSI(ctx context.Context, device string) error {
	d, err := disk.FindISCSIDevice(device)
	if err != nil {
		return err
	}
	lock, err := d.Lock()
	if errors.Is(err, cairn.ErrBusy) {
		return r.Ready(device)
	} else if err != nil {
		return err
	}
	defer lock.Close()
	// At the end of a shutdown, requests that wait would block the kernel forever.
	running, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	if err := r.tuneZeroing(running, d); err != nil {
		return err
	}
	isWaiting := d.SetWaiting(true) == nil // The loop tries again, and reports the error.
	if err := r.Ready(device); err != nil {
		return err
	}
	if !r.IsSnapshot {
		go r.rescanWhenVolumeGrows(running, device)
	}
	for failures := 0; ; {
		select {
		case <-time.After(sessionInterval):
		case <-running.Done():
		}
		isRecovering, err := d.IsRecovering()
		switch isStopping := running.Err() != nil; {
		case errors.Is(err, cairn.ErrNotFound):
			return nil
		case err != nil:
			return err
		case isStopping && isRecovering:
			return r.abortISCSI(ctx, d)
		case isStopping:
			return d.SetWaiting(false)
		case isRecovering:
			if failures++; failures%checksPerQuery != 0 {
				continue
			}
			if _, err := r.queryOwnAttachment(running); errors.Is(err, cairn.ErrNotFound) {
				return errors.Join(err, r.abortISCSI(ctx, d))
			} else if failures == checksPerQuery {
				slog.Warn("requests wait for the iSCSI target", "volume", r.Volume, "query", err)
			}
		default:
			if !isWaiting {
				err := d.SetWaiting(true)
				if isWaiting = err == nil; err != nil && !errors.Is(err, syscall.EBUSY) {
					return err
				}
			}
			failures = 0
		}
	}
}

// rescanWhenVolumeGrows is needed because the kernel only logs a target's new capacity.
func (r *Relay) rescanWhenVolumeGrows(ctx context.Context, device string) {
	const sectorSize = 512 // the unit of sysfs, whatever the device has
	r.pollSize(ctx, rescanInterval, nil, func(size int64) {
		// After an error, the device is gone, which the monitor notices.
		text, _ := os.ReadFile(sysfsDir(device) + "/size")
		if sectors, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && sectors < size/sectorSize {
			if err := disk.Rescan(device); err != nil {
				slog.Warn("the disk has not grown with its volume", "volume", r.Volume, "err", err)
			}
		}
	})
}

func (r *Relay) abortISCSI(ctx context.Context, d disk.ISCSIDevice) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), attemptTimeout)
	defer cancel()
	// The link goes first, because another disk can take the device's name.
	return errors.Join(removeLink(r.Volume), d.Abort(ctx))
}

// queryOwnAttachment returns cairn.ErrNotFound if the attachment has been removed or fenced.
func (r *Relay) queryOwnAttachment(ctx context.Context) (*pb.Attachment, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	all, err := r.listAttachments(ctx)
	if err != nil {
		r.reloadAfterFailure(ctx)
		return nil, err
	}
	return r.selectAttachment(all)
}

// tuneZeroing disables WRITE SAME for a synchronous volume at tgtd, which would replicate each sector
// separately. If the cluster does not respond, it assumes such a volume.
func (r *Relay) tuneZeroing(ctx context.Context, d disk.ISCSIDevice) error {
	if isTGT, err := d.IsServedByTGT(); err != nil || !isTGT {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	found, err := r.cluster.Load().Shares().GetShare(ctx, &pb.GetShareRequest{Share: r.Volume})
	if err == nil && found.GetShare().GetMinCopies() == 0 {
		return nil
	}
	return d.DisableWriteSame()
}
