package mirror

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"syscall"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// logSectorSize is the unit in which a simulated log is torn.
const logSectorSize = 1024

// logContents is a node's write log. A sector of zeros is an empty string.
type logContents struct {
	medium[string]
	shape writelog.Shape
	// isDamaged stands for damageMark, by the offset of a volume's sector in the log.
	isDamaged map[int64]bool
	// These are the last results of parse.
	inCache, onDisk parsedLog
}

func (l *logContents) image() logContents {
	return logContents{medium: l.medium.image(), shape: l.shape, isDamaged: maps.Clone(l.isDamaged)}
}

// parsedLog is what a replica would find in its log if it started now.
type parsedLog struct {
	source []string
	writelog.Recovery
	sectors map[int]loggedSector
}

type loggedSector struct {
	value  uint32
	offset int64
}

// logReader reads a log without delays or faults.
type logReader struct {
	writelog.File
	source     []string
	lastOffset int64
}

func (r *logReader) Size() int64 { return int64(len(r.source)) * logSectorSize }

func (r *logReader) Read(_ context.Context, p []byte, offset int64) error {
	clear(p)
	for part := range (block.Ranges{{Start: offset, End: offset + int64(len(p))}}).Pieces(logSectorSize) {
		if sector := r.source[part.Start/logSectorSize]; sector != "" {
			copy(p[part.Start-offset:], sector[part.Start%logSectorSize:])
		}
	}
	r.lastOffset = offset
	return nil
}

// noStore fails each read that the log does not answer.
type noStore struct{ writelog.Store }

func (noStore) Read(context.Context, []byte, int64) error { return syscall.EIO }

func (l *logContents) parse(last *parsedLog, source []string) *parsedLog {
	if slices.Equal(last.source, source) {
		return last
	}
	*last = parsedLog{source: slices.Clone(source), sectors: map[int]loggedSector{}}
	log, file := writelog.New(writelog.Config{Store: noStore{}, Shape: l.shape}), &logReader{source: source}
	recovery, err := log.Load(context.Background(), file, 0)
	if err != nil {
		return last
	}
	last.Recovery = *recovery
	value := make([]byte, 4)
	for offset := range recovery.Sums {
		for at := offset; at < offset+blockSize; at += sectorSize {
			if log.Read(context.Background(), value, at) == nil {
				last.sectors[int(at/sectorSize)] = loggedSector{decodeSectors(value)[0], file.lastOffset}
			}
		}
	}
	return last
}

func (l *logContents) cached() *parsedLog  { return l.parse(&l.inCache, l.cache) }
func (l *logContents) durable() *parsedLog { return l.parse(&l.onDisk, l.disk) }

func (l *logContents) overlay(data sectors, log *parsedLog) sectors {
	if len(log.sectors) == 0 {
		return data
	}
	data = slices.Clone(data)
	for i, s := range log.sectors {
		if l.isDamaged[s.offset] {
			s.value |= damageMark
		}
		if i < len(data) {
			data[i] = s.value
		}
	}
	return data
}

// cached returns the volume as a replica has it after a kill, and durable as after a power failure.
func (c *diskContents) cached() sectors { return c.writeLog.overlay(c.data.cache, c.writeLog.cached()) }
func (c *diskContents) durable() sectors {
	return c.writeLog.overlay(c.data.disk, c.writeLog.durable())
}

// simLog is a process's writelog.File.
type simLog struct{ *process }

func (l simLog) Size() int64 { return l.logShape.FileSize() }

func (l simLog) Extents(_ context.Context, r drivers.Range) ([]drivers.Range, error) {
	return []drivers.Range{r}, nil
}

func (l simLog) Read(ctx context.Context, p []byte, offset int64) error {
	err := l.access(func() error {
		l.excuseUndetectable("")
		return (&logReader{source: l.writeLog.cache}).Read(ctx, p, offset)
	})
	if errors.Is(err, syscall.EIO) {
		defer l.lock()()
		l.counts["scrub errors"]++ // A scrub reads logged blocks like any other caller.
	}
	return err
}

