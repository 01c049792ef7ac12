package mirror

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// sectorSize is the unit of a simulated volume. A sector is a number, followed by zeros.
const sectorSize = blockSize / 2

// sectors is the contents of a volume or of a part of it.
type sectors []uint32

func (s sectors) encode(p []byte) []byte {
	clear(p)
	for i, value := range s {
		binary.BigEndian.PutUint32(p[i*sectorSize:], value&^damageMark)
	}
	return p
}

func decodeSectors(p []byte) (s sectors) {
	for sector := range slices.Chunk(p, sectorSize) {
		s = append(s, binary.BigEndian.Uint32(sector))
	}
	return s
}

func (s sectors) at(i int) uint32 {
	if i >= len(s) {
		return 0
	}
	return s[i]
}

// medium is a file's sectors, in the page cache and on the disk.
type medium[T any] struct {
	cache, disk []T
	isDirty     []bool
}

func (m *medium[T]) grow(count int) {
	more := max(0, count-len(m.cache))
	m.cache, m.disk = append(m.cache, make([]T, more)...), append(m.disk, make([]T, more)...)
	m.isDirty = append(m.isDirty, make([]bool, more)...)
}

func (m *medium[T]) write(i int, value T) { m.cache[i], m.isDirty[i] = value, true }

func (m *medium[T]) sync() { m.writeBack(func() bool { return true }) }

// loseSome writes back only some dirty sectors. Like Linux, it marks all of them as clean.
func (m *medium[T]) loseSome(rng *rand.Rand) {
	kept := rng.IntN(3)
	m.writeBack(func() bool { return rng.IntN(2) < kept })
}

func (m *medium[T]) writeBack(isKept func() bool) {
	for i, isDirty := range m.isDirty {
		if isDirty && isKept() {
			m.disk[i] = m.cache[i]
		}
	}
	clear(m.isDirty)
}

func (m *medium[T]) dropCache() {
	for i, isDirty := range m.isDirty {
		if !isDirty {
			m.cache[i] = m.disk[i]
		}
	}
}

// image returns what a copy of the disk would contain.
func (m *medium[T]) image() medium[T] {
	return medium[T]{slices.Clone(m.disk), slices.Clone(m.disk), make([]bool, len(m.disk))}
}

// diskContents is everything that a replica stores.
type diskContents struct {
	data         medium[uint32]
	metadata     medium[[headerSize]byte]
	snapshots    map[cairn.SnapshotID]sectors
	sums         medium[string]
	sumSnapshots map[cairn.SnapshotID]sumSnapshot
	// mayBeMarked has a bit for each block that the replica may take for lost, whatever its data.
	mayBeMarked uint64
	writeLog    logContents
}

func (c *diskContents) image() *diskContents {
	return &diskContents{c.data.image(), c.metadata.image(), maps.Clone(c.snapshots), c.sums.image(), maps.Clone(c.sumSnapshots), c.mayBeMarked, c.writeLog.image()}
}

// disk is a node's storage and its faults.
type disk struct {
	diskContents
	size          atomic.Int64 // The engine reads it while it holds its own locks.
	unreadable    map[int]bool // sectors that fail until they are rewritten
	lastHeader    parsedHeader
	hangsUntil    time.Time
	fullUntil     time.Time
	failures      int       // how many of the next calls fail
	syncErrors    int       // how many of the next syncs of data fail
	sumSyncErrors int       // the same for the sums
	failedAt      time.Time // when a call last returned EIO
	syncTime      time.Duration
	readTime      time.Duration // of ReadDisk
	// hasUnrecordedFailure is set from a failed sync until the metadata or the flag records it.
	hasUnrecordedFailure bool
	hasLossFlag          bool
	isImage              bool   // the disk lacks writes, whatever its condition
	mounts, copies       uint64 // how often the pool was mounted again, and the data was replaced by a copy
}

