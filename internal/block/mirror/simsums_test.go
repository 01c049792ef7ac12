package mirror

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// sumPages is the contents of a file of sums. Each page lacks its trailing zeros.
type sumPages []string

func (s sumPages) Size() int64  { return int64(len(s)) * pageSize }
func (s sumPages) Close() error { return nil }

func (s sumPages) Read(_ context.Context, p []byte, offset int64) error {
	clear(p)
	for i, page := range s[offset/pageSize:][:len(p)/pageSize] {
		copy(p[i*pageSize:], page)
	}
	return nil
}

func (s sumPages) Extents(_ context.Context, r drivers.Range) (data []drivers.Range, _ error) {
	for at := r.Start; at < r.End; at += pageSize {
		if s[at/pageSize] != "" {
			data = block.AppendRange(data, drivers.Range{Start: at, End: at + pageSize})
		}
	}
	return data, nil
}

// sumSnapshot is a snapshot of the sums, and their state when it was taken.
type sumSnapshot struct {
	sumPages
	uncertain   block.Ranges
	isBuilding  bool
	openErr     error // why it has no pages
	mayBeMarked uint64
}

// simSums is a process's SumStore.
type simSums struct{ *process }

func (s simSums) Size() int64 {
	defer s.lock()()
	return sumPages(s.sums.cache).Size()
}

func (s simSums) Grow(_ context.Context, size int64) error {
	return s.allocate(func() error { s.sums.grow(int(size / pageSize)); return nil })
}

func (s simSums) Read(ctx context.Context, p []byte, offset int64) error {
	err := s.access(func() error { return sumPages(s.sums.cache).Read(ctx, p, offset) })
	if errors.Is(err, syscall.EIO) {
		defer s.lock()()
		s.noteUnreadableSums(int(offset / pageSize))
	}
	return err
}

func (s simSums) Extents(ctx context.Context, r drivers.Range) (data []drivers.Range, err error) {
	err = s.access(func() error { data, err = sumPages(s.sums.cache).Extents(ctx, r); return err })
	return data, err
}

func (s simSums) Write(_ context.Context, p []byte, offset int64) error {
	return s.allocate(func() error {
		for i := range len(p) / pageSize {
			page := p[i*pageSize:][:pageSize]
			page = bytes.TrimSuffix(page, make([]byte, pageSize-128)) // This is much faster.
			s.sums.write(int(offset/pageSize)+i, string(bytes.TrimRight(page, "\x00")))
		}
		if s.summed == nil {
			return nil
		}
		if _, isBuilding := s.summed.Uncertain(); isBuilding { // It adopts the primary's marks.
			s.mayBeMarked |= s.findMarks(s.sums.cache, nil)
		}
		return nil
	})
}

func (s simSums) Zero(_ context.Context, r drivers.Range, _ bool) error {
	return s.allocate(func() error {
		for at := r.Start; at < r.End; at += pageSize {
			s.sums.write(int(at/pageSize), "")
		}
		return nil
	})
}

func (s simSums) Flush(context.Context) error {
	err := s.access(func() error {
		if s.sums.isDirty[0] && s.rng.IntN(2) == 0 { // The disk may store the superblock first.
			s.sums.disk[0] = s.sums.cache[0]
			s.checkDurableSums(s.node)
		}
		if s.sumSyncErrors == 0 {
			s.sums.sync()
			s.forgetClearedMarks()
			return nil
		}
		s.sumSyncErrors--
		s.sums.loseSome(s.rng)
		if s.rng.IntN(2) == 0 {
			s.sums.dropCache()
		}
		s.logf("%s: a sync of the sums fails", s.id)
		return syscall.EIO
	})
	s.delay(s.diskDelay)
	return err
}

func (s simSums) DropCache() error {
	return s.access(func() error { s.sums.dropCache(); return nil })
}

func (s simSums) CreateSnapshot(_ context.Context, id cairn.SnapshotID) error {
	return s.allocate(func() error {
		if _, exists := s.sumSnapshots[id]; exists {
			return cairn.ErrExists
		}
		uncertain, isBuilding := s.summed.Uncertain()
		s.sumSnapshots[id] = sumSnapshot{slices.Clone(s.sums.cache), uncertain, isBuilding, nil, s.mayBeMarked}
		return nil
	})
}

func (s simSums) OpenSnapshot(_ context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	var snapshot sumSnapshot
	err := s.access(func() error {
		if snapshot = s.sumSnapshots[id]; snapshot.sumPages == nil {
			return cmp.Or(snapshot.openErr, cairn.ErrNotFound)
		}
		return nil
	})
	return snapshot, err
}

func (s simSums) DeleteSnapshot(_ context.Context, id cairn.SnapshotID) error {
	return s.access(func() error { delete(s.sumSnapshots, id); return nil })
}

// upgrade lets each running replica get checksums within some time.
func (w *world) upgrade(delay func() time.Duration) {
	if w.hasSums && !w.lacksRecords {
		return
	}
	w.logf("checksums are enabled")
	w.counts["upgrades"]++
	w.hasSums, w.lacksRecords = true, false
	for _, n := range w.nodes {
		if p := n.running; p != nil && p.replica != nil {
			w.after(delay(), p.enableChecksums)
		}
	}
}

