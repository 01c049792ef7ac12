package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Options are the settings of a disk of this machine.
type Options struct {
	// IsForGuest keeps udev from probing the disk, and so from activating the LVM volumes or RAID
	// arrays on it.
	IsForGuest bool
}

// ConnectDisk is like Connect, and also creates the device's StablePath.
func ConnectDisk(ctx context.Context, attachment *pb.Attachment, relayArgs []string, options Options) (device string, err error) {
	id := cmp.Or(attachment.GetSnapshot(), attachment.GetVolume())
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	device, err = connect(ctx, attachment, func() error { return prepareLink(ctx, id, options.IsForGuest) }, func() (string, error) {
		return startRelay(ctx, id, self, relayArgs)
	})
	if err != nil {
		return "", err
	}
	return device, errors.Join(createLink(id, device), notifyUdev(device, "change"))
}
