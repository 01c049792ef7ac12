package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// Config configures a Replica.
type Config struct {
	Store    Store
	Metadata File
	// Sums is nil if the replica has no checksums. SumCache is required for any.
	Sums     SumStore
	SumCache *checksum.Cache
	// Log is nil if the pool has no write log for the replica. LogBudget may be nil.
	Log       writelog.File
	LogBudget *writelog.Budget
	// Unsynced counts the bytes that all replicas of the pool have yet to sync. It may be nil.
	Unsynced *atomic.Int64
	// Queue is shared by all replicas of the node. It may be nil.
	Queue *Queue
	// Failed is called when FailedSnapshot, LacksSpace or Violation has news. It must not block, and
	// may be nil.
	Failed func()
	// Report receives the damage that reads have found. It must not block, and may be nil.
	Report func(Finding)
	// IsDeleted reports whether the deletion of a snapshot has been requested. Spared is called when a
	// snapshot starts to depend on spare blocks. Both may be nil.
	IsDeleted func(cairn.SnapshotID) bool
	Spared    func()
	// SnapshotSize returns the size that the cluster knows for a snapshot, or 0. It may be nil.
	SnapshotSize func(cairn.SnapshotID) int64
	// IsEncrypted keeps the volume's data out of Metadata, which is not encrypted.
	IsEncrypted bool
	Volume      cairn.ShareID
	// Boot changes whenever the machine may have lost its page cache. It must not be empty.
	Boot string
	// Cache changes when the pool alone has lost its page cache, and File when the data is replaced
	// by a copy. Both are zero if they cannot be known.
	Cache uint64
	File  string
	// IsRewritten is set if the cluster itself may have replaced the data, as in a revert.
	IsRewritten bool
	// Loss may be nil.
	Loss LossFlag
	// Timeout is how long a mirror without load may lag behind the primary's disk. All other timeouts
	// are multiples of it. The default is one second.
	Timeout time.Duration
	// IsSilent reports whether a node has stopped responding, which load does not explain. It must not
	// block, and may be nil.
	IsSilent func(cairn.NodeID) bool
	Logger   *slog.Logger
	// PaceScrub limits what scrubs read from this replica. PaceCopies limits what it sends to mirrors
	// that catch up while hosts do not wait for them. Both may be nil.
	PaceScrub, PaceCopies Pacer
	// CanRaiseScrubRate makes the replica follow Primary.SetScrubRate.
	CanRaiseScrubRate bool
	// Current tells an asynchronous standby when its newest sync point last equaled the volume. It
	// may be nil.
	Current func(asOf time.Time)

	units
}

// condition describes which acknowledged writes a member or eligible replica has. Higher is better.
type condition int

const (
	// suspect: the replica has all flushed writes. Its machine has restarted, or a sync has failed.
	suspect condition = iota
	// intact: the replica has all acknowledged writes.
	intact
	// warm: the replica is intact, and knows all ranges in which it may differ from other members.
	warm
)

// doubt is a change that may not have reached all members.
type doubt struct {
	drivers.Range
	seq uint64
}

// takeoverSeq is the first sequence number of each term. Once it is on all members, so are the
// changes of earlier terms.
const takeoverSeq = 1