// Write needs space on every other node, as on a pool that copies on write.
func (l simLog) Write(_ context.Context, p []byte, offset int64) error {
	return []func(func() error) error{l.access, l.allocate}[l.index%2](func() error {
		if !l.hasDamage && len(l.wasDamaged) == 0 || len(p) <= blockSize {
			l.writeLog.put(p, offset)
			return nil
		}
		before := l.cached()
		l.writeLog.put(p, offset)
		l.carryDamage(before, drivers.Range{Start: offset, End: offset + int64(len(p))})
		return nil
	})
}

func (l *logContents) put(p []byte, offset int64) {
	end := offset + int64(len(p))
	maps.DeleteFunc(l.isDamaged, func(at int64, _ bool) bool { return offset <= at && at < end })
	for part := range (block.Ranges{{Start: offset, End: end}}).Pieces(logSectorSize) {
		var sector, zeros [logSectorSize]byte
		i := int(part.Start / logSectorSize)
		copy(sector[:], l.cache[i])
		copy(sector[part.Start%logSectorSize:], p[part.Start-offset:])
		l.write(i, string(bytes.TrimSuffix(sector[:], zeros[:])))
	}
}

// carryDamage does for a record in a part of the log what simStore.write does for a write to the store.
func (l simLog) carryDamage(before sectors, part drivers.Range) {
	log := l.writeLog.cached()
	for i, s := range log.sectors {
		if s.offset < part.Start || s.offset >= part.End {
			continue
		}
		l.mayBeMarked |= l.findMarks(l.sums.cache, before) & blockBits(i, 1)
		written := block.Ranges{log.Entries[len(log.Entries)-1].Range}
		if i < len(before) && !written.Contains(int64(i)*sectorSize) && slices.ContainsFunc(before.block(i/sectorsPerBlock), isDamaged) {
			l.writeLog.isDamaged[s.offset] = true
		}
	}
}

// withLoggedDamage returns a value that is written to the store, with the mark of its copy in the log.
func (n *node) withLoggedDamage(sector int, value uint32) uint32 {
	if len(n.writeLog.isDamaged) == 0 {
		return value
	}
	if s, ok := n.writeLog.cached().sectors[sector]; ok && s.value == value && n.writeLog.isDamaged[s.offset] {
		return value | damageMark
	}
	return value
}

func (l simLog) Zero(_ context.Context, r drivers.Range, _ bool) error {
	return l.access(func() error { l.writeLog.put(make([]byte, r.Len()), r.Start); return nil })
}

func (l simLog) Flush(context.Context) error {
	return l.syncData(l.writeLog.sync, l.writeLog.loseSome)
}

func (l simLog) DropCache() error {
	return l.access(func() error { l.writeLog.dropCache(); return nil })
}

// createLog gives the node a file for its log, unless it has one.
func (p *process) createLog() simLog {
	defer p.lock()()
	if len(p.writeLog.cache) == 0 && !p.isDead {
		p.writeLog = logContents{shape: p.logShape, isDamaged: map[int64]bool{}}
		p.writeLog.grow(int(p.logShape.FileSize() / logSectorSize))
	}
	return simLog{p}
}

// replayOffline empties the log of a closed replica, as an operator can. Faults may interrupt it.
func (p *process) replayOffline(force bool) ReplayLoss {
	p.logf("%s: replays its log", p.id)
	p.mu.Unlock()
	opts := ReplayOptions{Force: force, KeepLog: p.index > 0}
	result, err := replayClosed(p.ctx, simFile{p}, simLog{p}, writelog.Config{Store: simStore{p}, Shape: p.logShape}, opts)
	if p.mu.Lock(); err == nil && !p.isDead {
		if p.counts["replayed bytes"] += int(result.Written); !result.IsLogKept {
			p.writeLog = logContents{}
		}
	}
	return result.Loss
}
