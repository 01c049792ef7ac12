package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup/internal/pieces"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// fullReadInterval limits how long backups would repeat an error in the record of changes.
	fullReadInterval = 30 * 24 * time.Hour
	// maxDumps limits the processes of a restore, each of which has the repository's index in memory.
	maxDumps = 4
	// Each process restores about this much. Less is not worth its start, and more delays the checkpoints.
	minSplitBytes, maxSplitBytes = 4 << 30, 16 << 30
)

var errNoMount = errors.New("cannot mount a FUSE file system")

// savePieces backs up a volume without its holes. If the volume has a record of changes, restic reads
// only the pieces that have changed since the last backup.
func (r *Repository) savePieces(ctx context.Context, b Backup, disk drivers.VolumeReader) (Backup, error) {
	if disk.Size() < b.Of.Size {
		return Backup{}, fmt.Errorf("%w: it has %d of %d bytes", errRead, disk.Size(), b.Of.Size)
	}
	full, err := pieces.NewManifest(ctx, disk, b.Of.Size, b.At)
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", errRead, err)
	}
	if record, ok := disk.(pieces.ChangeRecord); ok && full.Mark != nil {
		if saved, err := r.saveChangedPieces(ctx, b, disk, full, record); !errors.Is(err, errNoParent) {
			return saved, err
		}
	}
	return r.runPiecesBackup(ctx, b, disk, full, "--force")
}

var errNoParent = errors.New("no earlier backup is usable")

func (r *Repository) saveChangedPieces(ctx context.Context, b Backup, disk io.ReaderAt, full *pieces.Manifest, record pieces.ChangeRecord) (Backup, error) {
	earlier, err := r.listRecent(ctx, b.Of.ID)
	if err != nil {
		return Backup{}, err
	}
	// The record of an old snapshot knows nothing about later backups.
	if earlier = slices.DeleteFunc(earlier, func(e Backup) bool { return !e.hasPieces || e.At.After(b.At) }); len(earlier) == 0 {
		return Backup{}, errNoParent
	}
	last := earlier[len(earlier)-1]
	// A damaged backup must not prevent the next one. Any lasting error also fails the full backup.
	parent, err := r.readManifest(ctx, last)
	if err != nil || b.At.Sub(parent.FullAt) >= fullReadInterval {
		return Backup{}, errNoParent
	}
	m, err := full.WithParent(ctx, parent, record)
	if err != nil {
		return Backup{}, fmt.Errorf("record of changes: %w", err)
	}
	saved, err := r.runPiecesBackup(ctx, b, disk, m, "--parent="+last.ID)
	// Restic reports a piece as unreadable if the repository's index lacks the parent's data.
	if errors.Is(err, cairn.ErrCorrupt) && !errors.Is(err, errRead) {
		return Backup{}, errNoParent
	}
	return saved, err
}

func (r *Repository) runPiecesBackup(ctx context.Context, b Backup, disk io.ReaderAt, m *pieces.Manifest, parentFlag string) (Backup, error) {
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	mount, err := pieces.NewMount(m, disk, func(err error) { kill(fmt.Errorf("%w: %w", errRead, err)) })
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", errNoMount, err)
	}
	defer mount.Close()
	b.hasPieces, b.IsEmpty = true, len(m.Offsets) == 0
	b, err = r.runBackup(ctx, b, resticCmd{mount: mount.Dir, args: []string{parentFlag, "."}})
	if why := context.Cause(ctx); errors.Is(why, errRead) {
		return Backup{}, why
	}
	b.Bytes = m.Data().Total()
	return b, err
}

func (r *Repository) readManifest(ctx context.Context, b Backup) (*pieces.Manifest, error) {
	var text bytes.Buffer
	if err := r.dump(ctx, b, "/"+pieces.ManifestFile, &text); err != nil {
		return nil, err
	}
	m, err := pieces.ParseManifest(text.Bytes())
	if err != nil {
		return nil, fmt.Errorf("backup %s: %w", b.ID, err)
	}
	if m.Size != b.Of.Size {
		return nil, fmt.Errorf("backup %s: its manifest has %d bytes, and its tag %d: %w", b.ID, m.Size, b.Of.Size, cairn.ErrCorrupt)
	}
	return m, nil
}

func (r *Repository) restorePieces(ctx context.Context, b Backup, disk *sparseWriter) error {
	m, err := r.readManifest(ctx, b)
	if err != nil {
		return err
	}
	return r.restoreDirectories(ctx, b, m, m.Split(min(max(m.Data().Total()/maxDumps, minSplitBytes), maxSplitBytes)), disk)
}

func (r *Repository) restoreDirectories(ctx context.Context, b Backup, m *pieces.Manifest, dirs []pieces.Entry, disk *sparseWriter) error {
	data, start := m.Data(), verifyCheckpoint(ctx, disk.checkpoint, m, disk.old)
	r.progress.setTotal(data.Total())
	disk.done.Store(data.Within(drivers.Range{End: start.end}).Total())
	dirs = slices.DeleteFunc(dirs, func(dir pieces.Entry) bool { return dir.End() <= start.end })
	done := &checkpointer{last: start, pending: dirs, finished: make(map[pieces.Entry]uint64), save: disk.commit}
	dumps, dumping := errgroup.WithContext(ctx)
	dumps.SetLimit(maxDumps)
	for _, dir := range dirs {
		dumps.Go(func() error { return r.restoreDirectory(dumping, b, m, dir, disk, done) })
	}
	if err := dumps.Wait(); err != nil {
		return err
	}
	return disk.zero(block.Ranges{{End: m.Size}}.Without(data))
}

func (r *Repository) restoreDirectory(ctx context.Context, b Backup, m *pieces.Manifest, dir pieces.Entry, disk io.WriterAt, done *checkpointer) error {
	var digest uint64
	write := func(data []byte, offset int64) error {
		digest += pieceDigest(data, offset)
		_, err := disk.WriteAt(data, offset)
		return err
	}
	if err := r.readOutput(ctx, func(archive io.Reader) error { return m.Extract(dir, archive, write) }, "dump", b.ID, dir.Path()); err != nil {
		return fmt.Errorf("backup %s: %w", b.ID, err)
	}
	return done.finish(dir, digest)
}
