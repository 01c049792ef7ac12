package writelog

import (
	"context"
	"errors"
	"slices"
	"syscall"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// route is the way of a change to the disk.
type route int

const (
	directWrite route = iota // to the store, after an intent
	directZero               // the same, with a larger hot set
	logged

	directKinds = int(logged)
)

// routeOf returns the route of a write. d.mu is held.
func (d *Device) routeOf(r drivers.Range) route {
	// Overwriting logged blocks in the store costs another sync.
	isSmall := r.Len() < d.cfg.LargeWrite || r.Len() <= 2*d.cfg.LargeWrite && len(d.locate(r)) > 0
	if isSmall && !d.isBypassed() {
		return logged
	}
	return directWrite
}

// Write implements block.Device.
func (d *Device) Write(ctx context.Context, p []byte, offset int64) error {
	end, err := d.BeginWrite(ctx, p, offset)
	end()
	return err
}

// Zero implements block.Device.
func (d *Device) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	end, err := d.BeginZero(ctx, r, mayPunch, false)
	end()
	return err
}

func doNothing() {}

// BeginWrite is like Write, but the log names the change until a checkpoint that starts after end.
// The caller must call that also after an error, and before it begins another change.
func (d *Device) BeginWrite(ctx context.Context, p []byte, offset int64) (end func(), err error) {
	r := span(offset, len(p))
	if r.Len() == 0 {
		return doNothing, nil
	}
	d.mu.Lock()
	way := d.routeOf(r)
	d.mu.Unlock()
	if way == logged {
		if end, err = d.writeToLog(ctx, p, r); !errors.Is(err, errBypassed) {
			return end, d.report(err)
		}
	}
	return d.changeStore(ctx, directWrite, r, func() error { return d.cfg.Store.Write(ctx, p, offset) })
}

// BeginZero is like BeginWrite for Zero. isRedundant says that the range has only zeros already.
func (d *Device) BeginZero(ctx context.Context, r drivers.Range, mayPunch, isRedundant bool) (end func(), err error) {
	zero := func() error { return d.cfg.Store.Zero(ctx, r, mayPunch) }
	if found, _ := d.lookUp(r); isRedundant && len(found) == 0 || r.Len() == 0 {
		defer d.countDirectChange()
		return doNothing, zero()
	}
	return d.changeStore(ctx, directZero, r, zero)
}

// Announce is like BeginWrite for a change that affects only what the owner stores about a range.
func (d *Device) Announce(ctx context.Context, r drivers.Range) (end func(), err error) {
	end, err = d.announce(ctx, directWrite, r)
	return end, d.report(err)
}

var errBypassed = errors.New("the log is bypassed")

// bypassIfFull replaces the error of an append. The store may not need any space for the change.
func (d *Device) bypassIfFull(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		d.bypass(err)
		return errBypassed
	}
	return err
}

func (d *Device) writeToLog(ctx context.Context, p []byte, r drivers.Range) (end func(), err error) {
	if p, err = d.completeBlocks(ctx, p, r); err != nil {
		return doNothing, err
	}
	// Replicas must compare the records that only some of them have after a crash.
	if written, synced, _ := d.countsOf(&d.logSync); written-synced >= d.cfg.MaxUnsynced {
		if err := d.syncUpTo(&d.logSync, d.file, synced+1); err != nil {
			return doNothing, err
		}
	}
	err = d.admit(logged, r)
	defer d.appending.release()
	if err == nil {
		err = d.bypassIfFull(d.append(ctx, record{kind: kindWrite, Range: r, payload: p}))
	}
	if err != nil {
		return doNothing, err
	}
	return d.current.beginChange(), nil
}

func (s *segment) beginChange() (end func()) {
	s.changes.Add(1)
	s.openChanges.Add(1)
	return s.endChange
}

func (s *segment) endChange() {
	s.openChanges.Add(-1)
	s.changes.Done()
}

