package backup

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cairn-storage/cairn"
)

// volumeFile is the only file in the backup of a volume.
const volumeFile = "volume.raw"

// SaveVolume backs up the first b.Of.Size bytes of a device. It reads the device once, and restic
// stores only the new parts.
func (r *Repository) SaveVolume(ctx context.Context, b Backup, device string) (Backup, error) {
	file, err := os.Open(device)
	if err != nil {
		return Backup{}, fmt.Errorf("backup: %w", err)
	}
	defer file.Close()
	return r.saveDisk(ctx, b, file)
}

func (r *Repository) saveDisk(ctx context.Context, b Backup, file io.ReaderAt) (_ Backup, err error) {
	r.progress.setTotal(b.Of.Size)
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	ended := make(chan struct{})
	disk := &deviceReader{disk: io.NewSectionReader(file, 0, b.Of.Size), remaining: b.Of.Size, kill: kill, ended: ended}
	b, err = r.runBackup(ctx, b, resticCmd{args: []string{"--stdin", "--stdin-filename", volumeFile}, stdin: disk})
	close(ended)
	if why := context.Cause(ctx); err != nil && errors.Is(why, errRead) {
		err = why
	}
	return b, err
}

var errRead = errors.New("disk cannot be read to its end")

// deviceReader feeds a device to restic. Restic treats any end of its input as the end of the data,
// so on a read error or premature EOF the reader kills restic instead of committing a truncated
// backup.
type deviceReader struct {
	disk      io.Reader
	remaining int64
	kill      context.CancelCauseFunc
	ended     <-chan struct{}
}

// Read implements io.Reader.
func (s *deviceReader) Read(data []byte) (int, error) {
	n, err := s.disk.Read(data)
	s.remaining -= int64(n)
	switch {
	case n > 0:
		return n, nil
	case err == io.EOF && s.remaining == 0:
		return 0, io.EOF
	}
	s.kill(fmt.Errorf("%w: %w", errRead, err))
	<-s.ended
	return 0, err
}

// RestoreVolume writes a backup to a device, which must contain only zeros.
func (r *Repository) RestoreVolume(ctx context.Context, id, device string, size int64) error {
	return r.copyToDisk(ctx, id, device, size, &sparseWriter{})
}

// copyToDisk is like RestoreVolume. The caller may set the overwrite and to fields of disk.
func (r *Repository) copyToDisk(ctx context.Context, id, device string, size int64, disk *sparseWriter) error {
	b, err := r.findBackup(ctx, id)
	if err != nil {
		return err
	}
	if size < b.Of.Size {
		return fmt.Errorf("backup %s: has %s, which does not fit into %s: %w", id, cairn.FormatSize(b.Of.Size), cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	r.progress.setTotal(b.Of.Size)
	file, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("backup %s: %w", id, err)
	}
	disk.from, disk.progress, disk.old = file, r.progress, make([]byte, sparseBlock)
	if disk.to == nil {
		disk.to = file
	}
	if verified, ok := disk.to.(io.ReaderAt); ok {
		disk.from = verified
	}
	// Only a write of a whole block replaces a damaged one.
	aligned := bufio.NewWriterSize(disk, sparseBlock)
	if _, err = r.runRestic(ctx, resticCmd{args: []string{"dump", "--no-lock", b.ID, "/" + volumeFile}, stdout: aligned}); err == nil {
		err = aligned.Flush()
	}
	if err == nil && disk.offset != b.Of.Size {
		err = fmt.Errorf("backup %s: is incomplete: it has %d bytes of %d; use another one: %w", id, disk.offset, b.Of.Size, cairn.ErrCorrupt)
	}
	return errors.Join(err, file.Sync(), file.Close())
}

const sparseBlock = 64 << 10

// sparseWriter writes to a file, and skips the blocks that would not change. That preserves holes,
// and the blocks that the file shares with its snapshots.
type sparseWriter struct {
	overwrite bool   // false if the file contains only zeros
	old       []byte // buffer for a block of the file
	from      io.ReaderAt
	to        io.WriterAt // changes the file
	offset    int64
	progress  *progress
}

// Write implements io.Writer.
func (h *sparseWriter) Write(data []byte) (written int, err error) {
	for len(data) > 0 {
		part := data[:min(len(data), sparseBlock)]
		old := h.old[:len(part)]
		var readErr error
		if h.overwrite {
			_, readErr = h.from.ReadAt(old, h.offset)
		}
		if readErr != nil || !bytes.Equal(part, old) {
			if _, err := h.to.WriteAt(part, h.offset); err != nil {
				return written, err
			}
		}
		h.offset, written, data = h.offset+int64(len(part)), written+len(part), data[len(part):]
	}
	h.progress.reportBytesDone(h.offset)
	return written, nil
}
