package checksum

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// Config configures the layer. Cache and Logger are required.
type Config struct {
	Cache  *Cache
	Logger *slog.Logger
	// SyncData, if set, replaces the Flush of the data. The kernel reports a lost page to only one
	// sync, so an owner that syncs must see all of them.
	SyncData func() error
	// Violated receives the broken invariants, also of the record of changes. It may be nil.
	Violated block.ViolationHandler
	// SumsPerPage, if not 0, leaves the rest of each page unused. It is for simulations of small
	// volumes, whose pages must fit one stripe.
	SumsPerPage int
	ChangeShape changes.Shape
}

// Reader verifies what it reads from the layer below. Without sums, it verifies nothing. A block
// that changes during a read may be reported as damaged.
type Reader struct {
	cfg   Config
	data  block.Reader
	table atomic.Pointer[table] // nil while there are no sums
}

// NewReader returns a reader without sums.
func NewReader(cfg Config, data block.Reader) *Reader { return &Reader{cfg: cfg, data: data} }

// LoadSnapshot starts to use a snapshot of the sums, which was taken just after a checkpoint.
func (r *Reader) LoadSnapshot(ctx context.Context, file block.Reader) error {
	return r.load(ctx, file, nil, 1)
}

func (r *Reader) load(ctx context.Context, file block.Reader, writer block.Device, minCheckpoint uint64) error {
	if file.Size() < FileSize(r.Size()) {
		return ErrUnusable
	}
	found, err := readSuperblock(ctx, file, minCheckpoint)
	if err != nil {
		return err
	}
	if writer == nil && r.Size() < found.size {
		r.data = padded{r.data, found.size}
	}
	if writer == nil && file.Size() < found.layout.fileSize(r.Size()) {
		return ErrUnusable
	}
	t := newTable(r.cfg, r.data, file, writer, found)
	if len(found.changesHead) > 0 {
		record, err := changes.Open(t.changesConfig(r.cfg), found.changesHead)
		if err != nil {
			t.cache.remove(t)
			return err
		}
		t.changes.Store(record)
	}
	r.table.Store(t)
	return nil
}

