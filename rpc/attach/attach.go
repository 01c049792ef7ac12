// Package attach exposes an attached volume as a local block device, over NBD, iSCSI or NVMe/TCP.
// It requires root.
//
// The caller creates the attachment with VolumeService.AttachVolume, and removes it after
// Disconnect. For an attached snapshot, the functions take its ID in place of the volume's.
// The package prints nothing and is independent of the CLI.
package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ErrRelay reports that the helper process that relays an NBD volume's I/O exited before the device
// was ready.
var ErrRelay = errors.New("no device")

// exitTimeout is how long a relay may take to exit after its device is removed.
const exitTimeout = 10 * time.Second

// Connect returns the local block device of an attached volume, and creates the device if
// necessary. It returns cairn.ErrInUse while a device that has failed is still mounted.
//
// An NBD device needs a relay process that outlives the caller. Connect starts it by running this
// executable with relayArgs. That process must run [Relay.Serve] for the attachment, and print the
// device path as its first line. For an iSCSI device, that process makes requests outlast an outage.
// For an NVMe device, it connects the paths to new nodes.
func Connect(ctx context.Context, attachment *pb.Attachment, relayArgs []string) (device string, err error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	return ConnectWith(ctx, attachment, self, relayArgs)
}

// ConnectWith is like Connect, but starts the relay with another program.
func ConnectWith(ctx context.Context, attachment *pb.Attachment, program string, args []string) (device string, err error) {
	return connect(ctx, attachment, func() error { return nil }, func() (string, error) {
		return startRelay(ctx, cmp.Or(attachment.GetSnapshot(), attachment.GetVolume()), program, args)
	})
}

// connect calls prepare before it creates a device or returns an existing one, and start if the
// device needs a relay.
func connect(ctx context.Context, attachment *pb.Attachment, prepare func() error, start func() (string, error)) (device string, err error) {
	// An Orphan has no connection, and neither has an attachment that is not served yet. The relay
	// queries the connection, and checks its protocol.
	if attachment.GetConnection() != nil {
		c, err := connector.For(attachment)
		if err != nil {
			return "", err
		}
		if c.Protocol.Traits().Multipath {
			if err := kernelhost.NewDisk(cairn.ShareID(attachment.GetVolume())).Claim(ctx, attachment.GetId()); err != nil {
				return "", err
			}
		}
		if !c.IsRelayed {
			if err := prepare(); err != nil {
				return "", err
			}
			if device, err = c.Initiator.Connect(ctx, attachment.GetConnection().GetData()); err == nil {
				_, err = start() // The process only monitors such a device.
			}
			return device, err
		}
	}
	if device, err = findRelayed(ctx, cmp.Or(attachment.GetSnapshot(), attachment.GetVolume()), attachment.GetId()); err != nil {
		return "", err
	}
	if err := prepare(); err != nil || device != "" {
		return device, err
	}
	return start()
}

// findRelayed returns the attachment's device if its relay is running. Otherwise it removes a device
// that a new relay must not take over.
func findRelayed(ctx context.Context, volume, attachment string) (device string, err error) {
	relay, err := readRecord(volume)
	if err != nil {
		return "", err
	}
	if device, err = disk.Find(volume); err != nil {
		return "", err
	}
	switch isSame := relay.attachment == attachment; {
	case device != "" && isSame && relay.isRunning:
		return device, nil
	case device != "" && (relay.attachment == "" || isSame && disk.CanResume(device)):
		// The new relay takes the device over.
	default:
		// Another host may have written since an earlier attachment, so its device is never reused.
		if err := removeDevice(ctx, volume, device, true); err != nil {
			return "", fmt.Errorf("the disk of an earlier connection is still here: %w", err)
		}
	}
	return "", nil
}

func logPath(volume string) string { return filepath.Join(disk.Dir, "volume-"+volume+".log") }

func startRelay(ctx context.Context, volume, program string, args []string) (device string, err error) {
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	log, err := os.OpenFile(logPath(volume), os.O_CREATE|os.O_TRUNC|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	// Closing the log is safe, because the relay process has its own descriptor.
	defer func() { _ = log.Close() }()
	if device, err = tool.StartDetached(ctx, program, args, log); err != nil && ctx.Err() == nil {
		return "", fmt.Errorf("%w: %w", ErrRelay, err)
	}
	return device, err
}

// Find returns the local block device of a volume, or "" if this machine has none.
func Find(volume string) (device string, err error) {
	device, err = disk.Find(volume)
	for _, c := range connector.All() {
		if err == nil && device == "" && !c.IsRelayed {
			device, err = c.Initiator.Find(cairn.ShareID(volume))
		}
	}
	return device, err
}

// Refresh asks the device of a volume to adopt the volume's current size. It does not wait for that.
func Refresh(volume, device string) error {
	relay, err := readRecord(volume)
	switch {
	case err != nil:
		return err
	case relay.pid > 0:
		return syscall.Kill(relay.pid, refreshSignal)
	}
	if kernelhost.IsDevice(device) {
		return nil // The target announces a new size.
	}
	return disk.Rescan(device)
}

// Disconnect flushes and removes the device of a volume, if this machine has one, with its link and
// its unit. It returns cairn.ErrInUse while the device is mounted.
func Disconnect(ctx context.Context, volume string) error {
	relay, err := readRecord(volume)
	if err != nil {
		return err
	}
	device, err := disk.Find(volume)
	if err != nil {
		return err
	}
	// A loop device without a relay has already failed its writes.
	if device != "" && (relay.isRunning || disk.CanResume(device)) {
		if err := disk.Settle(device); err != nil {
			return err
		}
	}
	return disconnect(ctx, volume)
}

// DisconnectWithoutFlush is like Disconnect, but does not wait for the server of an NBD or NVMe
// volume. Writes that the device's user has not flushed may be lost, as in a power failure.
func DisconnectWithoutFlush(ctx context.Context, volume string) error {
	if err := kernelhost.NewDisk(cairn.ShareID(volume)).Remove(ctx); err != nil {
		return err
	}
	return disconnect(ctx, volume)
}

func disconnect(ctx context.Context, volume string) error {
	device, err := disk.Find(volume)
	if err != nil {
		return err
	}
	if err := removeDevice(ctx, volume, device, false); err != nil {
		return err
	}
	for _, c := range connector.All() {
		if c.IsRelayed {
			continue
		}
		if err := c.Initiator.Disconnect(ctx, cairn.ShareID(volume)); err != nil {
			return err
		}
	}
	return errors.Join(removeUnit(ctx, volume), removeLink(volume))
}

// removeDevice removes a device that is not in use, without a flush, and waits until its relay has
// exited. If awaitClose is set, it also waits until no program has the device open, because a new
// relay would revive it. device may be "".
func removeDevice(ctx context.Context, volume, device string, awaitClose bool) error {
	if device != "" {
		if err := disk.CheckUnused(device); err != nil {
			return err
		}
		if err := disk.Remove(ctx, device); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	for {
		relay, err := readRecord(volume)
		if err != nil {
			return err
		}
		if device, err = disk.Find(volume); err != nil {
			return err
		}
		if !relay.isRunning && (device == "" || !awaitClose) {
			break
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("volume %s: a program has its device open, or its relay is still connecting: %w", volume, cairn.ErrInUse)
		}
	}
	if log, err := os.Stat(logPath(volume)); err == nil && log.Size() == 0 {
		_ = os.Remove(logPath(volume)) // An empty file that remains does no harm.
	}
	return errors.Join(disk.Forget(volume), removeRecord(volume))
}
