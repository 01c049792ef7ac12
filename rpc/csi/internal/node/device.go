package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// growthTimeout is how long a device may take to adopt a new size.
const growthTimeout = 45 * time.Second

// blockDevice is the state of a device whose first and last bytes could be read.
type blockDevice struct {
	path       string
	number     uint64
	size       int64
	isReadOnly bool
	head, tail []byte
}

// readDevice reads up to length bytes at each end of a device. It bypasses the page cache, so it
// fails if the device is dead.
func readDevice(path string, length int64) (d blockDevice, err error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return d, err
	}
	defer file.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return d, fmt.Errorf("%s: %w", path, err)
	}
	readOnly, err := unix.IoctlGetUint32(int(file.Fd()), unix.BLKROGET)
	if err != nil {
		return d, fmt.Errorf("%s: %w", path, err)
	}
	d = blockDevice{path: path, number: stat.Rdev, isReadOnly: readOnly != 0}
	if d.size, err = file.Seek(0, io.SeekEnd); err != nil || d.size == 0 {
		return d, fmt.Errorf("%s: is disconnected: %w", path, unix.EIO)
	}
	length = min(length, d.size)
	buffer, err := unix.Mmap(-1, 0, int(length), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // O_DIRECT needs alignment.
	if err != nil {
		return d, fmt.Errorf("%s: %w", path, err)
	}
	defer func() { _ = unix.Munmap(buffer) }()
	for part, offset := range map[*[]byte]int64{&d.head: 0, &d.tail: d.size - length} {
		if _, err := file.ReadAt(buffer, offset); err != nil {
			return d, err
		}
		*part = append([]byte(nil), buffer...)
	}
	return d, nil
}

// probeDevice is readDevice with a deadline.
func (s *Service) probeDevice(ctx context.Context, path string, length int64) (blockDevice, error) {
	result, err := s.probe(ctx, fmt.Sprint("read ", path, " ", length), path, func() (any, error) { return readDevice(path, length) })
	device, _ := result.(blockDevice)
	return device, err
}

// findDevice returns the device of a volume if it works.
func (s *Service) findDevice(ctx context.Context, volume string) (blockDevice, error) {
	path, err := attach.Find(volume)
	if err != nil {
		return blockDevice{}, err
	}
	if path == "" {
		return blockDevice{}, fmt.Errorf("volume %s: has no device on this node: %w", volume, unix.ENODEV)
	}
	return s.probeDevice(ctx, path, 4096)
}

// findAttachment returns this node's attachment of a volume, with its secrets.
func (s *Service) findAttachment(ctx context.Context, volume *pb.Share) (*pb.Attachment, error) {
	response, err := s.Cluster.API().Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId()})
	if err != nil {
		return nil, err
	}
	for _, attachment := range response.GetAttachments() {
		switch {
		case attachment.GetHost() != s.ID || cairn.RuleState(attachment.GetState()).Denied():
		case attachment.GetConnection() == nil:
			return nil, fmt.Errorf("volume %s: is not being served; see cairn why volume/%[1]s: %w", volume.GetName(), cairn.ErrUnavailable)
		default:
			return attachment, nil
		}
	}
	return nil, fmt.Errorf("volume %s: is not attached to node %s; Kubernetes attaches it again within a minute: %w", volume.GetName(), s.ID, cairn.ErrPrecondition)
}

// connectDevice returns the device of an attachment, and creates it if necessary.
func (s *Service) connectDevice(ctx context.Context, attachment *pb.Attachment) (string, error) {
	if err := s.clearReadOnlyFlag(ctx, attachment.GetVolume()); err != nil { // A failed device is replaced.
		return "", err
	}
	device, err := s.Host.connect(ctx, attachment)
	if err != nil {
		return "", explainInUse(attachment.GetVolume(), err)
	}
	return device, checkNoHolder(device)
}

// checkNoHolder returns an error if another device, such as a multipath map, is built on a device.
func checkNoHolder(device string) error {
	holders, err := os.ReadDir(filepath.Join("/sys/class/block", filepath.Base(device), "holders"))
	if err != nil || len(holders) == 0 {
		return err
	}
	return fmt.Errorf("%s: is %w by %s; if that is a multipath map, exclude Cairn's disks in /etc/multipath.conf and run multipath -F",
		device, cairn.ErrInUse, holders[0].Name())
}

// explainInUse adds the remedy if err means that a volume's failed device is still mounted.
func explainInUse(volume string, err error) error {
	if errors.Is(err, cairn.ErrInUse) {
		return fmt.Errorf("volume %s: has failed on this node, and is still %w; delete the node's pods that use it", volume, cairn.ErrInUse)
	}
	return err
}

// growDevice waits until the device of a volume has at least that size.
func (s *Service) growDevice(ctx context.Context, volume string, size int64) (blockDevice, error) {
	deadline := time.Now().Add(growthTimeout)
	for interval := 20 * time.Millisecond; ; interval = min(2*interval, time.Second) {
		device, err := s.findDevice(ctx, volume)
		switch {
		case err != nil || device.size >= size:
			return device, err
		case time.Now().After(deadline):
			return device, fmt.Errorf("%s: still has %s instead of %s: %w", device.path, cairn.FormatSize(device.size), cairn.FormatSize(size), cairn.ErrTimeout)
		}
		plugin.Step(ctx, "waiting for %s to grow", device.path)
		if err := attach.Refresh(volume, device.path); err != nil {
			return device, err
		}
		time.Sleep(interval)
	}
}
