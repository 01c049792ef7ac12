package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup/internal/pieces"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// volumeFile is the only file in a backup of a volume that has no pieces.
const volumeFile = "volume.raw"

// SaveVolume backs up the first b.Of.Size bytes of a device. It reads the device once, and restic
// stores only the new parts.
func (r *Repository) SaveVolume(ctx context.Context, b Backup, device string) (Backup, error) {
	disk, err := volume.ReadPlain(device)
	if err != nil {
		return Backup{}, fmt.Errorf("backup: %w", err)
	}
	defer disk.Close()
	return r.saveDisk(ctx, b, volume.NewReader(ctx, disk))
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

// copyToDisk is like RestoreVolume. The caller may set overwrite, zeroesRest, to and the checkpoint of disk.
func (r *Repository) copyToDisk(ctx context.Context, id, device string, size int64, disk *sparseWriter) (err error) {
	b, err := r.findBackup(ctx, id)
	if err != nil {
		return err
	}
	if size < b.Of.Size {
		return fmt.Errorf("backup %s: has %s, which does not fit into %s: %w", id, cairn.FormatSize(b.Of.Size), cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	disk.progress = r.progress
	if _, isDevice := disk.to.(block.Device); !isDevice {
		plain, openErr := volume.WritePlain(device)
		if openErr != nil {
			return fmt.Errorf("backup %s: %w", id, openErr)
		}
		defer func() { err = errors.Join(err, plain.Flush(ctx), plain.Close()) }()
		if disk.old = plain; disk.to == nil {
			disk.to = block.File{Context: ctx, Device: plain}
		}
	}
	if own, ok := disk.to.(block.Reader); ok {
		disk.old = own
	}
	restore := r.restoreStream
	if disk.ctx = ctx; b.hasPieces {
		restore = r.restorePieces
	}
	if err := restore(ctx, b, disk); err != nil || !disk.zeroesRest || size == b.Of.Size {
		return err
	}
	// A partition table or a signature at the end of the volume would contradict the restored data.
	return disk.zero(block.Ranges{{Start: b.Of.Size, End: size}})
}

func (r *Repository) restoreStream(ctx context.Context, b Backup, disk *sparseWriter) error {
	r.progress.setTotal(b.Of.Size)
	// Only a write of a whole block replaces a damaged one.
	aligned := bufio.NewWriterSize(io.NewOffsetWriter(disk, 0), sparseBlock)
	if err := r.dump(ctx, b, "/"+volumeFile, aligned); err != nil {
		return err
	}
	if err := aligned.Flush(); err != nil {
		return err
	}
	if done := disk.done.Load(); done != b.Of.Size {
		return fmt.Errorf("backup %s: is incomplete: it has %d bytes of %d; use another one: %w", b.ID, done, b.Of.Size, cairn.ErrCorrupt)
	}
	return nil
}

// dump writes a file of a backup, or a directory as a tar archive.
func (r *Repository) dump(ctx context.Context, b Backup, path string, to io.Writer) error {
	_, err := r.runRestic(ctx, resticCmd{args: []string{"dump", "--no-lock", b.ID, path}, stdout: to})
	return err
}

const sparseBlock = 64 << 10

// sparseWriter writes to a file, and skips the blocks that would not change. That preserves holes,
// and the blocks that the file shares with its snapshots. It is safe for concurrent use.
type sparseWriter struct {
	ctx       context.Context
	overwrite bool         // false if the file contains only zeros
	old       block.Reader // reads the file if overwrite is set
	to        io.WriterAt  // changes the file
	done      atomic.Int64
	progress  *progress

	zeroesRest bool // true if the file must have zeros beyond the backup's size

	checkpoint     string             // of an earlier attempt, or ""
	saveCheckpoint func(string) error // may be nil
}

// commit makes the data durable, and then saves a checkpoint.
func (h *sparseWriter) commit(checkpoint string) error {
	if h.saveCheckpoint == nil {
		return nil
	}
	if to, ok := h.to.(block.Device); ok {
		if err := to.Flush(h.ctx); err != nil {
			return err
		}
	}
	return h.saveCheckpoint(checkpoint)
}

// WriteAt implements io.WriterAt.
func (h *sparseWriter) WriteAt(data []byte, offset int64) (int, error) {
	if err := h.update(data, offset); err != nil {
		return 0, err
	}
	h.progress.reportBytesDone(h.done.Add(int64(len(data))))
	return len(data), nil
}

// update joins adjacent blocks, because a synchronous volume would log small writes.
func (h *sparseWriter) update(data []byte, offset int64) error {
	var changed block.Ranges
	buffer := make([]byte, sparseBlock)
	for r := range (block.Ranges{{End: int64(len(data))}}).Pieces(sparseBlock) {
		old := buffer[:r.Len()]
		if h.overwrite && h.old.Read(h.ctx, old, offset+r.Start) != nil || !bytes.Equal(data[r.Start:r.End], old) {
			changed = block.AppendRange(changed, r)
		}
	}
	for r := range changed.Pieces(maxWrite) {
		if _, err := h.to.WriteAt(data[r.Start:r.End], offset+r.Start); err != nil {
			return err
		}
	}
	return nil
}

// maxWrite limits the work that one write gives a mirror.
const maxWrite = 1 << 20

// zero erases what the file has in the holes of a backup.
func (h *sparseWriter) zero(holes block.Ranges) error {
	if !h.overwrite {
		return nil
	}
	zeros := make([]byte, maxWrite)
	for hole := range holes.Pieces(pieces.SearchStep) {
		data, err := h.old.Extents(h.ctx, hole)
		if err != nil {
			return err
		}
		for r := range block.Union(data).Within(hole).Pieces(maxWrite) {
			if err := cmp.Or(h.update(zeros[:r.Len()], r.Start), h.ctx.Err()); err != nil {
				return err
			}
		}
	}
	return nil
}