// enableChecksums retries in the background after a failure, while the replica serves without.
func (p *process) enableChecksums() {
	p.mu.Unlock()
	defer p.acting.lock()()
	p.mu.Lock()
	replica, needsRecord := p.replica, !p.lacksRecords
	if replica == nil || p.isDead || !p.hasSums {
		return
	}
	p.mu.Unlock()
	err := replica.EnableChecksums(p.ctx, simSums{p})
	if err == nil && needsRecord {
		err = replica.RecordChanges(p.ctx)
	}
	if err == nil && needsRecord && p.hasLog {
		err = replica.StartLog(p.ctx, p.createLog())
	}
	if p.mu.Lock(); err != nil {
		p.after(time.Second, p.enableChecksums)
	}
}

// revertFiles is the part of a revert that the pool performs. It can be interrupted between the files.
func (p *process) revertFiles(id cairn.SnapshotID) (hasSums bool, err error) {
	if err := p.access(func() error {
		if p.active != p.node || !p.mustRevert || p.revertTo != id {
			return drivers.ErrOverBudget
		}
		for i := range p.data.cache {
			p.data.write(i, p.snapshots[id].at(i))
		}
		p.data.sync()
		p.checkDurableSums(p.node)
		return nil
	}); err != nil {
		return false, err
	}
	err = p.access(func() error {
		p.writeLog = logContents{}
		for i, page := range p.sumSnapshots[id].sumPages {
			p.sums.write(i, page)
			hasSums = true
		}
		p.mayBeMarked |= p.sumSnapshots[id].mayBeMarked
		p.sums.sync()
		return nil
	})
	return hasSums, err
}

// checkSums checks that no certain sum in a file contradicts data that is not damaged.
func (w *world) checkSums(what string, data sectors, sums sumPages, uncertain block.Ranges, log *writelog.Recovery) {
	cfg := checksum.Config{Cache: checksum.NewCache(1 << 20), Logger: slog.New(slog.DiscardHandler), SumsPerPage: w.sumsPerPage, ChangeShape: w.changeShape}
	r := checksum.NewReader(cfg, frozen(data))
	if err := r.LoadSnapshot(w.ctx, slices.Clone(sums)); err != nil && !w.hasDamage {
		w.failf("%s: %v", what, err)
	}
	if log != nil && log.IsComplete && r.Changes() != nil {
		replayChanges(r.Changes(), log)
		w.checkRecord(recordedVersion{what, r.Changes(), slices.Clone(data), nil})
		uncertain = log.Doubts
		for offset := range log.Sums {
			uncertain = block.Union(uncertain, block.Ranges{{Start: offset, End: offset + blockSize}})
		}
	} else {
		w.checkRecord(recordedVersion{what, r.Changes(), slices.Clone(data), uncertain})
	}
	blocks, err := r.Inspect(w.ctx, make([]byte, blockCount(drivers.Range{End: r.Size()})*blockSize), 0)
	if err != nil {
		w.failf("%s: %v", what, err)
	}
	for i, b := range blocks {
		if b.State == checksum.Damaged && !uncertain.Contains(int64(i)*blockSize) && !w.wasDamaged[i] {
			w.failf("%s: block %d of %v has a wrong sum: %+v", what, i, data, b)
		}
	}
}

// checkDurableSums checks the sums with which a replica would start if it lost power now.
func (w *world) checkDurableSums(n *node) {
	h, _ := n.parseHeader(n.metadata.disk)
	if h.Checkpoint == 0 || w.hasDamage {
		return
	}
	var recent block.Ranges
	for at := int64(0); at < n.size.Load() && !h.IsSummed; at += w.regionSize {
		if n.durableStamp(geometry(w.regionSize).regionAt(at)) > h.Summed {
			recent = block.AppendRange(recent, drivers.Range{Start: at, End: at + w.regionSize})
		}
	}
	log := n.writeLog.durable().Recovery
	if log.IsComplete = log.IsComplete && h.Log != 0; log.HasLoss || len(log.Damaged) > 0 {
		w.failf("the log of %s looks damaged: %+v", n.id, log)
	}
	w.checkSums("the disk of "+string(n.id), n.durable(), n.sums.disk, recent, &log)
}

// inspect describes all blocks of an open replica.
func (w *world) inspect(n *node) ([]checksum.Block, error) {
	data := n.running.summed
	w.mu.Unlock()
	defer w.mu.Lock()
	return data.Inspect(w.ctx, make([]byte, blockCount(drivers.Range{End: n.size.Load()})*blockSize), 0)
}

// checkSumsAtRest checks that every block of every member is verified.
func (w *world) checkSumsAtRest() {
	for _, n := range w.nodes {
		if h, _ := n.parseHeader(n.metadata.disk); (h.Format >= checksumFormat) != w.hasSums {
			w.failf("at rest, %s has format %d", n.id, h.Format)
		}
		if !w.hasSums || w.ctx.Err() != nil {
			continue
		}
		blocks, err := w.inspect(n)
		if status := n.running.replica.Checksums(); err != nil || status != (ChecksumStatus{IsEnabled: true}) {
			w.failf("at rest, the checksums of %s are %+v: %v", n.id, status, err)
		}
		for i, b := range blocks {
			if b.Actual != b.Expected && b.State != checksum.Unreadable && (!n.isAsync || !w.wasDamaged[i]) {
				w.failf("at rest, block %d of %s is %+v", i, n.id, b)
			}
		}
	}
}
