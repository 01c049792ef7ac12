package proxmox

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Streams have Proxmox's format raw+size: the size in 8 bytes, little-endian, and then the data.

const (
	chunkSize = 1 << 20
	// stepTimeout bounds each step of a transfer, which as a whole has no deadline.
	stepTimeout = 2 * time.Minute
	// sweepTimeout is the part of a status poll in which it cleans up. The next poll continues.
	sweepTimeout = 500 * time.Millisecond
	exportSuffix = ".export"
)

// importDisk uses an import task, so that the cluster deletes the volume if this process dies.
func (p *Plugin) importDisk(ctx context.Context) (_ string, err error) {
	var size int64
	if err := binary.Read(p.Stdin, binary.LittleEndian, &size); err != nil {
		return "", fmt.Errorf("import: the stream has no header: %w", err)
	}
	if err := cairn.CheckSize(size); err != nil {
		return "", fmt.Errorf("import: the stream is not in the format raw+size: %w", err)
	}
	start := func() (*pb.ImportVolumeResponse, error) {
		return p.API.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{
			Name: p.volumeName(p.Disk), Size: roundToSectors(size), Type: p.Type, Protocol: string(p.Protocol),
		})
	}
	resp, err := start()
	if errors.Is(err, cairn.ErrExists) && p.CanRename {
		kind, _, _ := strings.Cut(p.Disk, "-")
		p.Guest = ownerOf(p.Disk)
		if p.Disk, err = p.findFreeName(ctx, kind); err == nil {
			resp, err = start()
		}
	}
	if err != nil {
		return "", err
	}
	err = p.API.Transfer(ctx, resp.GetTask(), func(ctx context.Context, a *pb.Attachment) error { return p.writeVolume(ctx, a, size) })
	if err != nil || !isTemplate(p.Disk) {
		return p.Disk, err
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := p.createSnapshot(ctx, resp.GetVolume().GetId(), templateSnapshot); err != nil {
		return "", p.discard(ctx, resp.GetVolume().GetId(), err)
	}
	return p.Disk, nil
}

// writeVolume copies the stream to a new volume.
func (p *Plugin) writeVolume(ctx context.Context, attachment *pb.Attachment, size int64) error {
	ca := x509.NewCertPool()
	ca.AppendCertsFromPEM(p.CA) // The client has validated it.
	c, err := connector.For(attachment)
	if err != nil {
		return fmt.Errorf("%s: %w", p.Disk, err)
	}
	err = c.WithWriter(ctx, attachment, ca, func(write connector.WriteFunc) error { return copyStream(ctx, write, p.Stdin, size) })
	if err != nil {
		return fmt.Errorf("import of %s: %w", p.Disk, err)
	}
	return nil
}

// copyStream omits chunks of zeros, and fills the last sector with zeros.
func copyStream(ctx context.Context, write connector.WriteFunc, stream io.Reader, size int64) error {
	buffer, zeros := make([]byte, chunkSize), make([]byte, chunkSize)
	for offset := int64(0); offset < size; offset += chunkSize {
		n, err := io.ReadFull(stream, buffer[:min(chunkSize, size-offset)])
		if err != nil {
			return fmt.Errorf("the stream ends after %d of %d bytes: %w", offset+int64(n), size, err)
		}
		chunk := buffer[:roundToSectors(int64(n))]
		if clear(chunk[n:]); !bytes.Equal(chunk, zeros[:len(chunk)]) {
			err = write(chunk, offset)
		}
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// exportDisk reads a local device, which unlike an export task also works for a disk that is active.
func (p *Plugin) exportDisk(ctx context.Context) (err error) {
	link := p.linkPath(p.Snapshot)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
		defer cancel()
		if err := p.endExport(ctx, link); err != nil {
			p.Notef("%s: remains active until a later status poll: %v", p.Disk, err)
		}
	}()
	activation, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var device *os.File
	if err := p.activate(activation, func() (err error) { device, err = os.Open(link); return err }); err != nil {
		return err
	}
	defer device.Close()
	size, err := device.Seek(0, io.SeekEnd)
	if err == nil {
		err = binary.Write(p.Stdout, binary.LittleEndian, size)
	}
	for offset, buffer := int64(0), make([]byte, chunkSize); err == nil && offset < size; offset += chunkSize {
		chunk := buffer[:min(chunkSize, size-offset)]
		if _, err = device.ReadAt(chunk, offset); err == nil {
			_, err = p.Stdout.Write(chunk)
		}
		err = errors.Join(err, ctx.Err())
	}
	return err
}

// exportMarker returns the path of a file that exists while only exports need a link.
func exportMarker(link string) string { return filepath.Join(runDir, filepath.Base(link)+exportSuffix) }

// endExport deactivates a disk that only exports have activated, unless one still has it open.
func (p *Plugin) endExport(ctx context.Context, link string) error {
	return withLock(ctx, filepath.Base(link), func() error {
		if _, err := os.Stat(exportMarker(link)); errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return err
		}
		id, err := readLink(link)
		if err != nil {
			return err
		}
		if id == "" {
			return os.Remove(exportMarker(link))
		}
		if err := checkClosed(id); errors.Is(err, cairn.ErrInUse) {
			return nil
		} else if err != nil {
			return err
		}
		// An export writes nothing, and a flush could outlast the status poll.
		if err := attach.DisconnectWithoutFlush(ctx, id); err != nil {
			return err
		}
		return p.release(ctx, link, id)
	})
}

// endKilledExports only logs what it cannot deactivate, because the storage still works.
func (p *Plugin) endKilledExports(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	markers, err := filepath.Glob(exportMarker(p.volumeName("*")))
	for _, marker := range markers {
		name := strings.TrimSuffix(filepath.Base(marker), exportSuffix)
		if err := p.endExport(ctx, filepath.Join(linkDir, name)); err != nil {
			p.Notef("%s: remains active until a later status poll: %v", name, err)
		}
	}
	return err
}
