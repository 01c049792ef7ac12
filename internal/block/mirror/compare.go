package mirror

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// compareWindow is the number of hash requests in flight.
	compareWindow = 4
	// maxBadSectors limits the unreadable blocks that one stream gives up. More of them suggest that
	// the whole disk is unavailable.
	maxBadSectors = 4096
	// maxRereads limits how often a comparison waits for the disk to read one range.
	maxRereads = 3
)

// comparison sends a mirror the blocks in which it differs from a source.
//
// A hash may be older than writes that the mirror has received since. That is harmless: if it
// equals the current block, then the same writes lead the mirror to the same block.
type comparison struct {
	*link
	from    *source
	era     Era // the stamp of the copies
	timeout time.Duration
	// isMostlyEqual is set if the ranges come from stamps, not from a record of the changed blocks.
	isMostlyEqual bool
	skipsHoles    bool
	// isRevert is set if the mirror takes the data from its own copy of the source.
	isRevert bool
	// advance, if set, is called with the end of each batch. isMostlyEqual would change their order.
	advance func(position int64) error
	// badSectors has the unreadable blocks that the stream has given up. If it is nil, none may be.
	badSectors lostBlocks

	// resolved has the ranges that the source could not verify alone.
	resolved []drivers.Range

	steps   []func() error // each waits for one request in flight, oldest first
	data    []byte
	lost    lostBlocks // the blocks that data lacks
	unpaced int64      // bytes sent since the last call of pace
	turn    turn
}

// run compares normalized ranges.
func (c *comparison) run(ranges []drivers.Range) error {
	c.startTurn()
	for batch := range c.batchesWithData(ranges) {
		switch {
		case c.isRevert:
			c.requestRevert(batch)
		case c.isMostlyEqual:
			c.requestGroups(batch)
		default:
			c.requestBlocks(batch)
		}
		if err := c.finishSteps(compareWindow - 1); err != nil {
			return err
		}
	}
	return c.finishSteps(0)
}

func (c *comparison) requestBlocks(batch []drivers.Range) {
	c.enqueueStep(kindHash, batch, func(hashes []byte) error { return c.copyBatch(batch, hashes) })
}

// enqueueStep requests the hashes of a batch. finishSteps passes them to handle.
func (c *comparison) enqueueStep(k kind, batch []drivers.Range, handle func(hashes []byte) error) {
	c.enqueueRequest(&message{kind: k, payload: block.EncodeRanges(nil, batch)}, handle)
}

func (c *comparison) enqueueRequest(m *message, handle func(reply []byte) error) {
	wait := c.request(m, c.timeout)
	c.steps = append(c.steps, func() error {
		reply, err := wait()
		if err != nil {
			return err
		}
		return handle(reply)
	})
}