// Replica is one open replica of a synchronous volume. It runs one session at a time, either as the
// primary (Lead) or as a mirror (Accept).
type Replica struct {
	cfg    Config
	stamps *stampTable
	log    *writelog.Device // the store, with its write log
	data   *checksum.Device // the same, with its checksums
	sums   SumStore         // valid once data has sums
	// summing is held while the sums are created, stored, extended or snapshotted, and for the same
	// steps of the log.
	summing                               semaphore
	hasUncertainSums, hasFailedCheckpoint chan struct{}
	isCrowded                             chan struct{} // signaled if the record of changes needs a checkpoint
	hasNewSums                            bool          // whether this process has created them; summing guards it
	// owner is held by the running session, until its last access to the disk has returned.
	owner semaphore
	// headerWriter serializes writes of the header.
	headerWriter semaphore
	// isHeaderUnknown is set after a failed write of the header. headerWriter guards it.
	isHeaderUnknown bool
	syncs           syncGroup
	unsynced        atomic.Int64 // this replica's part of cfg.Unsynced
	// sparing is held while spares are stored. It guards sparedSnapshots, which are the snapshots at
	// the last search for unused spares.
	sparing         semaphore
	sparedSnapshots []cairn.SnapshotID
	scrubbing       *scrubState
	damageLog       *rate.Limiter
	lastPrimary     atomic.Pointer[Primary] // of the newest term in which the replica has served
	changes         atomic.Int32            // writes and trims in progress
	isSnapshotting  atomic.Bool
	advancing       sync.WaitGroup
	isAdvanceDue    atomic.Bool // whether one of advancing has yet to start

	mu         sync.Mutex
	header     header
	term       uint64 // highest term seen; it may not be durable yet
	condition  condition
	failure    error // the disk error that last lowered the condition, or nil once it is warm again
	doubts     []doubt
	endSession context.CancelCauseFunc
	isClosed   bool
	violation  error
	isImage    bool      // set from detectEarlierImage until the replica has caught up
	cutOffAt   time.Time // when a term ended because no mirror responded

	checkpointErr  error
	failedSnapshot *SnapshotFailure
}

// Open loads a replica's metadata. The caller closes Store, Metadata, Sums and Log after Close.
func Open(cfg Config) (*Replica, error) {
	if cfg.Boot == "" || cfg.Boot == cleanStop {
		return nil, fmt.Errorf("boot ID %q: is reserved: %w", cfg.Boot, cairn.ErrInvalid)
	}
	cfg.Timeout, cfg.Logger = cmp.Or(cfg.Timeout, time.Second), cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Unsynced = cmp.Or(cfg.Unsynced, new(atomic.Int64))
	cfg.Queue = cmp.Or(cfg.Queue, new(Queue))
	cfg.units = cfg.withDefaults()
	h, isValid, err := readHeader(cfg.Metadata)
	if err != nil {
		return nil, err
	}
	r := &Replica{cfg: cfg, owner: newSemaphore(), headerWriter: newSemaphore(), header: h, term: h.Term, endSession: func(error) {}}
	r.syncs.running, r.summing, r.hasUncertainSums = newSemaphore(), newSemaphore(), make(chan struct{}, 1)
	r.hasFailedCheckpoint, r.isCrowded = make(chan struct{}, 1), make(chan struct{}, 1)
	r.sparing, r.damageLog = newSemaphore(), rate.NewLimiter(rate.Every(time.Minute), damageLogBurst)
	r.scrubbing = newScrubState()
	r.log = r.newLog()
	r.data = checksum.New(r.checksumConfig(), r.log)
	if err := r.openStamps(isValid); err != nil {
		return nil, err
	}
	r.stamps.perPage = cfg.stampsPerPage
	// If only the stamps were lost, the old header still tells whether the sums are current.
	mayAdopt := r.header.IsUntracked && r.header.Checkpoint == 0 && (h.IsUntracked || h.Checkpoint != 0)
	if err = r.assessStorage(); err == nil && mayAdopt {
		err = r.adoptSums(context.Background(), max(1, h.Checkpoint))
	}
	if err != nil {
		r.data.Release()
		r.log.Close(context.Background())
		return nil, err
	}
	return r, nil
}

// openStamps treats lost stamps like lost metadata.
func (r *Replica) openStamps(hasHeader bool) (err error) {
	g, size := geometry(r.cfg.regionSize), r.cfg.Store.Size()
	if hasHeader {
		if r.stamps, err = openStampTable(r.cfg.Metadata, g, size, &r.header); err == nil && r.stamps.wasDamaged {
			r.logDamage("mirror: repaired damaged stamps from their second copy")
		}
		if err == nil && r.stamps.countStamped(r.header.Size) < r.header.Stamped {
			err = errStampsLost
		}
		if !errors.Is(err, errStampsLost) {
			return err
		}
		r.logDamage("mirror: the stamps are damaged; the whole volume is compared")
		r.header = header{IsUntracked: true, Term: r.header.Term, Log: r.header.Log}
	}
	r.stamps, err = openStampTable(r.cfg.Metadata, g, size, nil)
	return err
}