func (d *disk) grow(size int64) {
	d.data.grow(int(size / sectorSize))
	d.size.Store(int64(len(d.data.cache)) * sectorSize)
}

// access performs a call that takes virtual time, and may hang or fail.
func (p *process) access(call func() error) error {
	p.delay(p.diskDelay)
	defer p.lock()()
	for p.ctx.Err() == nil && time.Now().Before(p.hangsUntil) {
		p.sleepUnlocked(p.ctx, time.Until(p.hangsUntil))
	}
	if p.isDead {
		return errDead
	}
	if p.failures == 0 {
		return call()
	}
	// A call that reports an error may have had its effect.
	if p.failures--; p.rng.IntN(2) == 0 {
		_ = call()
	}
	p.failedAt = time.Now()
	p.logf("%s: a disk call fails", p.id)
	return syscall.EIO
}

// allocate is like access for a call that needs free space.
func (p *process) allocate(call func() error) error {
	return p.access(func() error {
		if time.Now().Before(p.fullUntil) {
			return fmt.Errorf("%w: %w", cairn.ErrNoSpace, syscall.ENOSPC)
		}
		return call()
	})
}

// simStore is a process's Store.
type simStore struct{ *process }

func (s simStore) Size() int64 { return s.size.Load() }

func (s simStore) IsPrepared(offset, _ int64) bool { return offset%blockSize == 0 }
func (s simStore) Prepare(_, _ int64) error        { return s.allocate(func() error { return nil }) }

func (s simStore) PrepareRanges([]drivers.Range) error { return s.Prepare(0, 0) }

func (s simStore) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	defer s.lock()()
	s.excuseUndetectable("")
	return frozen(s.data.cache).Extents(ctx, r)
}

func (s simStore) Read(ctx context.Context, p []byte, offset int64) error {
	// The sums may be created, or the term may end, before a read without sums returns.
	s.mu.Lock()
	s.counts["bytes read"] += len(p)
	isUnverified := s.isLeading && !s.summed.HasSums()
	s.mu.Unlock()
	return s.access(func() error {
		s.excuseUndetectable("")
		for i := int(offset / sectorSize); isUnverified && i < (int(offset)+len(p))/sectorSize; i++ {
			if isDamaged(s.data.cache[i]) {
				s.excuse(i/sectorsPerBlock, "undetectable blocks")
			}
		}
		for i := range len(p) / sectorSize {
			if s.unreadable[int(offset/sectorSize)+i] {
				s.failedAt = time.Now()
				return syscall.EIO
			}
		}
		return frozen(s.data.cache).Read(ctx, p, offset)
	})
}

func (s simStore) TryRead(p []byte, offset int64) bool {
	defer s.lock()()
	s.excuseUndetectable("")
	return !s.isDead && len(s.unreadable) == 0 && frozen(s.data.cache).Read(s.ctx, p, offset) == nil
}

// ReadDisk returns dirty sectors from the cache, as if it had written them back. It reads each
// sector at a different time.
func (s simStore) ReadDisk(p []byte, offset int64) error {
	s.mu.Lock()
	readTime := s.readTime
	s.counts["bytes scrubbed"] += len(p)
	s.mu.Unlock()
	sleep(s.ctx, readTime)
	i := int(offset / sectorSize)
	for sector := range slices.Chunk(p, sectorSize) {
		if err := s.access(func() error {
			if s.unreadable[i] {
				return syscall.EIO
			}
			value := s.data.disk[i]
			if s.data.isDirty[i] {
				value = s.data.cache[i]
			}
			sectors{value}.encode(sector)
			return nil
		}); err != nil {
			defer s.lock()()
			if !s.isDead {
				s.counts["scrub errors"]++
			}
			return err
		}
		i++
	}
	return nil
}

func (s simStore) Write(_ context.Context, p []byte, offset int64) error {
	return s.write(decodeSectors(p), offset)
}

func (s simStore) Zero(_ context.Context, r drivers.Range, _ bool) error {
	return s.write(make(sectors, r.Len()/sectorSize), r.Start)
}

