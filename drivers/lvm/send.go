package lvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// pinSendSnapshots finds the snapshot and the base of a stream, and prevents their deletion until
// release is called. For a full stream, base is the snapshot itself; see diffVolumes.
func (o *op) pinSendSnapshots(spec drivers.SendSpec) (snap, base volume, release func(), err error) {
	snap, releaseSnap, err := o.pinSnapshot(spec.Snapshot)
	if err != nil || spec.Base == "" {
		return snap, snap, releaseSnap, err
	}
	base, releaseBase, err := o.pinSnapshot(spec.Base)
	if err != nil {
		releaseSnap()
		return volume{}, volume{}, nil, fmt.Errorf("base: %w", err)
	}
	return snap, base, func() { releaseSnap(); releaseBase() }, nil
}

// Send writes the blocks that differ between two snapshots.
func (p *Pool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	return calls.Send(ctx, &p.calls, id, "send snapshot "+string(spec.Snapshot), w, func(w io.Writer) (err error) {
		o := &op{store: p.store, ctx: ctx, id: id}
		if spec.Exchange {
			return o.sendArchive(spec, w)
		}
		from, err := resumeOffset(spec)
		if err != nil {
			return err
		}
		snap, base, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return err
		}
		defer release()
		f, done, err := o.openSnapshot(snap)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, done()) }()
		spans, err := o.diffVolumes(base, snap)
		if err != nil {
			return err
		}
		size, err := snap.logicalSize()
		if err != nil {
			return err
		}
		s, err := newStreamWriter(w, header{Snapshot: spec.Snapshot, Base: spec.Base, Size: size, From: from})
		if err != nil {
			return err
		}
		for _, part := range spans {
			if part.start, part.end = max(part.start, from), min(part.end, int64(snap.Size)); part.start >= part.end {
				continue
			}
			if err := o.sendVolumeRange(s, uncachedReader{f}, part); err != nil {
				return err
			}
		}
		return s.writeEnd()
	})
}

// uncachedReader reads a device and drops the data from the page cache, so that a stream does not
// evict data that clients read repeatedly.
type uncachedReader struct{ device *os.File }

// ReadAt implements io.ReaderAt.
func (o uncachedReader) ReadAt(data []byte, at int64) (int, error) {
	n, err := o.device.ReadAt(data, at)
	if err != nil {
		return n, err
	}
	return n, unix.Fadvise(int(o.device.Fd()), at, int64(n), unix.FADV_DONTNEED)
}

func (o *op) sendVolumeRange(s *streamWriter, f io.ReaderAt, part span) error {
	if part.isDiscarded {
		return s.writeRecord(recordZeros, part.start, part.end-part.start, nil)
	}
	buffer := make([]byte, min(maxRecordSize, part.end-part.start))
	for at := part.start; at < part.end; at += maxRecordSize {
		if err := o.ctx.Err(); err != nil {
			return err
		}
		data := buffer[:min(maxRecordSize, part.end-at)]
		if _, err := f.ReadAt(data, at); err != nil {
			return err
		}
		if err := s.writeRecord(recordData, at, int64(len(data)), data); err != nil {
			return err
		}
	}
	return nil
}

// SendSize estimates the size of a stream from the thin pool's metadata.
func (p *Pool) SendSize(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	return runReadOnlyCall(ctx, p.store, id, "size of snapshot "+string(spec.Snapshot), func(o *op) (int64, error) {
		snap, base, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return 0, err
		}
		defer release()
		from, err := resumeOffset(spec)
		if err != nil {
			return 0, err
		}
		spans, err := o.diffVolumes(base, snap)
		total := int64(len(streamMagic))
		for _, part := range spans {
			if !part.isDiscarded {
				total += max(0, part.end-max(part.start, from))
			}
		}
		return total, err
	})
}

// MapSnapshot returns the ranges of a snapshot that the thin pool has allocated. The rest is zero.
func (p *Pool) MapSnapshot(ctx context.Context, id cairn.ReplicaID, snapshot cairn.SnapshotID) ([]drivers.Range, error) {
	return runReadOnlyCall(ctx, p.store, id, "map snapshot "+string(snapshot), func(o *op) (data []drivers.Range, _ error) {
		snap, release, err := o.pinSnapshot(snapshot)
		if err != nil {
			return nil, err
		}
		defer release()
		spans, err := o.diffVolumes(snap, snap)
		for _, part := range spans {
			data = append(data, drivers.Range{Start: part.start, End: part.end})
		}
		return data, err
	})
}

