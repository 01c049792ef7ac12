package cli

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/imagecopy"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// runVolumeImportOrExport runs an import or export task. While the volume is attached, it calls the
// use function to copy the data.
func (r *runner) runVolumeImportOrExport(ctx context.Context, ref string, task *pb.Task, use func(context.Context, imagecopy.Disk) error) error {
	ca := x509.NewCertPool()
	ca.AppendCertsFromPEM(r.config.CA)
	err := r.client.Transfer(ctx, task, func(ctx context.Context, attachment *pb.Attachment) error {
		return imagecopy.WithDisk(ctx, attachment, ca, func(disk imagecopy.Disk) error { return use(ctx, disk) })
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