// write stores two halves separately, so that a write can be torn.
func (s simStore) write(values sectors, offset int64) error {
	next := int(offset / sectorSize)
	// No checksum can show that a partial write has replaced the damaged part of a block.
	s.mu.Lock()
	for _, edge := range []int{next, next + len(values) - 1} {
		if other := edge ^ 1; !s.isDead && isDamaged(s.data.cache[edge]) && (other < next || other >= next+len(values)) && other < len(s.data.cache) {
			s.data.cache[other] |= damageMark
			s.data.disk[other] |= damageMark
		}
	}
	s.mu.Unlock()
	for half := range slices.Chunk(values, (len(values)+1)/2) {
		if err := s.allocate(func() error {
			s.mayBeMarked |= s.findMarks(s.sums.cache, s.cached()) & blockBits(next, len(half))
			for i, value := range half {
				s.data.write(next+i, s.withLoggedDamage(next+i, value))
				delete(s.unreadable, next+i)
			}
			return nil
		}); err != nil {
			return err
		}
		next += len(half)
	}
	return nil
}

func (s simStore) Flush(context.Context) error { return s.syncData(s.data.sync, s.data.loseSome) }

// syncData syncs the store or the log.
func (p *process) syncData(sync func(), loseSome func(*rand.Rand)) error {
	p.mu.Lock()
	syncTime := p.syncTime
	p.counts["syncs"]++
	p.mu.Unlock()
	sleep(p.ctx, syncTime)
	err := p.access(func() error {
		if p.syncErrors == 0 {
			sync()
			return nil
		}
		p.syncErrors--
		loseSome(p.rng)
		p.hasUnrecordedFailure = true
		p.logf("%s: a sync fails", p.id)
		return syscall.EIO
	})
	// Later writes may complete before the caller learns the result.
	p.delay(p.diskDelay)
	return err
}

func (s simStore) DropCache() error {
	return s.access(func() error { s.data.dropCache(); return nil })
}

func (s simStore) Grow(_ context.Context, size int64) error {
	return s.allocate(func() error { s.grow(size); return nil })
}

func (s simStore) Snapshots(context.Context) (ids []cairn.SnapshotID, err error) {
	err = s.access(func() error { ids = slices.Sorted(maps.Keys(s.snapshots)); return nil })
	return ids, err
}

func (s simStore) CreateSnapshot(_ context.Context, id cairn.SnapshotID) error {
	return s.allocate(func() error {
		if s.snapshots[id] != nil {
			return cairn.ErrExists
		}
		s.snapshots[id] = slices.Clone(s.data.cache)
		s.checkSnapshot(s.node, id)
		return nil
	})
}

func (s simStore) OpenSnapshot(_ context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	var snapshot frozen
	err := s.access(func() error {
		s.excuseUndetectable(id)
		if snapshot = frozen(s.snapshots[id]); snapshot == nil {
			return cairn.ErrNotFound
		} else if len(snapshot) == 0 {
			return cairn.ErrCorrupt
		}
		return nil
	})
	return simSnapshot{snapshot, s.process, id}, err
}

// simSnapshot is an open snapshot. As with layers, its reads fail once it is deleted.
type simSnapshot struct {
	frozen
	owner *process
	id    cairn.SnapshotID
}

func (s simSnapshot) Read(ctx context.Context, p []byte, offset int64) error {
	defer s.owner.lock()()
	if s.owner.snapshots[s.id] == nil {
		return cairn.ErrNotFound
	}
	s.owner.counts["bytes read"] += len(p)
	return s.frozen.Read(ctx, p, offset)
}

// frozen reads sectors without delays or faults.
type frozen sectors

func (f frozen) Size() int64  { return int64(len(f)) * sectorSize }
func (f frozen) Close() error { return nil }

func (f frozen) Read(_ context.Context, p []byte, offset int64) error {
	sectors(f[offset/sectorSize:][:len(p)/sectorSize]).encode(p)
	return nil
}