// edgesOf returns the blocks in which a change leaves some of the old data.
func (d *Device) edgesOf(r drivers.Range) (edges block.Ranges) {
	for _, rest := range (block.Ranges{checksum.WholeBlocks(r)}).Without(block.Ranges{r}) {
		if rest.Start < d.Size() {
			edges = block.AppendRange(edges, checksum.WholeBlocks(rest))
		}
	}
	return edges
}

// completeBlocks adds the old data around a write.
func (d *Device) completeBlocks(ctx context.Context, p []byte, r drivers.Range) ([]byte, error) {
	whole := checksum.WholeBlocks(r)
	if whole == r {
		return p, nil
	}
	data := make([]byte, whole.Len())
	for _, edge := range d.edgesOf(r) {
		if err := checksum.ReadPadded(ctx, d, data[edge.Start-whole.Start:][:edge.Len()], edge.Start); err != nil {
			return nil, err
		}
	}
	copy(data[r.Start-whole.Start:], p)
	return data, nil
}

func (d *Device) changeStore(ctx context.Context, way route, r drivers.Range, change func() error) (end func(), err error) {
	if end, err = d.announce(ctx, way, r); err != nil {
		return end, d.report(err)
	}
	if found, _ := d.lookUp(r); len(found) > 0 {
		return end, d.report(d.replaceLogged(ctx, r, change))
	}
	defer d.countDirectChange()
	return end, change()
}

// replaceLogged changes a range of the store whose blocks the log has. Their records stay valid until
// the new data is durable, because they may have the only copy of a flushed write.
func (d *Device) replaceLogged(ctx context.Context, r drivers.Range, change func() error) (err error) {
	d.draining.acquire()
	defer d.draining.release()
	defer func() {
		defer d.lock()()
		if err != nil && d.sealed != nil {
			d.sealed.isDrained = false
		}
	}()
	for _, edge := range d.edgesOf(r) {
		found, _ := d.lookUp(edge)
		if err := d.copyToStore(ctx, found); err != nil {
			return err
		}
	}
	err = change()
	count := d.countDirectChange()
	if err != nil {
		return err
	}
	if err := d.syncStore(always); err != nil {
		return err
	}
	if err := d.assertStoreIsDurable(count); err != nil {
		return err
	}
	d.appending.acquire()
	defer d.appending.release()
	if found, _ := d.lookUp(r); len(found) == 0 { // Only logged blocks have room reserved.
		return nil
	}
	return d.append(ctx, record{kind: kindRevoke, Range: r})
}

// IsPrepared reports whether a write would probably not wait for the disk.
func (d *Device) IsPrepared(offset, length int64) bool {
	r := drivers.Range{Start: offset, End: offset + length}
	d.mu.Lock()
	way, isReady := d.routeOf(r), !d.needsResume
	if way == logged {
		isReady = isReady && d.delayOf(way, r) == 0 && d.logSync.written-d.logSync.synced < d.cfg.MaxUnsynced
	} else if d.file != nil {
		isReady = isReady && d.current.isHot(way, r) && d.logSync.synced >= d.current.lastIntent && len(d.locate(r)) == 0
	}
	d.mu.Unlock()
	return isReady && (way == logged || d.cfg.Store.IsPrepared(offset, length))
}

// Prepare lets several changes share their waits for the disk.
func (d *Device) Prepare(ctx context.Context, writes, zeros []drivers.Range) error {
	d.mu.Lock()
	writes = slices.DeleteFunc(slices.Clone(writes), func(r drivers.Range) bool { return d.routeOf(r) == logged })
	d.mu.Unlock()
	direct := slices.Concat(writes, zeros)
	if len(direct) > 1 {
		// Large trims are often redundant.
		small := slices.DeleteFunc(slices.Clone(zeros), func(r drivers.Range) bool { return r.Len() > d.cfg.HotSize/8 })
		if err := d.announceAhead(ctx, [directKinds][]drivers.Range{directWrite: writes, directZero: small}); err != nil {
			return d.report(err)
		}
	}
	direct = slices.DeleteFunc(direct, func(r drivers.Range) bool { return d.cfg.Store.IsPrepared(r.Start, r.Len()) })
	if len(direct) == 0 {
		return nil
	}
	return d.cfg.Store.PrepareRanges(direct)
}
