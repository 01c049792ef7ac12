package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file keeps a replica's checksums in step with its data, through crashes and snapshots.

// SumStore holds the checksums of one replica, and has a snapshot for each of the replica's.
type SumStore interface {
	block.Device
	// DropCache makes reads return what the disk has.
	DropCache() error
	Grow(ctx context.Context, size int64) error
	CreateSnapshot(ctx context.Context, id cairn.SnapshotID) error
	// OpenSnapshot returns cairn.ErrNotFound if the snapshot does not exist.
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
	// DeleteSnapshot succeeds if the snapshot does not exist.
	DeleteSnapshot(ctx context.Context, id cairn.SnapshotID) error
}

// loadSums uses the stored sums if the header vouches for them. Otherwise it removes them from the
// header, which the caller writes before the data can change.
func (r *Replica) loadSums(ctx context.Context) error {
	h, err := &r.header, checksum.ErrUnusable
	if h.Checkpoint == 0 {
		return nil
	}
	if r.cfg.Sums != nil {
		err = r.openSums(ctx, h.Checkpoint)
	}
	if errors.Is(err, checksum.ErrUnusable) {
		r.cfg.Logger.Warn("mirror: the replica has lost its checksums; they are rebuilt from the other replicas")
		h.Checkpoint, err = 0, nil
	}
	return err
}

// anyCheckpoint is the header's checkpoint after a pool has replaced the sums.
const anyCheckpoint = 1

// predates reports whether the header lacks more checkpoints than a crash explains.
func (h *header) predates(checkpoint uint64) bool {
	return h.Checkpoint != anyCheckpoint && (checkpoint > h.Checkpoint+1 || h.IsSummed && checkpoint > h.Checkpoint)
}

func (r *Replica) openSums(ctx context.Context, minCheckpoint uint64) error {
	r.sums = r.cfg.Sums
	if err := r.growSums(ctx, r.sums, r.cfg.Store.Size()); err != nil {
		return err
	}
	// An earlier sync may have failed, and left other marks in the page cache than on the disk.
	if err := r.sums.DropCache(); err != nil {
		return fmt.Errorf("drop the cached checksums: %w", err)
	}
	if err := r.data.Load(ctx, r.sums, minCheckpoint); err != nil {
		return err
	}
	return r.growSums(ctx, r.sums, r.cfg.Store.Size()) // A record of changes needs more.
}

// adoptSums uses the sums of a replica that has lost its metadata. All are uncertain, but new ones
// would lack the marks, and the data of lost blocks would then be served.
func (r *Replica) adoptSums(ctx context.Context, minCheckpoint uint64) error {
	if r.cfg.Sums == nil || r.cfg.IsRewritten {
		return nil
	}
	if err := r.openSums(ctx, minCheckpoint); errors.Is(err, checksum.ErrUnusable) {
		return nil
	} else if err != nil {
		return err
	}
	r.data.Distrust(drivers.Range{End: r.cfg.Store.Size()})
	r.data.Changes().AddAll()
	if err := r.stamps.migrate(func() error { return r.updateHeader(func(h *header) { h.Format = checksumFormat }) }); err != nil {
		return err
	}
	// No sum is certain, so this depends on no data. Checksums reports a failure, and a session retries.
	_ = r.recordCheckpoint(r.storeSums(ctx, func() error { return nil }))
	return nil
}

// distrustRecentSums covers the changes that may have reached only one of the data and the sums.
func (r *Replica) distrustRecentSums() {
	r.mu.Lock()
	summed := r.header.Summed
	r.mu.Unlock()
	r.data.Distrust(r.stamps.changedSince(r.stamps.all(), summed, r.cfg.Store.Size())...)
}

func (r *Replica) growSums(ctx context.Context, sums SumStore, volumeSize int64) error {
	if err := checkChecksummedSize(volumeSize); err != nil {
		return err
	}
	return growFile(ctx, sums, r.data.FileSize(volumeSize))
}

func growFile(ctx context.Context, sums SumStore, size int64) error {
	if size > sums.Size() {
		if err := sums.Grow(ctx, size); err != nil {
			return fmt.Errorf("extend the checksums: %w", err)
		}
	}
	return nil
}

