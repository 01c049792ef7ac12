package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

var (
	_ block.Device       = (*Primary)(nil)
	_ block.CachedReader = (*Primary)(nil)
)

// Read returns acknowledged data that matches its checksums, from another replica if necessary. The
// error is cairn.ErrCorrupt if no replica has a block. The caller must check afterwards that the node
// still has its lease.
func (p *Primary) Read(ctx context.Context, data []byte, offset int64) error {
	r := drivers.Range{Start: offset, End: offset + int64(len(data))}
	if err := p.r.checkRange(r); err != nil {
		return err
	}
	if len(p.needsWitnesses(r)) > 0 {
		return p.Repair(ctx, data, offset)
	}
	var readErr error
	if err := p.View(ctx, r, func() error { readErr = p.r.data.Read(ctx, data, offset); return nil }); err != nil || readErr == nil {
		return err
	}
	if err := p.Repair(ctx, data, offset); err != nil {
		return fmt.Errorf("%w (%s)", err, readErr.Error())
	}
	return nil
}

// TryRead is like Read, but returns false instead of waiting.
func (p *Primary) TryRead(data []byte, offset int64) bool {
	r := drivers.Range{Start: offset, End: offset + int64(len(data))}
	return p.r.contains(r) && len(p.needsWitnesses(r)) == 0 && p.TryView(r, func() bool { return p.r.data.TryRead(data, offset) })
}

// Extents implements block.Reader. The caller must check afterwards that the node still has its lease.
func (p *Primary) Extents(ctx context.Context, r drivers.Range) (data []drivers.Range, err error) {
	err = p.View(ctx, r, func() error {
		data = block.Union(p.needsWitnesses(r), extentsOrAll(ctx, p.r.data, r))
		// New sums cannot tell a hole from lost data.
		if uncertain, isBuilding := p.r.data.Uncertain(); isBuilding && p.r.data.HasSums() {
			data, err = p.addExtentsOfVoters(ctx, p.r.live(), data, uncertain.Within(r))
		}
		return err
	})
	return data, err
}

// extentsOrAll leaves an error to the read that follows, which can use another replica.
func extentsOrAll(ctx context.Context, from block.Reader, r drivers.Range) []drivers.Range {
	data, err := from.Extents(ctx, r)
	if err != nil {
		return []drivers.Range{r}
	}
	return data
}

// Repair is the part of Read that uses other replicas. It must not be called within View.
func (p *Primary) Repair(ctx context.Context, data []byte, offset int64) error {
	r := drivers.Range{Start: offset, End: offset + int64(len(data))}
	if err := p.r.checkRange(r); err != nil {
		return err
	}
	if !p.r.data.HasSums() {
		// Mirrors that have just got their sums supply a block only to a vote.
		if err := p.repairWithoutSums(ctx, data, r); err == nil || !p.r.data.HasSums() {
			return err
		}
	}
	return p.readResolved(ctx, p.r.live(), data, r)
}

// maxResolveAttempts limits how often a read starts again because a replica did not respond.
const maxResolveAttempts = 6

// readResolved fills data with the help of the other replicas.
func (p *Primary) readResolved(ctx context.Context, from *source, data []byte, r drivers.Range) error {
	whole := checksum.WholeBlocks(r)
	buf := make([]byte, whole.Len())
	for attempt := 1; ; attempt++ {
		o := &op{kind: opRead, Range: r}
		if from.id != "" {
			o = &op{kind: opCopy, isInternal: true}
		}
		if err := p.begin(ctx, o, nil); err != nil {
			return err
		}
		lost, err := p.resolve(from, buf, whole.Start)
		p.release(o)
		switch {
		case err == nil && len(lost) == 0:
			copy(data, buf[r.Start-whole.Start:])
			return nil
		case p.ctx.Err() != nil:
			return ErrStopped
		case err == nil:
			return lost.describe()
		case !errors.Is(err, errNoResponse):
			return err
		case attempt == maxResolveAttempts:
			// Below min_copies all requests wait, so a mirror that keeps leaving must not fail this one.
			if p.awaitEjections(ctx); p.WhyBlocked() == nil || ctx.Err() != nil {
				return err
			}
			attempt = 0
		}
		sleep(ctx, firstRetry<<attempt)
		p.awaitEjections(ctx)
	}
}

// awaitEjections returns once the cluster has decided whether hosts must wait for a lost member.
func (p *Primary) awaitEjections(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	p.await(ctx, func() bool { return !p.isEjecting() })
}

// isEjecting reports whether a member has lost its link. p.mu is held.
func (p *Primary) isEjecting() bool {
	return slices.ContainsFunc(p.links, func(l *link) bool { return l.isBroken && l.isJoined })
}