// Close ends the session, and makes the data durable, so that a reboot loses nothing. If ctx is
// done first, the session may still access the disk.
func (r *Replica) Close(ctx context.Context) error {
	r.mu.Lock()
	r.isClosed = true
	r.endSession(errClosed)
	r.mu.Unlock()
	select {
	case r.owner <- struct{}{}:
		defer r.owner.unlock()
	case <-ctx.Done():
		return fmt.Errorf("the disk does not respond: %w: %w", cairn.ErrTimeout, ctx.Err())
	}
	if err := r.ReleaseSnapshot(ctx, ""); err != nil {
		return err
	}
	r.advancing.Wait()
	defer r.log.Close(ctx)
	defer r.data.Release()
	// A failure here loses nothing that was flushed, and the next Open finds the replica suspect.
	if r.sync() != nil || r.Violation() != nil || r.checkpoint(ctx) != nil || r.state().Condition == suspect {
		return nil
	}
	sums := r.Checksums()
	if err := r.updateHeader(func(h *header) { h.Boot, h.IsSummed = cleanStop, sums.IsEnabled && sums.Err == nil }); err != nil {
		r.cfg.Logger.Warn("mirror: cannot record the clean stop", "error", err)
	}
	return nil
}

const damageLogBurst = 20

// logDamage logs a burst of warnings and then one each minute, so that a dying disk fills no log.
func (r *Replica) logDamage(text string, args ...any) {
	if r.damageLog.Allow() {
		r.cfg.Logger.Warn(text, args...)
	}
}

// HasSession reports whether the replica is the primary, or has a stream from it.
func (r *Replica) HasSession() bool { return len(r.owner) > 0 }

// Settled returns the replica's last settled era.
func (r *Replica) Settled() Era { return r.state().Settled }

var (
	errClosed   = errors.New("the replica is closed")
	errReplaced = errors.New("a newer stream has replaced this one")
)

// fence ends the running session and rejects lower terms from now on. It returns the context of the
// next session.
func (r *Replica) fence(ctx context.Context, term uint64) (context.Context, context.CancelCauseFunc, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.isClosed:
		return nil, nil, errClosed
	case r.violation != nil:
		return nil, nil, r.violation
	case term < r.term:
		return nil, nil, fmt.Errorf("term %d has been replaced by %d: %w", term, r.term, cairn.ErrStale)
	}
	r.endSession(errReplaced)
	ctx, cancel := context.WithCancelCause(ctx)
	r.term, r.endSession = term, cancel
	return ctx, cancel, nil
}

// beginSession waits until the previous session has left the disk, and stores the term. After it
// has succeeded, the caller must unlock r.owner.
func (r *Replica) beginSession(ctx context.Context, term uint64) (err error) {
	select {
	case r.owner <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() {
		if err != nil {
			r.owner.unlock()
		}
	}()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := r.recoverFromFailedSync(ctx); err != nil {
		return err
	}
	// An extension may have failed halfway.
	r.stamps.grow(r.cfg.Store.Size())
	r.mu.Lock()
	for i := range r.doubts {
		r.doubts[i].seq = takeoverSeq
	}
	isImage := r.isImage
	r.mu.Unlock()
	if isImage { // The image may have the data and the record from different times.
		r.data.Changes().AddAll()
		if err := r.log.MarkIncomplete(ctx); err != nil {
			return err
		}
	}
	if err := r.log.Resume(ctx); err != nil {
		return err
	}
	return r.updateHeader(func(h *header) {
		if h.Term, h.Size = term, r.cfg.Store.Size(); isImage {
			h.Boot, h.IsAltered = "", true
		}
	})
}

// updateHeader durably changes the header.
func (r *Replica) updateHeader(change func(*header)) error {
	defer r.headerWriter.lock()()
	r.mu.Lock()
	old := r.header
	r.mu.Unlock()
	next := old
	if change(&next); next == old && !r.isHeaderUnknown {
		return nil
	}
	if err := r.assertHeader(old, next); err != nil {
		return err
	}
	err := writeHeader(r.cfg.Metadata, next)
	if r.isHeaderUnknown = err != nil; err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.header = next
	return nil
}

// becomeWarm records that the replica has all data of the current primary.
func (r *Replica) becomeWarm(joined uint64) error {
	// This must not erase the record of a concurrent sync that fails.
	defer r.syncs.running.lock()()
	if r.syncs.err != nil {
		return r.syncs.err
	}
	if err := r.updateHeader(func(h *header) {
		h.Boot, h.Joined, h.Admitted = r.cfg.Boot, joined, joined
		h.IsUntracked, h.IsAltered, h.IsPartial, h.HasLostLog = false, false, false, false
	}); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.condition, r.failure, r.isImage = warm, nil, false
	return nil
}

func (r *Replica) isWarm() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.condition == warm
}

