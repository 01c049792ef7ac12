package cli

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// flushTimeout bounds the last flush of an import. The server may have cached gigabytes.
const flushTimeout = 30 * time.Minute

// attachedDisk is a volume that is attached to this command.
type attachedDisk struct {
	diskimage.Disk
	ref  string
	size int64
	url  string // for NBD; empty for iSCSI
	ca   *x509.CertPool
}

// withVolume attaches the volume to this command while use runs.
func (r *request) withVolume(ctx context.Context, volume *pb.Share, level cairn.AccessLevel, use func(disk attachedDisk) error) (err error) {
	host := fmt.Sprintf("qemu-img-%d", r.Now().UnixNano()) // another name than this machine's, whose own attachment stays as it is
	initiator := "iqn.2026-12.io.github.cairn-storage:" + host
	attachment, err := r.attach(ctx, &pb.AttachVolumeRequest{Volume: volume.GetId(), Host: host, Level: string(level), Initiator: initiator})
	if attachment != nil || ctx.Err() != nil { // an interrupted request may have been committed
		defer func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
			defer cancel()
			if _, detaching := r.detach(ctx, volume, host); detaching != nil && attachment != nil {
				err = errors.Join(err, detaching)
			}
		}()
	}
	if err != nil {
		return err
	}
	disk := attachedDisk{ref: shareRef(volume), size: volume.GetSize()}
	if to := attachment.GetConnection(); to.GetDriverVolumeType() == string(cairn.ProtocolISCSI) {
		disk.Disk = iscsiDisk(to.GetData(), initiator)
		return use(disk)
	}
	dir, err := os.MkdirTemp("", "cairn-ca-")
	if err != nil {
		return fmt.Errorf("certificate of the cluster: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := os.WriteFile(filepath.Join(dir, "ca-cert.pem"), r.config.CA, 0o600); err != nil {
		return fmt.Errorf("certificate of the cluster: %w", err)
	}
	at, err := url.Parse(attachmentURL(attachment))
	if err != nil {
		return fmt.Errorf("%s: %w", shareRef(volume), err)
	}
	export := strings.TrimPrefix(at.Path, "/")
	disk.Disk = diskimage.Disk{
		Object:  "tls-creds-x509,id=cairn,endpoint=client,dir=" + diskimage.Escape(dir),
		Options: fmt.Sprintf("driver=nbd,host=%s,port=%s,export=%s,tls-creds=cairn", at.Hostname(), at.Port(), export),
		Secret:  export,
	}
	disk.url, disk.ca = at.String(), x509.NewCertPool()
	disk.ca.AppendCertsFromPEM(r.config.CA)
	return use(disk)
}

// iscsiDisk is for a QEMU with its iSCSI driver, which Debian has in a package of its own.
func iscsiDisk(at *pb.ConnectionData, initiator string) diskimage.Disk {
	return diskimage.Disk{
		Object: "secret,id=cairn,data=" + at.GetAuthPassword(),
		Options: fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s,user=%s,password-secret=cairn",
			at.GetTargetPortal(), at.GetTargetIqn(), at.GetTargetLun(), initiator, at.GetAuthUsername()),
		Secret: at.GetAuthPassword(),
	}
}

// fill copies an image to a new volume, and returns when the data is durable. Every pool driver
// creates volumes that read as zeros.
func (d attachedDisk) fill(ctx context.Context, image *diskimage.Image) error {
	const sector = diskimage.SectorSize
	if d.url == "" {
		padded := (image.Size + sector - 1) / sector * sector
		if padded > d.size {
			return usagef("%s: iSCSI serves complete sectors, and the image ends inside one; pass --size %d", d.ref, padded)
		}
		// A target reports a failed flush only once, and qemu-img would ignore that report.
		return image.CopyTo(ctx, d.Disk, padded, diskimage.WriteThrough)
	}
	// This connection is open before the first write. If its flush succeeds, the server has neither
	// restarted nor failed another flush since then.
	server, err := client.Dial(ctx, d.url, d.ca, 10*time.Second)
	if err != nil {
		return fmt.Errorf("%s: %w", d.ref, err)
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { _ = server.Conn().Close() })()
	tail, err := image.Tail()
	if err != nil {
		return err
	}
	aligned := image.Size - int64(len(tail))
	if err := image.CopyTo(ctx, d.Disk, aligned, diskimage.WriteBack); err != nil {
		return err
	}
	server.SetTimeout(flushTimeout)
	if len(tail) > 0 {
		err = server.Write(tail, aligned)
	}
	if err == nil {
		err = server.Flush()
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return refusef("%s: the server could not store the image: %v; check the pool and its free space with: cairn pool list", d.ref, err)
	}
	return nil
}
