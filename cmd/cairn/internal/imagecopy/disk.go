// Package imagecopy copies disk images to and from the attachment of an import or export.
package imagecopy

import (
	"context"
	"crypto/x509"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	"github.com/cairn-storage/cairn/internal/connector"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Disk is an attached volume.
type Disk struct {
	diskimage.Disk
	SectorSize int64 // 0 if the volume has no fixed one
	protocol   cairn.Protocol
	writeTail  func(ctx context.Context, tail []byte, offset int64) error // see connector.Target
}

// WithDisk calls use with the volume of an attachment. ca verifies the volume's server.
func WithDisk(ctx context.Context, attachment *pb.Attachment, ca *x509.CertPool, use func(Disk) error) error {
	c, err := connector.For(attachment)
	if err != nil {
		return err
	}
	return c.WithTarget(ctx, attachment, ca, func(t connector.Target) error {
		return use(Disk{
			Disk:       diskimage.Disk{Options: t.Options, Object: t.Object, Secret: t.Secret},
			SectorSize: attachment.GetSectorSize(), protocol: c.Protocol, writeTail: t.WriteTail,
		})
	})
}

// Write copies an image to the volume, which has the given size.
func (d Disk) Write(ctx context.Context, image *diskimage.Image, size int64) error {
	const sector = diskimage.SectorSize
	if d.writeTail == nil {
		padded := (image.Size + sector - 1) / sector * sector
		if padded > size {
			return fmt.Errorf("%s serves complete sectors, and the image ends inside one; pass --size %d: %w", d.protocol.Traits().Title, padded, cairn.ErrInvalid)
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
	return d.writeTail(ctx, tail, aligned)
}