// Changed estimates the number of bytes changed since a snapshot. It compares the kernel's write
// counter for the device with a baseline, recorded when the snapshot was created or when thin_delta
// last ran. Without a baseline it runs thin_delta. An idle volume therefore costs one run of
// thin_delta per restart.
func (p *Pool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	return runReadOnlyCall(ctx, p.store, id, "changes since "+string(since), func(o *op) (int64, error) {
		f, err := o.findReplica()
		if err != nil {
			return 0, err
		}
		snap, err := f.findSnapshot(since)
		if err != nil {
			return 0, err
		}
		// A revert was interrupted. Report that the data has changed, so that the caller repeats
		// the revert and thereby finishes it.
		if !f.isReady() || len(f.leftovers) > 0 {
			return 1, nil
		}
		if n, ok := o.writeTracker.bytesChangedSince(id, snap.Name, f.head); ok && n > 0 {
			return n, nil
		}
		// Flush first, because the write counter does not include writes that are still cached.
		if err := o.flushVolume(f.head); err != nil {
			return 0, err
		}
		if n, ok := o.writeTracker.bytesChangedSince(id, snap.Name, f.head); ok {
			return n, nil
		}
		now, known := o.writeTracker.readWriteCounter(f.head)
		spans, err := o.diffVolumes(snap, f.head)
		if err == nil {
			spans, err = o.ignoreSuperblockChange(snap, f.head, spans)
		}
		if err != nil {
			return 0, err
		}
		var total int64
		for _, part := range spans {
			total += part.end - part.start
		}
		if known {
			o.writeTracker.setWriteBaseline(id, writeBaseline{snapshot: snap.Name, counter: now, changedBytes: total})
		}
		return total, nil
	})
}

// writeTracker detects changes to volumes cheaply, from the kernel's count of bytes written to each
// device. For each replica, it stores the count from the last comparison of the volume with a
// snapshot.
type writeTracker struct {
	sys string // mount point of sysfs

	mu        sync.Mutex
	baselines map[cairn.ReplicaID]writeBaseline
}

// writeBaseline is the result of comparing a volume with a snapshot: the bytes that differed, and
// the device's count of written bytes at that time.
type writeBaseline struct {
	snapshot     string
	counter      writeCounter
	changedBytes int64
}

// writeCounter is the number of bytes written to or discarded from a device since its activation.
type writeCounter struct {
	// device is the kernel's sequence number for the block device (diskseq). It is unique until the
	// next boot.
	device uint64
	bytes  int64
}

// readWriteCounter returns the write counter of a volume's device, if the kernel maintains one.
func (w *writeTracker) readWriteCounter(v volume) (writeCounter, bool) {
	dir, ok := sysfsDir(w.sys, v.Path)
	if !ok {
		return writeCounter{}, false
	}
	var contents [3]string
	for i, name := range []string{"diskseq", "queue/iostats", "stat"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return writeCounter{}, false
		}
		contents[i] = strings.TrimSpace(string(text))
	}
	device, err := strconv.ParseUint(contents[0], 10, 64)
	fields := strings.Fields(contents[2]) // See Documentation/block/stat.rst in Linux.
	if err != nil || contents[1] != "1" || len(fields) < 15 {
		return writeCounter{}, false
	}
	wrote, err := strconv.ParseInt(fields[6], 10, 64)
	discarded, discardErr := strconv.ParseInt(fields[13], 10, 64)
	return writeCounter{device, (wrote + discarded) * 512}, err == nil && discardErr == nil
}

// bytesChangedSince returns the bytes changed since a snapshot, and whether a baseline exists for
// that snapshot and device.
func (w *writeTracker) bytesChangedSince(id cairn.ReplicaID, snapshot string, v volume) (int64, bool) {
	now, known := w.readWriteCounter(v)
	w.mu.Lock()
	defer w.mu.Unlock()
	baseline, ok := w.baselines[id]
	return baseline.changedBytes + now.bytes - baseline.counter.bytes, known && ok && baseline.snapshot == snapshot && baseline.counter.device == now.device
}

func (w *writeTracker) setWriteBaseline(id cairn.ReplicaID, m writeBaseline) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.baselines == nil {
		w.baselines = make(map[cairn.ReplicaID]writeBaseline)
	}
	w.baselines[id] = m
}
