package cli

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// diskTimeout limits the handshake with an NBD server. tailTimeout limits the write of an image's
// last, partial sector.
const (
	diskTimeout = 10 * time.Second
	// This timeout is long because the server may flush gigabytes before it acknowledges the write.
	tailTimeout = 30 * time.Minute
)

// attachedDisk is a volume that is attached temporarily for an import or export.
type attachedDisk struct {
	diskimage.Disk
	url string // NBD URL of the volume; empty for iSCSI
	ca  *x509.CertPool
}

// runVolumeImportOrExport runs an import or export task. While the volume is attached, it calls the
// use function to copy the data.
func (r *runner) runVolumeImportOrExport(ctx context.Context, ref string, task *pb.Task, use func(context.Context, attachedDisk) error) error {
	err := r.client.Transfer(ctx, task, func(ctx context.Context, attachment *pb.Attachment) error {
		at := attachment.GetConnection().GetData()
		if attachment.GetConnection().GetDriverVolumeType() == string(cairn.ProtocolISCSI) {
			return use(ctx, attachedDisk{Disk: newISCSIDisk(at, attachment.GetInitiator())})
		}
		disk := attachedDisk{url: attachmentURL(attachment), ca: x509.NewCertPool()}
		disk.ca.AppendCertsFromPEM(r.config.CA)
		// Connect qemu-img through a local tunnel that handles TLS. To use TLS itself, qemu-img
		// would need the CA in a temporary directory, which a killed command would leave behind.
		tunnel, err := client.OpenTunnel(ctx, at.GetTargetPortal(), disk.ca, diskTimeout)
		if err != nil {
			return err
		}
		disk.Options, disk.Secret = fmt.Sprintf("driver=nbd,host=127.0.0.1,port=%d,export=%s", tunnel.Port(), at.GetExportName()), at.GetExportName()
		err = use(ctx, disk)
		if unreachable := tunnel.Close(); unreachable != nil {
			return preconditionf("cannot reach the NBD port %s: %v; check the firewalls in between", at.GetTargetPortal(), unreachable)
		}
		return err
	})
	switch {
	case errors.Is(err, cairn.ErrTimeout):
		return fmt.Errorf("%s: %w; repeat the command", ref, err)
	case err != nil:
		return fmt.Errorf("%s: %w", ref, err)
	}
	return nil
}

// explainOldServerError replaces gRPC's "unknown method" error with advice to finish the upgrade.
func explainOldServerError(err error) error {
	if err != nil && strings.Contains(err.Error(), "unknown method") {
		return &messageError{"import and export of volumes: need this version on every node; finish the upgrade, or use the previous client", cairn.ErrUpgrade}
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

// writeImage copies an image to a new volume of the given size. The volume must read as zeros.
func (d attachedDisk) writeImage(ctx context.Context, image *diskimage.Image, size int64) error {
	const sector = diskimage.SectorSize
	if d.url == "" {
		padded := (image.Size + sector - 1) / sector * sector
		if padded > size {
			return usagef("iSCSI serves complete sectors, and the image ends inside one; pass --size %d", padded)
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
		return cmp.Or(ctx.Err(), preconditionf("the server could not store the image: %v; check the pool and its free space with: cairn pool list", err))
	}
	return nil
}
