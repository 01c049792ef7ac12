package writelog

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// This file decides how much a segment takes, and how long changes wait for the next one.

const (
	initialCapacity = 2 << 20
	// bypassTimeouts is the multiple of Config.Timeout after which a change bypasses a full log.
	// It is shorter than the time for which a primary tolerates a busy replica.
	bypassTimeouts = 5
	shortFraction  = 4 // see Shorten
	// The logs of a pool get 1/poolFraction of it, up to maxBudget.
	poolFraction, maxBudget = 256, 256 << 20
)

// Budget divides the space for logs among those of one pool.
type Budget struct {
	size     int64
	segments atomic.Int64 // those that use space
	blocks   atomic.Int64
	// checkpoints counts those in progress that have much to write.
	checkpoints atomic.Int64
}

// NewBudget returns the budget of a pool with a size, which is 0 if it is unknown.
func NewBudget(poolSize int64) *Budget {
	if poolSize <= 0 {
		return &Budget{size: maxBudget}
	}
	return &Budget{size: min(poolSize/poolFraction, maxBudget)}
}

// Deferred returns the bytes of logged writes, for which the pool may still have to find space.
func (b *Budget) Deferred() int64 { return b.blocks.Load() * blockSize }

// CheckpointsInPool returns the number of large checkpoints that keep the log's disk busy.
func (d *Device) CheckpointsInPool() int64 {
	defer d.lock()()
	return d.cfg.Budget.checkpoints.Load()
}

// share returns the space for one segment.
func (b *Budget) share() int64 {
	return max(1, b.size/max(2, b.segments.Load())/allocationStep) * allocationStep
}

// setAllocated records the space that a segment uses. d.mu is held.
func (d *Device) setAllocated(slot int, size int64) {
	d.cfg.Budget.segments.Add(min(size, 1) - min(d.allocated[slot], 1))
	d.allocated[slot] = size
}

// admission is guarded by Device.mu.
type admission struct {
	// capacity is the size of a segment that the disk can retire within Config.Timeout.
	capacity     int64
	lastDuration time.Duration // of the checkpoint of a full segment
	sealedAt     time.Time
	admittedAt   time.Time
	checkpointed chan struct{} // closed and replaced when waiting changes should try again
	shorteners   int           // counts the calls of Shorten that have not ended
	isStuck      bool          // whether changes bypass the log until a checkpoint succeeds
}

func (a *admission) wakeChanges() {
	close(a.checkpointed)
	a.checkpointed = make(chan struct{})
}

// isBypassed reports whether changes go to the store unannounced. d.mu is held.
func (d *Device) isBypassed() bool { return d.file == nil || d.isStuck }

func (d *Device) bypass(reason error) {
	d.mu.Lock()
	wasStuck := d.isStuck
	d.isStuck = true
	d.wakeChanges()
	d.mu.Unlock()
	if !wasStuck {
		d.cfg.Logger.Warn("write log: bypassed until its next checkpoint; a recovery would take longer", "reason", reason)
	}
}

// Shorten limits each new segment to a part of the previous one, until end is called. Repeated checkpoints
// then leave little in the log, even if hosts write as fast as the store allows.
func (d *Device) Shorten() (end func()) {
	defer d.lock()()
	d.shorteners++
	return sync.OnceFunc(func() {
		defer d.lock()()
		d.shorteners--
		d.wakeChanges()
	})
}

// limit returns the size at which the current segment is full. d.mu is held.
func (d *Device) limit() int64 {
	if d.shorteners > 0 && d.current.shortLimit > 0 {
		return min(d.fullLimit(), d.current.shortLimit)
	}
	return d.fullLimit()
}

// fullLimit leaves room for notes and positions. d.mu is held.
func (d *Device) fullLimit() int64 {
	return min(d.capacity, d.cfg.Budget.share(), d.unreservedSize()) / 64 * 63
}

// hasRoom reports whether a change fits the current segment. d.mu is held.
func (d *Device) hasRoom(way route, r drivers.Range) bool {
	s := d.current
	if way == logged {
		return s.size == 0 || s.size+(&record{kind: kindWrite, Range: r}).size() <= d.limit()
	}
	hot := len(s.hot[way])
	return s.size+headerSize <= d.limit() && (hot == 0 || s.isHot(way, r) || hot < maxHotRanges && d.hotRoom(way, r) >= 0)
}

// delayOf returns how long a change must wait, unless the sealed segment retires first. The second
// half of a segment is spread over the expected time for that, so hosts slow down instead of stopping.
// d.mu is held.
func (d *Device) delayOf(way route, r drivers.Range) time.Duration {
	switch {
	case d.sealed == nil || d.isBypassed():
		return 0
	case !d.hasRoom(way, r):
		return bypassTimeouts * d.cfg.Timeout
	case 2*d.current.size <= d.limit():
		return 0
	}
	used := 2*float64(d.current.size)/float64(d.limit()) - 1
	return max(0, time.Until(d.sealedAt.Add(time.Duration(used*float64(d.lastDuration)))))
}

// IsBusy reports whether a change would wait for a checkpoint, or for a sync of the store.
func (d *Device) IsBusy(r drivers.Range, isZero bool) bool {
	defer d.lock()()
	way := directZero
	if !isZero {
		way = d.routeOf(r)
	}
	return d.delayOf(way, r) > 0 || way != logged && len(d.locate(r)) > 0
}

// admit waits until the current segment can take a change, or returns errBypassed. In both cases, it
// acquires d.appending.
func (d *Device) admit(way route, r drivers.Range) error {
	for start := time.Now(); ; {
		d.appending.acquire()
		d.mu.Lock()
		isBypassed := d.isBypassed()
		isFull := !isBypassed && d.sealed == nil && (!d.hasRoom(way, r) || d.current.isIncomplete)
		if d.admittedAt = start; isFull {
			d.seal()
		}
		delay, checkpointed := d.delayOf(way, r), d.checkpointed
		d.mu.Unlock()
		if isFull || delay > 0 {
			d.cfg.Filled()
		}
		if isBypassed {
			return errBypassed
		} else if delay == 0 {
			return nil
		}
		d.appending.release()
		remaining := bypassTimeouts*d.cfg.Timeout - time.Since(start)
		select {
		case <-checkpointed:
			start = time.Now()
		case <-time.After(min(delay, remaining)):
			if delay >= remaining {
				d.bypass(fmt.Errorf("a checkpoint takes more than %s", bypassTimeouts*d.cfg.Timeout))
			}
		}
	}
}

// seal starts the next segment. d.appending and d.mu are held.
func (d *Device) seal() {
	d.sealed, d.sealedAt = d.current, time.Now()
	d.current = &segment{slot: 1 - d.sealed.slot, first: d.logSync.written + 1}
	if d.shorteners > 0 {
		d.current.shortLimit = max(2*d.cfg.LargeWrite, d.sealed.size/shortFraction)
	}
}

// adaptCapacity learns from the checkpoint of a segment. d.mu is held.
func (d *Device) adaptCapacity(size int64, took time.Duration) {
	if 2*size >= d.fullLimit() { // The fixed costs dominate a smaller one.
		factor := min(2, float64(d.cfg.Timeout)/float64(max(took, 1)))
		d.capacity, d.lastDuration = max(allocationStep, int64(factor*float64(size))), min(took, d.cfg.Timeout)
	}
}
