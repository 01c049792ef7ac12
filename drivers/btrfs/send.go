package btrfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// fallbackSet records the replicas whose native stream failed because of a long path.
type fallbackSet struct {
	mu  sync.Mutex
	ids map[cairn.ReplicaID]bool
}

func (r *fallbackSet) usesArchiveFallback(id cairn.ReplicaID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ids[id]
}

func (r *fallbackSet) setUsesArchiveFallback(id cairn.ReplicaID, member bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ids == nil {
		r.ids = make(map[cairn.ReplicaID]bool)
	}
	if r.ids[id] = member; !member {
		delete(r.ids, id)
	}
}

// Send writes the kernel's native stream, and falls back to a file archive if the kernel cannot
// send the snapshot. It takes no replica lock, because it registers the snapshot and its base as in
// use, which prevents their deletion.
func (p *Pool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	return calls.Send(ctx, &p.calls, id, "send", w, func(w io.Writer) error {
		o := &op{Pool: p, ctx: ctx, id: id}
		paths := o.snapshotPaths(spec)
		release, err := o.claims.Read(paths...)
		if err != nil {
			return err
		}
		defer release()
		if _, err := o.checkSendable(spec); err != nil {
			return err
		}
		return o.writeStream(spec, paths, w)
	})
}

func (o *op) writeStream(spec drivers.SendSpec, paths []string, w io.Writer) error {
	args := []string{"send", paths[0]}
	if len(paths) > 1 {
		args = []string{"send", "-p", paths[1], paths[0]}
	}
	if spec.Exchange {
		return o.sendToOtherDriver(spec, paths, w)
	}
	m, err := pooldir.ReadMark[metadata](o.replicaDir(o.id))
	if err != nil {
		return err
	}
	if spec.Version < streamVersion {
		err := o.runBtrfsWithStreams(nil, w, args...)
		if errors.Is(err, errPathTooLong) {
			err = fmt.Errorf("upgrade the receiving node, or shorten the path: %w", err)
		}
		return err
	}
	// If a full native stream failed before, start with the file archive. A native stream that
	// fails near its end causes the data to be sent twice.
	isFull := len(paths) == 1
	if m.Volume {
		return o.sendFileArchive(spec, paths, archive.Version, w)
	}
	if !isFull || !o.sendFallbacks.usesArchiveFallback(o.id) {
		kernel := &commandWriter{to: w}
		err := o.runBtrfsWithStreams(nil, kernel, args...)
		if err == nil {
			return kernel.flushIncompleteCommand()
		}
		if !errors.Is(err, errPathTooLong) {
			return err
		}
		o.sendFallbacks.setUsesArchiveFallback(o.id, true)
	}
	err = o.sendFileArchive(spec, paths, archive.Exact, w)
	if err == nil && isFull {
		o.sendFallbacks.setUsesArchiveFallback(o.id, false) // The next send tries the native stream again.
	}
	return err
}

// snapshotPaths returns the path of the snapshot to send, followed by that of its base, if any.
func (o *op) snapshotPaths(spec drivers.SendSpec) []string {
	paths := []string{o.replicaPath("snapshots", string(spec.Snapshot))}
	if spec.Base != "" {
		paths = append(paths, o.replicaPath("snapshots", string(spec.Base)))
	}
	return paths
}

// checkSendable verifies that the snapshot and its base exist. It returns the first generation
// whose writes the stream must contain.
func (o *op) checkSendable(spec drivers.SendSpec) (since uint64, err error) {
	f, err := o.observeReplica()
	if err != nil {
		return 0, err
	}
	if err := f.checkReady(); err != nil {
		return 0, err
	}
	if spec.Resume != "" {
		return 0, fmt.Errorf("resume token %.20q: btrfs cannot resume a stream: %w", spec.Resume, cairn.ErrInvalid)
	}
	if _, err := f.findSnapshot(spec.Snapshot); err != nil || spec.Base == "" {
		return 0, err
	}
	base, err := f.findSnapshot(spec.Base)
	if err != nil {
		return 0, fmt.Errorf("base: %w", err)
	}
	return base.firstGenerationAfterSnapshot(), nil
}

// firstGenerationAfterSnapshot returns the first btrfs generation whose writes are not in the
// snapshot. Normally this follows the generation that created the snapshot. A received snapshot is
// filled after its creation, so its last change is used instead.
func (s subvolume) firstGenerationAfterSnapshot() uint64 {
	if s.Received != (uuid{}) && s.ReceivedAt >= s.Created {
		return s.Generation + 1
	}
	// Taking a snapshot ends the transaction, so later writes have a higher generation.
	return s.Created + 1
}

// SendSize estimates a stream's size as the amount of data that is newer than the base.
func (p *Pool) SendSize(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "send size", func(o *op) (int64, error) {
		since, err := o.checkSendable(spec)
		if err != nil {
			return 0, err
		}
		snapshot, err := tree.Open(unix.AT_FDCWD, o.snapshotPaths(spec)[0])
		if err != nil {
			return 0, err
		}
		defer snapshot.Release()
		bytes, err := bytesWrittenSince(snapshot.FD(), since)
		return emptyStream + bytes, err
	})
}

// emptyStream is the approximate size of a stream without changes.
const emptyStream = 128

// Changed estimates the bytes written since a snapshot by comparing btrfs generations. Generations
// reflect only writes that are on disk, so before it returns 0, it flushes and compares again.
func (p *Pool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "changed", func(o *op) (int64, error) {
		if n, err := o.estimateChangedBytes(since); err != nil || n > 0 {
			return n, err
		}
		if err := o.syncFS(); err != nil {
			return 0, err
		}
		return o.estimateChangedBytes(since)
	})
}

// estimateChangedBytes returns 0 if the data equals the snapshot. Otherwise it returns the bytes
// that the data shares with no snapshot, and at least 1.
func (o *op) estimateChangedBytes(since cairn.SnapshotID) (int64, error) {
	f, err := o.observeReplica()
	if err != nil {
		return 0, err
	}
	if err := f.checkReady(); err != nil {
		return 0, err
	}
	s, err := f.findSnapshot(since)
	if err != nil || f.data.equalsSnapshot(s.subvolume) {
		return 0, err
	}
	if !o.quota.isEnabled() {
		return 1, nil
	}
	exclusive, err := o.quota.readQuotaGroupValue(f.data, "exclusive")
	return max(exclusive, 1), err
}

// equalsSnapshot reports whether data certainly has the same contents as s. That holds if one is a
// snapshot of the other and data has not been written since.
func (data subvolume) equalsSnapshot(s subvolume) bool {
	return s.ParentUUID == data.UUID && data.Generation <= s.Created ||
		data.ParentUUID == s.UUID && data.Generation == data.Created
}