// EnableChecksums starts to maintain checksums, unless the replica has them. Hosts may be using it.
// Release 0.3.0 cannot open the replica afterwards, and must not run on any of its peers.
func (r *Replica) EnableChecksums(ctx context.Context, sums SumStore) error {
	defer r.summing.lock()()
	if r.data.HasSums() {
		return nil
	}
	// Only the stamps of a tracked replica show where it has data.
	isTracked := !r.cfg.IsRewritten
	size := r.cfg.Store.Size()
	if err := r.growSums(ctx, sums, size); err != nil {
		return err
	}
	if err := r.stamps.migrate(func() error {
		return r.updateHeader(func(h *header) { h.Format, isTracked = max(h.Format, checksumFormat), isTracked && !h.IsUntracked })
	}); err != nil {
		return err
	}
	r.sums, r.hasNewSums = sums, true
	if err := r.data.Create(ctx, sums, func() []drivers.Range { return r.writtenRanges(isTracked) }); err != nil {
		return err
	}
	defer signal(r.hasUncertainSums)
	// No sum is confirmed yet, so this checkpoint depends on no data.
	return r.recordCheckpoint(r.storeSums(ctx, func() error { return nil }))
}

// writtenRanges returns where the replica may have data.
func (r *Replica) writtenRanges(isTracked bool) []drivers.Range {
	if !isTracked {
		return []drivers.Range{{End: r.cfg.Store.Size()}}
	}
	return r.stamps.changedSince(r.stamps.all(), 0, r.cfg.Store.Size())
}

// ChecksumStatus describes the checksums of a replica.
type ChecksumStatus struct {
	IsEnabled bool
	// Uncertain is the number of bytes whose checksums have yet to be confirmed.
	Uncertain int64
	// Err is why the last checkpoint has failed, or nil.
	Err error
}

// Checksums returns the state of the replica's checksums.
func (r *Replica) Checksums() ChecksumStatus {
	uncertain, _ := r.data.Uncertain()
	r.mu.Lock()
	defer r.mu.Unlock()
	return ChecksumStatus{IsEnabled: r.data.HasSums(), Uncertain: uncertain.Total(), Err: r.checkpointErr}
}

// checkpoint applies the log, and makes the sums of the settled era durable. It returns an error only if the
// data cannot be synced: without a checkpoint, a crash merely leaves more sums uncertain.
func (r *Replica) checkpoint(ctx context.Context) (syncErr error) {
	defer r.summing.lock()()
	if err := r.checkpointLocked(ctx, func() error { syncErr = r.sync(); return syncErr }); err != nil && syncErr == nil {
		r.logDamage("mirror: cannot store the checksums; they stay in memory", "error", err)
	}
	return syncErr
}

func (r *Replica) checkpointLocked(ctx context.Context, syncData func() error) error {
	ctx = context.WithoutCancel(ctx)
	return r.recordCheckpoint(r.log.Checkpoint(ctx, func() error { return r.storeSums(ctx, syncData) }))
}

func (r *Replica) storeSums(ctx context.Context, syncData func() error) error {
	if !r.data.HasSums() {
		return nil
	}
	r.mu.Lock()
	settled := r.header.Settled
	r.mu.Unlock()
	number, err := r.data.Checkpoint(context.WithoutCancel(ctx), syncData)
	if err != nil {
		return err
	}
	return r.updateHeader(func(h *header) {
		h.Checkpoint, h.Summed, h.Stamped = number, min(settled, h.Settled), r.stamps.countStamped(h.Size)
		h.Log = r.log.Status().First
	})
}

// recordCheckpoint returns the result of a checkpoint, and has a failed one repeated.
func (r *Replica) recordCheckpoint(err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.checkpointErr = err; err != nil {
		signal(r.hasFailedCheckpoint)
	}
	return err
}

