package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cairn-storage/cairn"
)

// volumeName is the only file in the backup of a volume.
const volumeName = "volume.raw"

// SaveVolume backs up a disk of b.Of.Size bytes, which is read once, and of which only new parts are stored.
func (r *Repository) SaveVolume(ctx context.Context, b Backup, device string) (Backup, error) {
	file, err := os.Open(device)
	if err != nil {
		return Backup{}, fmt.Errorf("backup: %w", err)
	}
	defer file.Close()
	r.progress.expect(b.Of.Size)
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	ended := make(chan struct{})
	disk := &source{disk: io.NewSectionReader(file, 0, b.Of.Size), left: b.Of.Size, kill: kill, ended: ended}
	b, err = r.save(ctx, b, restic{args: []string{"--stdin", "--stdin-filename", volumeName}, stdin: disk})
	close(ended)
	if why := context.Cause(ctx); err != nil && errors.Is(why, errRead) {
		err = why
	}
	return b, err
}

var errRead = errors.New("disk cannot be read to its end")

// source is a disk for restic, which takes the end of what it reads for the end of the disk. So it is killed where that is wrong.
type source struct {
	disk  io.Reader
	left  int64
	kill  context.CancelCauseFunc
	ended <-chan struct{}
}

// Read implements io.Reader.
func (s *source) Read(data []byte) (int, error) {
	n, err := s.disk.Read(data)
	s.left -= int64(n)
	switch {
	case n > 0:
		return n, nil
	case err == io.EOF && s.left == 0:
		return 0, io.EOF
	}
	s.kill(fmt.Errorf("%w: %w", errRead, err))
	<-s.ended
	return 0, err
}

// RestoreVolume writes a backup to a disk that has nothing but zeros.
func (r *Repository) RestoreVolume(ctx context.Context, id, device string, size int64) error {
	b, err := r.find(ctx, id)
	if err != nil {
		return err
	}
	if size < b.Of.Size {
		return fmt.Errorf("backup %s: has %s, which does not fit into %s: %w", id, cairn.FormatSize(b.Of.Size), cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	r.progress.expect(b.Of.Size)
	file, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("backup %s: %w", id, err)
	}
	disk := &holes{file: file, progress: r.progress}
	_, err = r.run(ctx, restic{args: []string{"dump", "--no-lock", b.ID, "/" + volumeName}, stdout: disk})
	if err == nil && disk.at != b.Of.Size {
		err = fmt.Errorf("backup %s: is incomplete: it has %d bytes of %d; use another one: %w", id, disk.at, b.Of.Size, cairn.ErrCorrupt)
	}
	return errors.Join(err, file.Sync(), file.Close())
}

// holes writes what is not zero.
type holes struct {
	file     *os.File
	at       int64
	progress *progress
}

// Write implements io.Writer.
func (h *holes) Write(data []byte) (written int, err error) {
	const block = 64 << 10
	for len(data) > 0 {
		part := data[:min(len(data), block)]
		if len(bytes.Trim(part, "\x00")) > 0 {
			if _, err := h.file.WriteAt(part, h.at); err != nil {
				return written, err
			}
		}
		h.at, written, data = h.at+int64(len(part)), written+len(part), data[len(part):]
	}
	h.progress.advance(h.at)
	return written, nil
}
