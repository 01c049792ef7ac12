package imagecopy

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// maxCopies limits the reimages that run concurrently, and separately the other copies.
	maxCopies = 4
	// reservedBytes is the space that copies leave free, because the file system may also hold the
	// Raft log. Between two checks, the copies write much less than that.
	reservedBytes      = 1 << 30
	spaceCheckInterval = 50 * time.Millisecond
)

// Spool copies tenants' images on a storage node, through temporary files in one directory.
type Spool struct {
	dir   string
	roots func() *x509.CertPool
	slots chan struct{}
	// Reimages have their own slots, because Nova fails a rebuild that waits for other copies.
	reimageSlots chan struct{}
}

// NewSpool returns a spool. roots returns the cluster's current CAs.
func NewSpool(dir string, roots func() *x509.CertPool) *Spool {
	return &Spool{dir, roots, make(chan struct{}, maxCopies), make(chan struct{}, maxCopies)}
}

// Import writes the image that open returns to a volume of the given size. It reads the image to
// its end before it writes anything. format is raw or qcow2.
func (s *Spool) Import(ctx context.Context, to *pb.Attachment, size int64, hasData bool, format string, open func(context.Context) (io.ReadCloser, error)) error {
	slots := s.slots
	if hasData {
		slots = s.reimageSlots
	}
	return withSlot(ctx, slots, func() error {
		var image *diskimage.Image
		err := s.whileSpaceIsFree(ctx, func(ctx context.Context) error {
			in, err := open(ctx)
			if err != nil {
				return err
			}
			defer in.Close()
			image, err = diskimage.OpenUntrusted(ctx, in, format, size, s.dir)
			return err
		})
		if err != nil {
			return err
		}
		defer image.Close()
		if err := checkSectorSize(ctx, image, to); err != nil {
			return err
		}
		if hasData { // Leave nothing of the old disk, such as its secrets or its backup GPT.
			if err := image.Pad(size); err != nil {
				return err
			}
		}
		return WithDisk(ctx, to, s.roots(), func(disk Disk) error {
			disk.HasData = hasData
			return disk.Write(ctx, image, size)
		})
	})
}

// checkSectorSize rejects an image whose sectors are larger than the volume's. It accepts smaller
// ones, because Nova's guests see 512 bytes on any volume.
func checkSectorSize(ctx context.Context, image *diskimage.Image, to *pb.Attachment) error {
	size, err := image.DetectSectorSize(ctx)
	if err == nil && size > max(to.GetSectorSize(), cairn.DefaultSectorSize) {
		return fmt.Errorf("image: is partitioned for %d-byte sectors, which the volume does not have; create a volume whose type has %s=%[1]d: %[3]w", size, cairn.SpecSectorSize, cairn.ErrInvalid)
	}
	return err
}

// Export converts a volume of the given size to a format of qemu-img, and passes the image to send.
func (s *Spool) Export(ctx context.Context, from *pb.Attachment, size int64, format string, send func(*io.SectionReader) error) error {
	return withSlot(ctx, s.slots, func() error {
		image, err := diskimage.NewExport(filepath.Join(s.dir, from.GetId()), format)
		if err != nil {
			return err
		}
		defer image.Close()
		err = s.whileSpaceIsFree(ctx, func(ctx context.Context) error {
			return WithDisk(ctx, from, s.roots(), func(disk Disk) error { return image.CopyFrom(ctx, disk.Disk, size) })
		})
		if err != nil {
			return err
		}
		content, err := image.Content()
		if err != nil {
			return err
		}
		return send(content)
	})
}

func withSlot(ctx context.Context, slots chan struct{}, run func() error) error {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return run()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// whileSpaceIsFree runs write, and stops it before it fills the directory's file system. A check in
// advance cannot do that, because the files are sparse.
func (s *Spool) whileSpaceIsFree(ctx context.Context, write func(context.Context) error) error {
	if err := s.checkSpace(); err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		for tick := time.Tick(spaceCheckInterval); ; {
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
			if err := s.checkSpace(); err != nil {
				stop(err)
			}
		}
	}()
	err := write(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (s *Spool) checkSpace() error {
	var stat unix.Statfs_t
	if err := unix.Statfs(s.dir, &stat); err != nil {
		return fmt.Errorf("image directory %s: %w", s.dir, err)
	}
	if stat.Bavail*uint64(stat.Bsize) < reservedBytes {
		return fmt.Errorf("image directory: has less than %s free; an operator must enlarge openstack.glance.dir: %w", cairn.FormatSize(reservedBytes), cairn.ErrNoSpace)
	}
	return nil
}
