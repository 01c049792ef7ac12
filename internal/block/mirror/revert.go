package mirror

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// After the primary's pool has reverted, each mirror copies what has changed from its own snapshot.

// revertRequest is the payload of kindRevert.
type revertRequest struct {
	Snapshot cairn.SnapshotID
	Ranges   []drivers.Range
	// Sums are the primary's, for each block. They keep a damaged snapshot out of the live volume.
	Sums []byte
}

// followRevert takes a mirror to the state in which the term began. It does that only before the mirror
// has received anything else, so it undoes no write.
func (c *catchUp) followRevert() error {
	p := c.p
	p.mu.Lock()
	isDue := !c.mirror.hasReverted && slices.Contains(p.snapshots, p.revertedTo) && slices.Contains(c.state.Snapshots, p.revertedTo)
	c.mirror.hasReverted = true
	p.mu.Unlock()
	if !isDue {
		return nil
	}
	snapshot, err := p.r.openSource(c.ctx, p.revertedTo)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	if snapshot.Changes() == nil {
		return nil
	}
	s, err := c.newPass(snapshot, min(snapshot.Size(), p.Size()), c.since)
	if err != nil {
		return err
	}
	s.isRevert = true
	return s.run()
}

// requestRevert leaves a batch that either side cannot verify to the next pass.
func (c *comparison) requestRevert(batch []drivers.Range) {
	request, total := revertRequest{Snapshot: c.from.id, Ranges: batch}, int64(0)
	for _, r := range batch {
		sums := make([]checksum.Sum, blockCount(r))
		if stored := (drivers.Range{Start: r.Start, End: min(r.End, c.from.Size())}); stored.Len() > 0 {
			found, err := c.from.Sums(c.ctx, checksum.WholeBlocks(stored))
			if err != nil {
				c.resolved = append(c.resolved, batch...)
				return
			}
			copy(sums, found)
		}
		request.Sums, total = checksum.AppendSums(request.Sums, sums...), total+r.Len()
	}
	text, _ := json.Marshal(request) // It has only strings and numbers.
	c.enqueueRequest(&message{kind: kindRevert, era: c.era, payload: text}, func(reply []byte) error {
		if len(reply) == 0 {
			c.resolved = append(c.resolved, batch...)
		}
		c.record(total, int64(len(text)))
		return c.finishBatch(batch)
	})
}

// revert handles kindRevert. It changes nothing unless its snapshot has all blocks of the request.
func (f *follower) revert(ctx context.Context, m *message) (reply []byte, err error) {
	var request revertRequest
	if json.Unmarshal(m.payload, &request) != nil || request.Snapshot == "" || len(request.Sums) > maxCompareSize/blockSize*checksum.SumSize {
		return nil, protocolError("a revert is malformed")
	}
	if f.reverted == nil {
		if f.reverted, err = f.openSource(ctx, request.Snapshot); err != nil {
			return nil, err
		}
	}
	var writes []message
	sums := checksum.ParseSums(request.Sums)
	for _, r := range request.Ranges {
		if !f.contains(r) || r.Start%blockSize != 0 || blockCount(r) > len(sums) {
			return nil, protocolError("cannot revert from %d to %d", r.Start, r.End)
		}
		more, ok := f.planRevert(ctx, r, sums[:blockCount(r)], m.era)
		if !ok {
			return nil, nil
		}
		writes, sums = append(writes, more...), sums[blockCount(r):]
	}
	if len(writes) > 0 {
		err = f.handleBatch(ctx, writes)
	}
	return []byte{1}, err
}

// planRevert returns the changes that give a range the data of the snapshot, if that has the sums. It
// omits equal blocks, which may share their space with snapshots.
func (f *follower) planRevert(ctx context.Context, r drivers.Range, sums []checksum.Sum, era Era) (writes []message, ok bool) {
	old, current := make([]byte, len(sums)*blockSize), make([]byte, len(sums)*blockSize)
	blocks, err := f.reverted.Inspect(ctx, old, r.Start)
	if err != nil || !slices.EqualFunc(blocks, sums, func(b checksum.Block, sum checksum.Sum) bool { return b.Actual == sum && sum != checksum.None }) {
		return nil, false
	}
	// Equal sums do not prove that blocks are equal, but different ones spare the read.
	stored, _ := f.data.Sums(ctx, checksum.WholeBlocks(r))
	areAllNew := slices.EqualFunc(stored, sums, func(a, b checksum.Sum) bool { return a != b })
	isKnown := !areAllNew && f.data.Read(ctx, current[:r.Len()], r.Start) == nil
	for i, sum := range sums {
		start, end := int64(i)*blockSize, min(int64(i+1)*blockSize, r.Len())
		if isKnown && bytes.Equal(old[start:end], current[start:end]) {
			continue
		}
		k := kindWrite
		if sum == 0 && hashBlock(old[start:end]) == (blockHash{}) {
			k = kindZero
		}
		if n := len(writes); n == 0 || writes[n-1].kind != k || writes[n-1].End != r.Start+start {
			writes = append(writes, message{kind: k, flags: flagPunch, era: era, Range: drivers.Range{Start: r.Start + start}})
		}
		last := &writes[len(writes)-1]
		last.End, last.payload = r.Start+end, old[last.Start-r.Start:end]
	}
	return writes, true
}

// endRevert closes the snapshot, which some pools cannot delete while it is open.
func (f *follower) endRevert() {
	if f.reverted == nil {
		return
	}
	if err := f.reverted.Close(); err != nil {
		f.cfg.Logger.Warn("mirror: cannot close a snapshot", "snapshot", f.reverted.id, "error", err)
	}
	f.reverted = nil
}
