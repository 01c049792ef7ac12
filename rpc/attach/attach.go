// Package attach exposes an attached volume as a local block device, over NBD or iSCSI. It requires
// root.
//
// The caller creates the attachment with VolumeService.AttachVolume, and removes it after
// Disconnect. The package prints nothing and is independent of the CLI.
package attach

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ErrRelay reports that the helper process that relays an NBD volume's I/O exited before the device
// was ready.
var ErrRelay = errors.New("no device")

// Connect returns the local block device of an attached volume, and creates the device if
// necessary.
//
// An NBD device needs a relay process that outlives the caller. Connect starts it by running this
// executable with relayArgs. That process must run [Relay.Serve] for the attachment, and print the
// device path as its first line.
func Connect(ctx context.Context, attachment *pb.Attachment, relayArgs []string) (device string, err error) {
	connection := attachment.GetConnection()
	if at := connection.GetData(); connection.GetDriverVolumeType() == string(cairn.ProtocolISCSI) {
		return disk.Login{Portal: at.GetTargetPortal(), Target: at.GetTargetIqn(), LUN: int(at.GetTargetLun()), CHAP: cairn.CHAP{
			User: at.GetAuthUsername(), Password: at.GetAuthPassword(), TargetUser: at.GetTargetAuthUsername(), TargetPassword: at.GetTargetAuthPassword(),
		}}.Connect(ctx)
	}
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	log, err := os.OpenFile(filepath.Join(disk.Dir, "volume-"+attachment.GetVolume()+".log"), os.O_CREATE|os.O_TRUNC|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	// Closing the log is safe, because the relay process has its own descriptor.
	defer func() { _ = log.Close() }()
	if device, err = tool.StartDetached(ctx, self, relayArgs, log); err != nil && ctx.Err() == nil {
		return "", fmt.Errorf("%w: %w", ErrRelay, err)
	}
	return device, err
}

// Disconnect flushes and removes the device of a volume, if this machine has one. It returns
// cairn.ErrInUse while the device is mounted.
func Disconnect(ctx context.Context, volume string) error {
	device, err := disk.Find(volume)
	if err != nil {
		return err
	}
	if device != "" {
		return disconnectNBD(ctx, device)
	}
	for _, target := range iscsi.TargetsOf(cairn.ShareID(volume)) {
		if err := disconnectISCSI(ctx, target); err != nil {
			return err
		}
	}
	return nil
}

func disconnectNBD(ctx context.Context, device string) error {
	if err := disk.Settle(device); err != nil {
		return err
	}
	driver, err := disk.OpenDriver(ctx)
	if err != nil {
		return err
	}
	return errors.Join(driver.Disconnect(device), driver.Close())
}

func disconnectISCSI(ctx context.Context, target string) error {
	device, err := disk.Session(target, iscsi.LUN)
	if err != nil || device == "" {
		return err
	}
	if err := disk.Settle(device); err != nil {
		return err
	}
	return disk.Logout(ctx, target)
}
