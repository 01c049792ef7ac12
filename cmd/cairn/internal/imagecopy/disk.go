// Package imagecopy copies disk images to and from the attachment of an import or export.
package imagecopy

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// diskTimeout limits the handshake with an NBD server.
	diskTimeout = 10 * time.Second
	// tailTimeout limits the write of an image's last, partial sector. The server may flush
	// gigabytes before it acknowledges the write.
	tailTimeout = 30 * time.Minute
)

// Disk is an attached volume.
type Disk struct {
	diskimage.Disk
	url string // NBD URL of the volume; empty for iSCSI
	ca  *x509.CertPool
}

// WithDisk calls use with the volume of an attachment. ca verifies the volume's NBD server.
func WithDisk(ctx context.Context, attachment *pb.Attachment, ca *x509.CertPool, use func(Disk) error) error {
	at := attachment.GetConnection().GetData()
	if attachment.GetConnection().GetDriverVolumeType() == string(cairn.ProtocolISCSI) {
		return use(Disk{Disk: newISCSIDisk(at, attachment.GetInitiator())})
	}
	if len(attachment.GetUrls()) == 0 {
		return fmt.Errorf("attachment %s: has no URL: %w", attachment.GetId(), cairn.ErrPrecondition)
	}
	// Connect qemu-img through a local tunnel that handles TLS. To use TLS itself, qemu-img would
	// need the CA in a temporary directory, which a killed process would leave behind.
	tunnel, err := client.OpenTunnel(ctx, at.GetTargetPortal(), ca, diskTimeout)
	if err != nil {
		return err
	}
	disk := Disk{url: attachment.GetUrls()[0], ca: ca}
	disk.Options, disk.Secret = fmt.Sprintf("driver=nbd,host=127.0.0.1,port=%d,export=%s", tunnel.Port(), at.GetExportName()), at.GetExportName()
	err = use(disk)
	if unreachable := tunnel.Close(); unreachable != nil {
		return fmt.Errorf("cannot reach the NBD port %s: %v; check the firewalls in between: %w", at.GetTargetPortal(), unreachable, cairn.ErrPrecondition)
	}
	return err
}

// newISCSIDisk returns the qemu-img options for an iSCSI attachment. They need QEMU's iSCSI driver,
// which Debian packages separately.
func newISCSIDisk(at *pb.ConnectionData, initiator string) diskimage.Disk {
	return diskimage.Disk{
		Object: "secret,id=cairn,data=" + at.GetAuthPassword(),
		Options: fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s,user=%s,password-secret=cairn",
			at.GetTargetPortal(), at.GetTargetIqn(), at.GetTargetLun(), initiator, at.GetAuthUsername()),
		Secret: at.GetAuthPassword(),
	}
}

// Write copies an image to the volume, which has the given size.
func (d Disk) Write(ctx context.Context, image *diskimage.Image, size int64) error {
	const sector = diskimage.SectorSize
	if d.url == "" {
		padded := (image.Size + sector - 1) / sector * sector
		if padded > size {
			return fmt.Errorf("iSCSI serves complete sectors, and the image ends inside one; pass --size %d: %w", padded, cairn.ErrInvalid)
		}
		return image.CopyTo(ctx, d.Disk, padded)
	}
	tail, err := image.TrailingPartialSector()
	if err != nil {
		return err
	}
	aligned := image.Size - int64(len(tail))
	if err := image.CopyTo(ctx, d.Disk, aligned); err != nil || len(tail) == 0 {
		return err
	}
	server, err := client.Dial(ctx, d.url, d.ca, diskTimeout)
	if err != nil {
		return err
	}
	// The server has already acknowledged the write, so a close error does not matter.
	defer func() { _ = server.Close() }()
	defer context.AfterFunc(ctx, func() { _ = server.Conn().Close() })()
	server.SetTimeout(tailTimeout)
	if err := server.Write(tail, aligned); err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("the server could not store the image: %v; for the pool and its free space, an operator can see: cairn pool list: %w", err, cairn.ErrPrecondition))
	}
	return nil
}