func (f frozen) Extents(_ context.Context, r drivers.Range) (data []drivers.Range, _ error) {
	for part := range (block.Ranges{r}).Pieces(blockSize) {
		if slices.ContainsFunc(f[part.Start/sectorSize:part.End/sectorSize], func(value uint32) bool { return value&^damageMark != 0 }) {
			data = block.AppendRange(data, part)
		}
	}
	return data, nil
}

// metadataSector returns where a medium stores an offset of the metadata. It interleaves the four
// parts of that file, because only the start of each is in use.
func metadataSector(offset int) int {
	return offset%copyDistance/headerSize*(MetadataSize/copyDistance) + offset/copyDistance
}

// loseSomeMetadata lets each page of stamps reach the disk by itself, even if it shares a sector.
func (w *world) loseSomeMetadata(n *node) {
	m, size := &n.metadata, w.stampsPerPage*stampSize
	for _, i := range []int{metadataSector(stampsOffset), metadataSector(stampsOffset + copyDistance)} {
		if size == 0 || i >= len(m.disk) || !m.isDirty[i] {
			continue
		}
		for at := 0; at+size <= headerSize; at += size {
			if w.rng.IntN(2) == 0 {
				copy(m.disk[i][at:at+size], m.cache[i][at:])
			}
		}
	}
	m.loseSome(w.rng)
}

// simFile is a process's File.
type simFile struct{ *process }

func (f simFile) ReadAt(p []byte, offset int64) (int, error) {
	return len(p), f.access(func() error {
		f.eachSector(p, offset, func(i int, part []byte, at int) { copy(part, f.metadata.cache[i][at:]) })
		return nil
	})
}

func (f simFile) WriteAt(p []byte, offset int64) (int, error) {
	return len(p), f.access(func() error {
		var before header
		if offset == 0 {
			before, _ = f.parseHeader(f.metadata.cache)
		}
		f.eachSector(p, offset, func(i int, part []byte, at int) {
			sector := f.metadata.cache[i]
			copy(sector[at:], part)
			f.metadata.write(i, sector)
		})
		if offset > 0 {
			return nil
		}
		h, _ := f.parseHeader(f.metadata.cache)
		f.hasUnrecordedFailure = f.hasUnrecordedFailure && h.Boot != ""
		f.hasNewCheckpoint = f.hasNewCheckpoint || h.Checkpoint != before.Checkpoint || h.Summed != before.Summed
		if h.Settled > before.Settled {
			f.checkSettled(f.node, h.Settled)
		}
		return nil
	})
}

func (f simFile) eachSector(p []byte, offset int64, visit func(i int, part []byte, at int)) {
	for len(p) > 0 {
		i, at := metadataSector(int(offset)), int(offset%headerSize)
		n := min(len(p), headerSize-at)
		f.metadata.grow(i + 1)
		visit(i, p[:n], at)
		p, offset = p[n:], offset+int64(n)
	}
}

func (f simFile) Sync() error {
	err := f.access(func() error { f.metadata.sync(); return nil })
	defer f.lock()()
	if err != nil && !f.isDead {
		f.loseSomeMetadata(f.node)
	}
	if f.hasNewCheckpoint {
		f.hasNewCheckpoint = false
		f.checkDurableSums(f.node)
	}
	return err
}

// simLossFlag is a process's LossFlag.
type simLossFlag struct{ *process }

func (f simLossFlag) IsSet() (bool, error) {
	defer f.lock()()
	return f.hasLossFlag, nil
}

func (f simLossFlag) Set() error   { return f.store(true) }
func (f simLossFlag) Clear() error { return f.store(false) }

func (f simLossFlag) store(isSet bool) error {
	defer f.lock()()
	if f.isDead {
		return errDead
	}
	f.hasLossFlag, f.hasUnrecordedFailure = isSet, f.hasUnrecordedFailure && !isSet
	return nil
}