// repairEdges reads the blocks that a change covers only in part, because a damaged one can no
// longer be identified by its checksum afterwards.
func (p *Primary) repairEdges(ctx context.Context, r drivers.Range) {
	if !p.r.data.HasSums() {
		return
	}
	_, edges := p.r.data.Split(r)
	for _, edge := range edges {
		// This read needs no lock, because Repair repeats it.
		if data := make([]byte, edge.Len()); len(p.needsWitnesses(edge)) > 0 || p.r.data.Read(ctx, data, edge.Start) != nil {
			_ = p.Repair(ctx, data, edge.Start) // After a failure, the block stays damaged.
		}
	}
}

// OpenSnapshot opens a snapshot whose reads are verified like those of the live volume. Reads that
// need another replica fail from the end of a term until this replica starts another.
func (p *Primary) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	from, err := p.r.openSource(ctx, id)
	if err != nil {
		return nil, err
	}
	from.isForCaller = true
	return lastingReader{snapshotReader{from, p}}, nil
}

// lastingReader reads through the replica's newest primary.
type lastingReader struct{ snapshotReader }

func (s lastingReader) Read(ctx context.Context, data []byte, offset int64) error {
	return s.current().Read(ctx, data, offset)
}

func (s lastingReader) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return s.current().Extents(ctx, r)
}

func (s lastingReader) current() snapshotReader {
	return snapshotReader{s.source, s.p.r.lastPrimary.Load()}
}

type snapshotReader struct {
	*source
	p *Primary
}

func (s snapshotReader) Read(ctx context.Context, data []byte, offset int64) error {
	if isFinal, err := s.p.readLocally(ctx, s.source, data, offset); isFinal {
		return err
	}
	return s.p.readResolved(ctx, s.source, data, drivers.Range{Start: offset, End: offset + int64(len(data))})
}

func (s snapshotReader) TryRead([]byte, int64) bool { return false }

// readLocally reads this replica's copy, and reports whether no other replica can improve the result.
func (p *Primary) readLocally(ctx context.Context, from *source, data []byte, offset int64) (isFinal bool, err error) {
	canResolve := p.r.data.HasSums()
	if len(p.needsVotes(from, drivers.Range{Start: offset, End: offset + int64(len(data))})) > 0 {
		return false, nil
	}
	err = checksum.ReadPadded(ctx, from, data, offset)
	return err == nil || !canResolve || errors.Is(err, cairn.ErrNotFound), err
}

// View calls read while the local replica has only acknowledged data in the range, and returns its
// error. It verifies nothing. The caller must check in read that the node still has its lease.
func (p *Primary) View(ctx context.Context, r drivers.Range, read func() error) error {
	o := &op{kind: opRead, Range: r}
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	defer p.release(o)
	return read()
}

// TryView is like View, but returns false instead of waiting.
func (p *Primary) TryView(r drivers.Range, read func() bool) bool {
	o := &op{kind: opRead, Range: r}
	p.mu.Lock()
	isStarted := p.tryBegin(o)
	p.mu.Unlock()
	if !isStarted {
		return false
	}
	defer p.release(o)
	return read()
}

// repairWithoutSums fills data from a mirror, and rewrites it locally. Mirrors of release 0.3.0
// support that too.
func (p *Primary) repairWithoutSums(ctx context.Context, data []byte, r drivers.Range) error {
	// Rewrite whole blocks, because the kernel would have to read a partial one.
	blocks := normalize([]drivers.Range{r}, max(p.Size(), r.End))[0]
	o := &op{kind: opRepair, Range: blocks}
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	defer p.release(o)
	found, from := p.readFromMirror(blocks)
	switch {
	case p.ctx.Err() != nil:
		return ErrStopped
	case found == nil:
		return fmt.Errorf("no mirror can read it either: %w", cairn.ErrCorrupt)
	}
	copy(data, found[r.Start-blocks.Start:])
	if err := p.r.data.Repair(context.WithoutCancel(ctx), found, blocks.Start); err != nil {
		p.failDisk(fmt.Errorf("rewrite unreadable data: %w", err))
	} else {
		p.r.cfg.Logger.Warn("mirror: rewrote unreadable data from a mirror", "offset", blocks.Start, "bytes", blocks.Len(), "mirror", from)
	}
	return nil
}

// readFromMirror returns a range's data from the first mirror that can read it, or nil. The caller
// holds off writes to the range.
func (p *Primary) readFromMirror(r drivers.Range) ([]byte, cairn.ReplicaID) {
	p.mu.Lock()
	links := p.linksWhere((*link).isEqual)
	p.mu.Unlock()
	for _, l := range links {
		data, err := l.request(&message{kind: kindRead, Range: r}, patientTimeouts*p.r.cfg.Timeout)()
		if err == nil && int64(len(data)) == r.Len() {
			return data, l.peer.Replica
		}
	}
	return nil, ""
}