// degrade lowers the replica's condition, because of a disk error or, if that is nil, a catch-up.
func (r *Replica) degrade(to condition, failure error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.condition, r.failure = min(r.condition, to), cmp.Or(failure, r.failure)
}

// replicaState is what a replica reports at the start of a stream.
type replicaState struct {
	Condition  condition
	Joined     uint64 // Primaries of release 0.4.0 and earlier read it.
	Settled    Era
	Size       int64
	Doubts     []drivers.Range
	Snapshots  []cairn.SnapshotID
	IsAltered  bool                 `json:",omitempty"`
	History    cairn.ReplicaHistory `json:",omitzero"`
	Position   writelog.Position    `json:",omitzero"`
	HasLostLog bool                 `json:",omitempty"`
	Failure    string               `json:",omitempty"` // the disk error that has lowered the condition
}

// state returns the replica's state, without its snapshots.
func (r *Replica) state() replicaState {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := replicaState{Condition: r.condition, Joined: r.header.Joined, Settled: r.header.Settled, Size: r.cfg.Store.Size(), IsAltered: r.header.IsAltered || r.isImage}
	s.History, s.Position, s.HasLostLog = r.header.history(r.stamps.newest()), r.log.Status().Position, r.header.HasLostLog
	if r.failure != nil {
		s.Failure = r.failure.Error()
	}
	for _, d := range r.doubts {
		s.Doubts = append(s.Doubts, d.Range)
	}
	return s
}

// updateDoubts forgets the changes up to the watermark, which all members have, and adds others.
func (r *Replica) updateDoubts(watermark uint64, added []doubt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.doubts = slices.DeleteFunc(append(r.doubts, added...), func(d doubt) bool { return d.seq <= watermark })
}

func (r *Replica) contains(part drivers.Range) bool {
	return part.Start >= 0 && part.Start < part.End && part.End <= r.cfg.Store.Size()
}

func (r *Replica) checkRange(part drivers.Range) error {
	if r.contains(part) {
		return nil
	}
	return fmt.Errorf("bytes %d to %d: are not a part of the volume: %w", part.Start, part.End, cairn.ErrInvalid)
}

// apply performs a write or zero message, whose range must be stamped. Other members may have it,
// so it cannot be cancelled.
func (r *Replica) apply(m *message) error {
	r.changes.Add(1)
	defer r.changes.Add(-1)
	if err := r.assertChange(m); err != nil {
		return err
	}
	if m.kind == kindZero {
		return r.data.Zero(context.Background(), m.Range, m.flags&flagPunch != 0)
	}
	r.addUnsynced(m.Len())
	return r.data.Write(context.Background(), m.payload, m.Start)
}

func (r *Replica) grow(ctx context.Context, size int64) error {
	if size > r.cfg.Store.Size() {
		defer r.summing.lock()()
		if r.data.HasSums() {
			if err := r.growSums(ctx, r.sums, size); err != nil {
				return err
			}
		}
		if err := r.cfg.Store.Grow(ctx, size); err != nil {
			return fmt.Errorf("extend: %w", err)
		}
	}
	r.stamps.grow(r.cfg.Store.Size())
	return r.updateHeader(func(h *header) { h.Size = r.cfg.Store.Size() })
}