// IsMislabeled reports whether the sums of a snapshot name another one, or none. Damage to the pool's
// record of a snapshot can replace both copies of its sums by those of a later version.
func (r *Reader) IsMislabeled(id cairn.SnapshotID) bool {
	t := r.table.Load()
	if t == nil || id == "" {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.label != labelOf(id)
}

// IsMislabeled is like that of Reader, for a snapshot of the sums that no reader has loaded.
func IsMislabeled(ctx context.Context, file block.Reader, id cairn.SnapshotID) (bool, error) {
	found, err := readSuperblock(ctx, file, 1)
	return err == nil && found.label != labelOf(id), err
}

// Release discards the cached sums. Later requests fail.
func (r *Reader) Release() {
	if t := r.table.Load(); t != nil {
		t.cache.remove(t)
	}
}

// HasSums reports whether the reader verifies anything.
func (r *Reader) HasSums() bool { return r.table.Load() != nil }

// Uncertain returns the blocks whose sums are uncertain, and whether that is because they have
// never had any.
func (r *Reader) Uncertain() (blocks block.Ranges, isBuilding bool) {
	t := r.table.Load()
	if t == nil {
		return block.Ranges{WholeBlocks(drivers.Range{End: r.Size()})}, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.uncertain, t.isBuilding
}

// Size implements block.Reader.
func (r *Reader) Size() int64 { return r.data.Size() }

// Read implements block.Reader. It fails for a block that is Damaged or Unknown.
func (r *Reader) Read(ctx context.Context, p []byte, offset int64) error {
	if !r.HasSums() {
		return r.data.Read(ctx, p, offset)
	}
	whole, buf := WholeBlocks(span(offset, len(p))), p
	if whole.Len() != int64(len(p)) {
		buf = make([]byte, whole.Len())
		defer copy(p, buf[offset-whole.Start:])
	}
	if err := r.readBlocks(ctx, buf, whole.Start); err != nil {
		return err
	}
	blocks, err := r.Check(ctx, buf, whole.Start)
	if i := slices.IndexFunc(blocks, func(b Block) bool { return b.State < Plausible }); i >= 0 {
		return fmt.Errorf("the block at byte %d: does not match its checksum: %w", whole.Start+int64(i)*BlockSize, cairn.ErrCorrupt)
	}
	return err
}

// readBlocks does not read a large hole whose sums are uncertain. A crash after a trim leaves GiB of those.
func (r *Reader) readBlocks(ctx context.Context, p []byte, offset int64) error {
	const minHole = 64 << 10
	part := span(offset, len(p))
	if len(p) >= minHole && r.HasSums() && part.End <= r.Size() {
		if uncertain, _ := r.Uncertain(); uncertain.Contains(offset) {
			if data, err := r.data.Extents(ctx, part); err == nil && len(data) == 0 {
				clear(p)
				return nil
			}
		}
	}
	return ReadPadded(ctx, r.data, p, offset)
}

// TryRead implements block.CachedReader.
func (r *Reader) TryRead(p []byte, offset int64) bool {
	t := r.table.Load()
	cached, ok := r.data.(block.CachedReader)
	if !ok || t != nil && !isAligned(span(offset, len(p))) || !cached.TryRead(p, offset) {
		return false
	}
	for at := 0; t != nil && at < len(p); at += BlockSize {
		if !t.matchesCached(offset+int64(at), Of(p[at:at+BlockSize])) {
			return false
		}
	}
	return true
}

func isAligned(r drivers.Range) bool { return r == WholeBlocks(r) }

// Extents implements block.Reader. A hole that should have data counts as data, so that it is read.
func (r *Reader) Extents(ctx context.Context, part drivers.Range) ([]drivers.Range, error) {
	t := r.table.Load()
	data, err := r.data.Extents(ctx, part)
	if err != nil || t == nil || block.Ranges(data).Total() == part.Len() {
		return data, err
	}
	summed, err := t.extents(ctx, part)
	t.mu.Lock()
	defer t.mu.Unlock()
	return block.Union(data, summed.Within(part), t.stale.Within(part)), err
}

// Check describes blocks that the caller has read from the start of a block.
func (r *Reader) Check(ctx context.Context, p []byte, offset int64) ([]Block, error) {
	return r.compare(ctx, appendSumsOf(make([]Sum, 0, 4), p), offset)
}

// Inspect reads whole blocks, also damaged ones, and describes each. Beyond the end, it reads zeros.
func (r *Reader) Inspect(ctx context.Context, p []byte, offset int64) ([]Block, error) {
	if r.readBlocks(ctx, p, offset) == nil {
		return r.Check(ctx, p, offset)
	}
	actual := slices.Repeat([]Sum{None}, len(p)/BlockSize)
	for i := range actual {
		data := p[i*BlockSize:][:BlockSize]
		switch err := ReadPadded(ctx, r.data, data, offset+int64(i)*BlockSize); {
		case err == nil:
			actual[i] = Of(data)
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.Is(err, cairn.ErrNotFound): // A deleted snapshot is not damaged.
			return nil, err
		}
	}
	return r.compare(ctx, actual, offset)
}

func (r *Reader) compare(ctx context.Context, actual []Sum, offset int64) ([]Block, error) {
	blocks := make([]Block, len(actual))
	for i, sum := range actual {
		blocks[i] = newBlock(sum, None, false)
	}
	t := r.table.Load()
	if t == nil {
		return blocks, nil
	}
	stored := WholeBlocks(drivers.Range{Start: offset, End: min(r.Size(), offset+int64(len(actual))*BlockSize)})
	mayBeStale := false
	describe := func(p *page, part drivers.Range) {
		for at := part.Start; at < part.End; at += BlockSize {
			i := (at - offset) / BlockSize
			blocks[i] = newBlock(actual[i], t.sumToMatch(p, at), t.isCertain(p, at))
			mayBeStale = mayBeStale || p.wasUnsynced && blocks[i].State < Unknown
		}
	}
	err := t.visit(ctx, stored, describe)
	if err == nil && mayBeStale {
		t.detectStalePages(ctx)
		err = t.visit(ctx, stored, describe)
	}
	if err != nil {
		return nil, err
	}
	return blocks, nil
}

// ErrUncertain means that sums have become uncertain.
var ErrUncertain = errors.New("the checksums are uncertain")

// Sums returns the stored sums of whole blocks, or nil if all are 0. It fails if any is uncertain.
func (r *Reader) Sums(ctx context.Context, blocks drivers.Range) (sums []Sum, err error) {
	t := r.table.Load()
	if t == nil {
		return nil, ErrUncertain
	}
	used, err := t.extents(ctx, blocks)
	if len(used) > 0 {
		sums, err = t.get(ctx, blocks)
	}
	t.detectStalePages(ctx)
	// Check last, because an unreadable page makes its sums uncertain.
	if uncertain, _ := r.Uncertain(); len(uncertain.Within(blocks)) > 0 {
		return nil, ErrUncertain
	}
	return sums, err
}

// ReadPadded is like Read, but returns zeros beyond the end of the volume.
func ReadPadded(ctx context.Context, from block.Reader, p []byte, offset int64) error {
	n := max(0, min(int64(len(p)), from.Size()-offset))
	if clear(p[n:]); n == 0 {
		return nil
	}
	return from.Read(ctx, p[:n], offset)
}
