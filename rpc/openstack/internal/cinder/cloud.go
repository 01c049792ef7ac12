package cinder

import (
	"context"
	"io"
	"log/slog"
	"net/http"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn/rpc/internal/transfers"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/keystone"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ImageCopier moves the data of images. Its formats have qemu-img's names.
type ImageCopier interface {
	// Import writes a raw or qcow2 image to a volume of the given size, and zeros to the rest. It
	// writes nothing unless it has read the whole image.
	Import(ctx context.Context, to *pb.Attachment, size int64, hasData bool, format string, open func(context.Context) (io.ReadCloser, error)) error
	// Export converts a volume of the given size, and passes the image to send.
	Export(ctx context.Context, from *pb.Attachment, size int64, format string, send func(*io.SectionReader) error) error
}

// Cloud connects Cinder to Glance and Nova. It must not be copied.
type Cloud struct {
	// GlanceURL replaces the image service of the caller's catalog, if it is not empty.
	GlanceURL   string
	GlanceHTTP  *http.Client
	Copier      ImageCopier
	ImageCache  func() grpc.ClientConnInterface // has an administrator's rights, only for cacheImage
	Transfers   transfers.Host
	Keystone    *keystone.External       // nil without an external Keystone
	Account     *keystone.ServiceAccount // nil without an external Keystone
	IsUpgrading func() bool              // see openstack.Config
	Logger      *slog.Logger
}