// createSnapshot snapshots the sums first, so that no snapshot of the data lacks them. The data is
// synced, and no change is in progress.
func (r *Replica) createSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	defer r.summing.lock()()
	r.isSnapshotting.Store(true)
	defer r.isSnapshotting.Store(false)
	if err := r.assertSnapshotIsAtomic(); err != nil {
		return err
	}
	store := r.cfg.Store
	if !r.data.HasSums() {
		if err := r.checkpointLocked(ctx, r.sync); err != nil {
			return err
		}
		return store.CreateSnapshot(ctx, id)
	}
	r.data.Label(id)
	defer r.data.Label("")
	if existing, err := store.Snapshots(ctx); err != nil || slices.Contains(existing, id) {
		return cmp.Or(err, fmt.Errorf("snapshot %s: was taken earlier: %w", id, cairn.ErrExists))
	}
	err := r.sums.DeleteSnapshot(ctx, id) // An earlier attempt may have left the sums of other data.
	if err == nil {
		err = r.checkpointLocked(ctx, func() error { return nil })
	}
	if err == nil {
		err = r.sums.CreateSnapshot(ctx, id)
	}
	if err == nil {
		err = store.CreateSnapshot(ctx, id)
	}
	if err == nil {
		return nil
	}
	if existing, listErr := store.Snapshots(ctx); listErr == nil && !slices.Contains(existing, id) {
		return errors.Join(err, r.sums.DeleteSnapshot(ctx, id))
	}
	return err
}

// source is a replica's own copy of the live volume or of a snapshot.
type source struct {
	*checksum.Reader
	id    cairn.SnapshotID // empty for the live volume
	files []block.Snapshot
	// The other fields are set only for a snapshot.
	replica     *Replica
	isScrubbed  bool
	hasLostSums bool
	// isForCaller is set if the data leaves this package, so that no later pass can correct it.
	isForCaller bool
	// isSalvaged is set if the data cannot be opened. Spares must not hide that from scrubs.
	isSalvaged bool
}

func (r *Replica) live() *source { return &source{Reader: &r.data.Reader} }

// openSource opens a snapshot or, if the ID is empty, the live volume.
func (r *Replica) openSource(ctx context.Context, id cairn.SnapshotID) (*source, error) {
	if id == "" {
		return r.live(), nil
	}
	data, err := r.cfg.Store.OpenSnapshot(ctx, id)
	if err != nil {
		return nil, err
	}
	return r.newSource(ctx, id, data)
}

// salvageSnapshot is like openSource, but treats data that is too damaged to open as truncated. The sums
// then identify its blocks in other versions and replicas.
func (r *Replica) salvageSnapshot(ctx context.Context, id cairn.SnapshotID) (*source, error) {
	s, failure := r.openSource(ctx, id)
	if !isDamagedFile(failure) {
		return s, failure
	}
	s, err := r.newSource(ctx, id, noData{})
	if err == nil && s.Size() > 0 && s.HasSums() && !s.IsMislabeled(id) {
		s.isSalvaged = true
		r.logDamage("mirror: cannot open a snapshot; other copies supply its blocks", "snapshot", id, "error", failure)
		return s, nil
	} else if err == nil {
		err = s.Close()
	}
	return nil, errors.Join(failure, err)
}

func isDamagedFile(err error) bool {
	return errors.Is(err, cairn.ErrCorrupt) || errors.Is(err, fs.ErrNotExist)
}

// noData is a snapshot of size 0.
type noData struct{}

func (noData) Size() int64                                                     { return 0 }
func (noData) Close() error                                                    { return nil }
func (noData) Read(context.Context, []byte, int64) error                       { return io.EOF }
func (noData) Extents(context.Context, drivers.Range) ([]drivers.Range, error) { return nil, nil }

