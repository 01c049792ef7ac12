package writelog

import (
	"context"
	"errors"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// The hot set of a segment has the ranges that its intents name.

const (
	maxHotRanges = 512
	// zeroFactor enlarges the hot set for trims, which are that much faster than writes.
	zeroFactor = 32
	maxStreams = 16
)

func (s *segment) coldBytes(way route, r drivers.Range) int64 {
	return (block.Ranges{r}).Without(s.hot[way]).Total()
}

func (s *segment) isHot(way route, r drivers.Range) bool { return s.coldBytes(way, r) == 0 }

func (d *Device) hotSize(way route) int64 {
	if way == directZero {
		return zeroFactor * d.cfg.HotSize
	}
	return d.cfg.HotSize
}

// hotRoom returns the bytes that the hot set would have left after a change. d.mu is held.
func (d *Device) hotRoom(way route, r drivers.Range) int64 {
	return d.hotSize(way) - d.current.hot[way].Total() - d.current.coldBytes(way, r)
}

// announce returns once a crash would leave a range in doubt.
func (d *Device) announce(ctx context.Context, way route, r drivers.Range) (end func(), err error) {
	if err = d.admit(way, r); err == nil {
		err = d.addIntent(ctx, way, r)
	}
	s, isBypassed := d.current, errors.Is(err, errBypassed)
	end, intent := s.beginChange(), s.lastIntent
	if isBypassed {
		err = d.markIncomplete(ctx)
	}
	if d.appending.release(); err == nil && !isBypassed {
		err = d.syncUpTo(&d.logSync, d.file, intent)
	}
	if err != nil {
		return end, err
	}
	return end, d.assertAnnounced(s, way, r, intent)
}

// announceAhead adds the intents that fit the current segment. The first change syncs them all.
func (d *Device) announceAhead(ctx context.Context, changes [directKinds][]drivers.Range) error {
	d.appending.acquire()
	defer d.appending.release()
	for way, ranges := range changes {
		for _, r := range ranges {
			d.mu.Lock()
			fits := !d.isBypassed() && d.hasRoom(route(way), r)
			d.mu.Unlock()
			if !fits {
				return nil
			}
			if err := d.addIntent(ctx, route(way), r); err != nil && !errors.Is(err, errBypassed) {
				return err
			}
		}
	}
	return nil
}

// addIntent adds a range to the hot set, with what its stream is likely to change next. The caller
// holds d.appending.
func (d *Device) addIntent(ctx context.Context, way route, r drivers.Range) error {
	s := d.current
	var ahead int64
	if way == directWrite { // Trims leave holes, but a recovery would have to read the data between them.
		d.mu.Lock()
		ahead = min(d.streams.follow(r, d.cfg.HotSize), max(0, d.hotRoom(way, r)))
		d.mu.Unlock()
	}
	if s.isHot(way, r) {
		return d.resume(ctx)
	}
	intent := checksum.WholeBlocks(drivers.Range{Start: r.Start, End: min(r.End+ahead, d.Size())})
	if err := d.append(ctx, record{kind: kindIntent, Range: intent}); err != nil {
		return d.bypassIfFull(err)
	}
	defer d.lock()()
	s.hot[way], s.lastIntent = block.Union(s.hot[way], block.Ranges{intent}), d.logSync.written
	return nil
}

// streams detects sequential writes.
type streams struct {
	recent []stream // the least recently used one first
	bytes  int64    // of all changes
}

type stream struct {
	drivers.Range
	usedAt int64 // in streams.bytes
}

// follow records a change, and returns how much of a hot set to spend on the bytes that follow it.
func (s *streams) follow(r drivers.Range, hotSize int64) int64 {
	s.bytes += r.Len()
	next := stream{r, s.bytes}
	slack := min(8*r.Len(), hotSize/4) // Concurrent requests arrive in any order.
	s.recent = slices.DeleteFunc(s.recent, func(old stream) bool {
		isContinued := old.End-slack <= r.End && r.Start <= old.End+slack
		if isContinued {
			next.Start, next.End = min(next.Start, old.Start), max(next.End, old.End)
		}
		return isContinued || s.bytes-old.usedAt > hotSize
	})
	s.recent = append(s.recent[max(0, len(s.recent)+1-maxStreams):], next)
	return min(next.Len()-r.Len(), hotSize/int64(len(s.recent)))
}