// finishSteps handles replies until no more than a number of requests are in flight.
func (c *comparison) finishSteps(remaining int) error {
	for len(c.steps) > remaining {
		step := c.steps[0]
		c.steps = c.steps[1:]
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (c *comparison) copyBatch(batch []drivers.Range, hashes []byte) error {
	c.record(0, int64(len(hashes)))
	isZero := len(hashes) == 0
	for _, r := range batch {
		size := blockCount(r) * hashSize
		if isZero {
			hashes = make([]byte, size)
		} else if len(hashes) < size {
			return protocolError("the mirror sent too few hashes")
		}
		if err := c.copyDifferences(r, hashes[:size]); err != nil {
			return err
		}
		hashes = hashes[size:]
	}
	return c.finishBatch(batch)
}

func (c *comparison) finishBatch(batch []drivers.Range) (err error) {
	if c.advance != nil {
		err = c.advance(batch[len(batch)-1].End)
	}
	c.pace()
	return err
}

// copyDifferences holds off writes to the range until the copies are in the stream, so that no copy
// overwrites a newer write.
func (c *comparison) copyDifferences(r drivers.Range, hashes []byte) error {
	o := &op{kind: opCopy, isInternal: true}
	if c.from.id == "" { // Writes do not change a snapshot, so they need not wait for it.
		o.Range = r
	}
	if err := c.p.begin(c.ctx, o, nil); err != nil {
		return err
	}
	defer c.p.release(o)
	isHole, unlock, err := c.readAndLock(r, hashes)
	if err != nil {
		return err
	}
	defer unlock()
	var run *message // adjacent blocks that differ, and are all data or all zeros
	var sent int64
	flush := func() {
		if run != nil {
			if run.kind == kindWrite {
				run.payload = c.data[run.Start-r.Start : run.End-r.Start]
			}
			c.send(run)
			sent, run = sent+int64(messageHeaderSize+len(run.payload)), nil
		}
	}
	for start := r.Start; start < r.End; start, hashes = start+blockSize, hashes[hashSize:] {
		end, own, kind := min(start+blockSize, r.End), blockHash{}, kindZero
		if !isHole {
			own = hashBlock(c.data[start-r.Start : end-r.Start])
		}
		if _, isLost := c.lost[start]; isLost || own == blockHash(hashes[:hashSize]) {
			continue
		} else if own != (blockHash{}) {
			kind = kindWrite
		}
		if run == nil || run.End != start || run.kind != kind {
			flush()
			run = &message{kind: kind, flags: flagPunch, era: c.era, Range: drivers.Range{Start: start}}
		}
		run.End = end
	}
	flush()
	c.record(r.Len(), sent)
	c.unpaced += sent
	return nil
}

var errUnreadable = errors.New("the primary cannot read")

// readAndLock is like readSource, and then keeps votes from changing the range. Another comparison may
// adopt a block of a witness at any time, and an older copy must not follow that in the stream.
func (c *comparison) readAndLock(r drivers.Range, hashes []byte) (isHole bool, unlock func(), err error) {
	for {
		adoptions := c.p.adoptions.Load()
		isHole, err = c.readSource(r)
		if err == nil && c.from.id == "" && len(c.p.needsWitnesses(r)) > 0 && !slices.Equal(hashes, appendBlockHashes(nil, c.data, isHole)) {
			isHole, err = false, c.resolveSource(r)
		}
		if err != nil {
			return false, nil, fmt.Errorf("%w at offset %d: %w", errUnreadable, r.Start, err)
		}
		if c.from.id != "" {
			return isHole, func() {}, nil
		}
		if unlock, err = c.p.resolving.lock(c.ctx, r); err != nil || c.p.adoptions.Load() == adoptions {
			return isHole, unlock, err
		}
		unlock()
	}
}

// readSource fills c.data, unless the range is a hole. Other replicas supply what the primary
// cannot read or verify, because one bad sector would otherwise prevent every admission.
func (c *comparison) readSource(r drivers.Range) (isHole bool, err error) {
	c.data, c.lost = slices.Grow(c.data[:0], blockCount(r)*blockSize)[:r.Len()], nil
	if hasNoData(c.ctx, snapshotReader{c.from, c.p}, r) {
		return true, nil
	}
	isFinal, err := c.p.readLocally(c.p.ctx, c.from, c.data, r.Start)
	if !isFinal {
		return false, c.resolveSource(r)
	} else if err == nil || c.from.id != "" {
		return false, err
	}
	data, _ := c.p.readFromMirror(drivers.Range{Start: r.Start, End: min(r.End, c.from.Size())})
	if data == nil {
		return false, err
	}
	clear(c.data[copy(c.data, data):])
	return false, nil
}

// resolveSource sends only the sum of a block without a good copy. The mirror then fails to read it
// too, but can be admitted.
func (c *comparison) resolveSource(r drivers.Range) error {
	c.resolved = append(c.resolved, r)
	if err := c.resolveWithRereads(r); err != nil || len(c.lost) == 0 {
		return err
	}
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	for _, run := range c.lost.ranges() {
		m := &message{kind: kindLost, era: c.era, Range: run}
		for at := run.Start; at < run.End; at += blockSize {
			m.payload = checksum.AppendSums(m.payload, c.lost[at]|checksum.Lost)
		}
		c.enqueue(m)
	}
	return nil
}

// resolveWithRereads fills c.data and c.lost. It keeps a short fault of the disk from spreading to the
// mirror.
func (c *comparison) resolveWithRereads(r drivers.Range) (err error) {
	var earlier lostBlocks
	for rereads := 0; ; rereads++ {
		c.lost, err = c.p.resolve(c.from, c.data[:blockCount(r)*blockSize], r.Start)
		if !isBadSector(err) || c.badSectors == nil {
			return err
		}
		if !c.needsReread(earlier) {
			break
		}
		if earlier = c.lost; rereads == maxRereads || !sleep(c.ctx, patientTimeouts*c.p.r.cfg.Timeout) {
			return err
		}
	}
	if maps.Copy(c.badSectors, c.lost); len(c.badSectors) > maxBadSectors || c.needsAbsentWitness() {
		return err
	}
	return nil
}

// needsReread reports whether a block must fail again before it is given up. That applies to the first
// ones of a stream, and to each without a sum, because nothing could identify its data later.
func (c *comparison) needsReread(earlier lostBlocks) bool {
	for offset, sum := range c.lost {
		if _, hasFailed := earlier[offset]; !hasFailed && (len(c.badSectors) == 0 || sum == checksum.None) {
			return true
		}
	}
	return false
}

// needsAbsentWitness reports whether only an eligible replica that is not connected can tell the sum
// of a lost block. An admission would end its vote.
func (c *comparison) needsAbsentWitness() bool {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	return slices.Contains(slices.Collect(maps.Values(c.lost)), checksum.None) && slices.ContainsFunc(c.p.set.Peers, func(peer Peer) bool {
		return peer.IsEligible && len(c.p.linksWhere(func(l *link) bool { return l.peer.Replica == peer.Replica })) == 0
	})
}

func (c *comparison) record(compared, sent int64) {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	c.mirror.status.Compared += compared
	c.mirror.status.Sent += sent
	c.recordComparison(compared)
}