// newSource adds the sums to the data of a snapshot. It closes that after an error.
func (r *Replica) newSource(ctx context.Context, id cairn.SnapshotID, data block.Snapshot) (*source, error) {
	s := &source{Reader: checksum.NewReader(r.checksumConfig(), data), id: id, replica: r, files: []block.Snapshot{data}}
	if !r.data.HasSums() {
		return s, nil
	}
	sums, err := r.sums.OpenSnapshot(ctx, id)
	if err == nil {
		s.files = append(s.files, sums)
		err = s.LoadSnapshot(ctx, sums)
	}
	switch {
	case err == nil, errors.Is(err, cairn.ErrNotFound): // The snapshot may be older than the sums.
	case isDamagedFile(err):
		s.hasLostSums = true
		r.logDamage("mirror: a snapshot has lost its checksums; other replicas verify it", "snapshot", id, "error", err)
	default:
		return nil, errors.Join(fmt.Errorf("checksums: %w", err), s.Close())
	}
	if r.cfg.SnapshotSize != nil {
		s.ExpectSize(r.cfg.SnapshotSize(id))
	}
	return s, nil
}

var errMislabeled = fmt.Errorf("the pool returns a later version in place of the snapshot: %w", cairn.ErrCorrupt)

// Extents implements block.Reader. The holes of a mislabeled snapshot may be later trims.
func (s *source) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	if s.IsMislabeled(s.id) {
		return []drivers.Range{r}, nil
	}
	return s.Reader.Extents(ctx, r)
}

// Uncertain is like that of checksum.Reader, but includes all of a mislabeled snapshot.
func (s *source) Uncertain() (blocks block.Ranges, isBuilding bool) {
	if s.IsMislabeled(s.id) {
		return block.Ranges{checksum.WholeBlocks(drivers.Range{End: s.Size()})}, false
	}
	return s.Reader.Uncertain()
}

// Sums is like that of checksum.Reader, but fails for a mislabeled snapshot.
func (s *source) Sums(ctx context.Context, blocks drivers.Range) ([]checksum.Sum, error) {
	if s.IsMislabeled(s.id) {
		return nil, errMislabeled
	}
	return s.Reader.Sums(ctx, blocks)
}

func (s *source) Close() (err error) {
	if s.id != "" {
		s.Release()
	}
	for _, file := range s.files {
		err = errors.Join(err, file.Close())
	}
	return err
}

// OpenSnapshot opens this replica's copy of a snapshot. Unlike with Primary.OpenSnapshot, reads of
// blocks that do not match their checksums fail.
func (r *Replica) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	s, err := r.openSource(ctx, id)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// syncOrEndSession is sync for a repair, whose other errors leave the replica a member.
func (r *Replica) syncOrEndSession() error {
	err := r.sync()
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.endSession(err)
	}
	return err
}

func (r *Replica) checksumConfig() checksum.Config {
	return checksum.Config{
		Cache: r.cfg.SumCache, Logger: r.cfg.Logger, SyncData: r.syncOrEndSession, Violated: r.handleViolation,
		SumsPerPage: r.cfg.sumsPerPage, ChangeShape: r.cfg.changeShape,
	}
}

// Rewrite calls replace to change the data of a closed replica, as in a revert or clone. replace
// reports whether it has also put the matching snapshot of the sums in place. Otherwise the sums are
// rebuilt, unless replace returns drivers.ErrOverBudget, which means that it has changed nothing.
// After the data, replace must delete the write log.
func Rewrite(file File, replace func() (hasSums bool, err error)) error {
	before, isValid, err := readHeader(file)
	if err != nil {
		return err
	}
	h := before
	if h.Checkpoint = 0; h != before {
		if err := writeHeader(file, h); err != nil {
			return err
		}
	}
	hasSums, err := replace()
	switch {
	case errors.Is(err, drivers.ErrOverBudget) && h != before:
		return errors.Join(err, writeHeader(file, before))
	case err != nil || !isValid:
		return err
	}
	if h.Log, h.HasLostLog = 0, false; !hasSums {
		return writeHeader(file, h)
	}
	h.Format, h.Checkpoint, h.IsSummed = max(h.Format, checksumFormat), anyCheckpoint, true
	h.File = "" // The pool may have replaced the file, and the record of changes describes the new one.
	if before.Format >= checksumFormat {
		return writeHeader(file, h)
	}
	stamps, err := openStampTable(file, defaultRegionSize, h.Size, &before)
	if err != nil {
		return err
	}
	return stamps.migrate(func() error { return writeHeader(file, h) })
}
