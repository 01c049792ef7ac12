package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Options are the settings of a disk of this machine. A disk keeps them until Disconnect.
type Options struct {
	// IsForGuest keeps udev from probing the disk, and so from activating the LVM volumes or RAID
	// arrays on it.
	IsForGuest bool
	// IsPermanent connects the disk again at each boot. See [Command.CheckPermanent].
	IsPermanent bool
}

// Command describes how to run this executable as the process of a disk. With only Args, it must
// behave as Connect describes. With FlagService it must run [Service.Run], and with FlagStop [Stop].
type Command struct {
	Args []string
	// Env lists the variables that the process needs, as NAME=VALUE.
	Env []string
	// Config is the path of the client configuration that it reads.
	Config string
}

// The flags that the unit of a disk appends to Command.Args, without their dashes.
const (
	FlagService = "service"
	FlagGuest   = "guest" // sets Service.IsForGuest
	FlagStop    = "stop"
)

// CheckPermanent returns cairn.ErrPrecondition if a boot could not run the command.
func (c Command) CheckPermanent() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if !hasSystemd(self, c.Config) {
		return fmt.Errorf("needs systemd, with the same files and network as this command: %w", cairn.ErrPrecondition)
	}
	return cmp.Or(checkSurvivesBoot(self), checkSurvivesBoot(c.Config))
}

// ConnectDisk is like Connect, and also creates the device's StablePath. Where systemd runs, the
// disk belongs to a unit of its own.
func ConnectDisk(ctx context.Context, attachment *pb.Attachment, command Command, options Options) (device string, err error) {
	id := cmp.Or(attachment.GetSnapshot(), attachment.GetVolume())
	self, err := os.Executable()
	if err == nil {
		err = os.MkdirAll(disk.Dir, 0o755)
	}
	if err != nil {
		return "", fmt.Errorf("local block device: %w", err)
	}
	if hasSystemd(self, command.Config) {
		u := &unit{id: id, attachment: attachment.GetId(), program: self, command: command, options: options}
		device, err = u.connect(ctx, attachment)
	} else if options.IsPermanent {
		err = command.CheckPermanent()
	} else {
		device, err = connect(ctx, attachment, func() error { return prepareLink(ctx, id, options.IsForGuest) }, func() (string, error) {
			return startRelay(ctx, id, self, command.Args)
		})
	}
	if err != nil {
		return "", err
	}
	return device, errors.Join(createLink(id, device), notifyUdev(device, "change"))
}
