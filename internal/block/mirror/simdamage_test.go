package mirror

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file damages disks silently, and decides what the engine may do about that.

const (
	// damageMark is added to a damaged sector. Reads drop it, so a copy that the engine makes of the
	// sector is a violation, but one that the pool makes is not.
	damageMark = 1 << 30
	// flippedBit, shifted by a node's index, is in no value that hosts write.
	flippedBit = 1 << 24
)

// The indexes of the pages in a file of sums that have each copy of the superblock and of the first sums.
const superblockPages, firstSumPage, sumStripePages = 16, 32, 64

func isDamaged(value uint32) bool { return value&damageMark != 0 }

// isStale reports whether a damaged sector may match an older sum.
func isStale(value uint32) bool { return isDamaged(value) && value&^damageMark < flippedBit }

func (s sectors) block(i int) sectors {
	return s[min(len(s), i*sectorsPerBlock):min(len(s), (i+1)*sectorsPerBlock)]
}

// damageLog has sets of blocks, in any version.
type damageLog struct {
	wasDamaged map[int]bool
	// wasLost has those of which no member had a good copy. Replicas may differ in them, but reads must
	// not return wrong data.
	wasLost map[int]bool
	// isExcused has those whose damage is beyond the limits of the design. Nothing checks them.
	isExcused map[int]bool
	findings  []Finding
}

// isUnchecked reports whether a replica may store a wrong value in a sector.
func (w *world) isUnchecked(sector int, value uint32) bool {
	return isDamaged(value) || w.wasLost[sector/sectorsPerBlock] || w.isExcused[sector/sectorsPerBlock]
}

func (w *world) agree(sector int, a, b uint32) bool { return a == b || w.isUnchecked(sector, a|b) }

// contains reports whether a volume has the data from a sector on, except for damage.
func (w *world) contains(volume sectors, first int, data sectors) bool {
	for i, value := range data {
		if !w.agree(first+i, volume.at(first+i), value) {
			return false
		}
	}
	return true
}

func (w *world) areEqual(a, b sectors) bool { return w.contains(a, 0, b) && w.contains(b, 0, a) }

// corrupt replaces a sector on the disk, and evicts it from the page cache unless it is dirty.
func (w *world) corrupt(n *node, sector int, value uint32) {
	w.logf("%s: sector %d is damaged: %d becomes %d", n.id, sector, n.data.disk[sector], value&^damageMark)
	w.wasDamaged[sector/sectorsPerBlock] = true
	n.data.corrupt(sector, value|damageMark)
}

func (m *medium[T]) corrupt(i int, value T) {
	if m.disk[i] = value; !m.isDirty[i] {
		m.cache[i] = value
	}
}

func (w *world) corruptSnapshot(n *node, id cairn.SnapshotID, sector int, value uint32) {
	w.logf("%s: sector %d of snapshot %s is damaged: it becomes %d", n.id, sector, id, value&^damageMark)
	w.wasDamaged[sector/sectorsPerBlock] = true
	n.snapshots[id] = slices.Clone(n.snapshots[id])
	n.snapshots[id][sector] = value | damageMark
}

func flipByte(page string, i int) string {
	b := append([]byte(page), make([]byte, max(0, i+1-len(page)))...)
	b[i] ^= 0x80
	return string(b)
}

// damageFaults returns the silent faults. Each node damages only one copy of its sums, and a history
// does not drop writes of both data and sums.
func (w *world) damageFaults() []func(*node) {
	flip := func(n *node) {
		sector := w.rng.IntN(len(n.data.disk))
		w.corrupt(n, sector, n.data.disk[sector]|flippedBit<<n.index)
	}
	inSnapshot := func(damage func(*node, cairn.SnapshotID)) func(*node) {
		return func(n *node) {
			if ids := slices.Sorted(maps.Keys(n.snapshots)); len(ids) > 0 {
				damage(n, ids[w.rng.IntN(len(ids))])
			}
		}
	}
	usedSums := cmp.Or(w.sumsPerPage, maxSimulatedSize/blockSize) // of each page
	sumPage := func(n *node) int {
		return firstSumPage + n.index%2*sumStripePages + w.rng.IntN(len(n.data.disk))/sectorsPerBlock/usedSums
	}
	inSums := func(damage func(page string) string) func(*node) {
		return func(n *node) {
			if i := []int{sumPage(n), sumPage(n), n.index % 2 * superblockPages}[w.rng.IntN(3)]; i < len(n.sums.disk) {
				w.logf("%s: page %d of the sums is damaged", n.id, i)
				n.sums.isDirty[i] = false
				n.sums.corrupt(i, damage(n.sums.disk[i]))
				n.mayBeMarked |= w.findForgedMarks(n.sums.disk, n.cached())
			}
		}
	}
	flipSum := func(page string) string {
		return flipByte(page, w.rng.IntN(usedSums*checksum.SumSize))
	}
	faults := []func(*node){
		flip,
		w.damageStamps,
		w.loseSums,
		func(*node) { flip(w.active) },
		inSnapshot(func(n *node, id cairn.SnapshotID) {
			w.corruptSnapshot(n, id, w.rng.IntN(len(n.snapshots[id])), flippedBit<<n.index)
		}),
	}
	if w.rng.IntN(2) == 0 {
		return append(faults, inSums(flipSum), inSums(func(old string) string { return old }), inSums(func(string) string { return "" }),
			inSnapshot(func(n *node, id cairn.SnapshotID) {
				if s, exists := n.sumSnapshots[id]; exists {
					w.logf("%s: the sums of snapshot %s are damaged", n.id, id)
					s.sumPages = slices.Clone(s.sumPages)
					i := sumPage(n)
					s.sumPages[i] = flipSum(s.sumPages[i])
					s.mayBeMarked |= w.findForgedMarks(s.sumPages, n.snapshots[id])
					n.sumSnapshots[id] = s
				}
			}))
	}
	return append(faults,
		func(n *node) { w.dropWrite(n) },
		func(*node) { w.dropWrite(w.active) },
		func(n *node) {
			to := w.rng.IntN(len(n.data.disk)/sectorsPerBlock) * sectorsPerBlock
			for i, value := range w.dropWrite(n) {
				w.corrupt(n, to+i, value)
			}
		},
		inSnapshot(func(n *node, id cairn.SnapshotID) { // The pool has not preserved a sector.
			sector := w.rng.IntN(len(n.snapshots[id]))
			w.corruptSnapshot(n, id, sector, sectors(n.data.cache).at(sector))
		}))
}

// loseSums restarts a node without any of its sums.
func (w *world) loseSums(n *node) {
	w.logf("%s: loses its sums", n.id)
	w.cutPower(n)
	n.sums = medium[string]{}
	clear(n.sumSnapshots)
	w.after(w.randomDuration(), func() { w.start(n) })
}

// damageStamps flips a bit in one of two equal copies of the stamps, or erases that copy.
func (w *world) damageStamps(n *node) {
	first, second := metadataSector(stampsOffset), metadataSector(stampsOffset+copyDistance)
	if h, _ := n.parseHeader(n.metadata.disk); h.Format < checksumFormat || n.metadata.disk[first] != n.metadata.disk[second] {
		return
	}
	w.logf("%s: its stamps are damaged", n.id)
	sector := n.metadata.disk[first]
	if sector[w.rng.IntN(4*stampSize)] ^= 1 << w.rng.IntN(8); w.rng.IntN(2) == 0 {
		clear(sector[:])
	}
	n.metadata.corrupt([]int{first, second}[n.index%2], sector)
}

// dropWrite lets the writeback of one block succeed without an effect, and returns its data.
func (w *world) dropWrite(n *node) (data sectors) {
	dirty := slices.Index(n.data.isDirty, true)
	if dirty < 0 {
		return nil
	}
	data = slices.Clone(sectors(n.data.cache).block(dirty / sectorsPerBlock))
	for i := range data {
		sector := dirty - dirty%sectorsPerBlock + i
		n.data.isDirty[sector] = false
		w.corrupt(n, sector, n.data.disk[sector])
	}
	return data
}

// contentsOf returns a snapshot or, if the ID is empty, the live volume.
func (n *node) contentsOf(id cairn.SnapshotID) sectors {
	if id == "" {
		return n.cached()
	}
	return n.snapshots[id]
}

// A mark can cover good data: from a write until its removal is durable, and if damage forges it.

// blockBits returns a bit for each block that some sectors touch.
func blockBits(first, count int) (bits uint64) {
	for i := range count {
		bits |= 1 << ((first + i) / sectorsPerBlock)
	}
	return bits
}

// storedSums returns both copies of a block's sum, and the page of the first.
func (w *world) storedSums(sums sumPages, index int) (one, other checksum.Sum, page int) {
	perPage := cmp.Or(w.sumsPerPage, pageSize/checksum.SumSize)
	parse := func(page string) checksum.Sum {
		var sum [checksum.SumSize]byte
		copy(sum[:], page[min(len(page), index%perPage*checksum.SumSize):])
		return checksum.Sum(binary.BigEndian.Uint32(sum[:]))
	}
	page = firstSumPage + index/perPage
	return parse(sums[page]), parse(sums[page+sumStripePages]), page
}

// noteUnreadableSums permits the loss of blocks whose other copy of the sum is damaged.
func (p *process) noteUnreadableSums(page int) {
	for i := 0; p.hasDamage && i < maxSimulatedSize/blockSize; i++ {
		if one, other, first := p.storedSums(p.sums.cache, i); one != other && page == first+(1-p.index%2)*sumStripePages {
			p.wasDamaged[i], p.wasLost[i] = true, true
		}
	}
}

// findMarks returns a bit for each block that the sums mark as lost, or whose sum no data can decide.
func (w *world) findMarks(sums sumPages, data sectors) (bits uint64) {
	for i := 0; i < maxSimulatedSize/blockSize && len(sums) > 0; i++ {
		one, other, _ := w.storedSums(sums, i)
		if (one|other)&checksum.Lost != 0 || one != other && slices.ContainsFunc(data.block(i), isDamaged) {
			bits |= 1 << i
		}
	}
	return bits
}

// findForgedMarks is findMarks after damage to the sums. It counts those blocks as damaged.
func (w *world) findForgedMarks(sums sumPages, data sectors) uint64 {
	bits := w.findMarks(sums, data)
	for i := range maxSimulatedSize / blockSize { // An extension adopts the sums beyond the end.
		if bits&(1<<i) != 0 {
			w.wasDamaged[i] = true
		}
	}
	return bits
}

// forgetClearedMarks is called after a sync of the sums.
func (p *process) forgetClearedMarks() {
	stale := p.mayBeMarked &^ p.findMarks(p.sums.disk, p.cached())
	for i := int64(0); stale>>i != 0 && p.replica != nil; i++ {
		if p.summed.IsCached(drivers.Range{Start: i * blockSize, End: (i + 1) * blockSize}) { // It has none in memory either.
			p.mayBeMarked &^= stale & (1 << i)
		}
	}
}

// noteAdoptedMarks covers the replicas with new sums that have not yet written another one's mark.
func (p *process) noteAdoptedMarks(index int) {
	for _, n := range p.nodes {
		if n.running == nil || n.running.replica == nil {
			continue
		}
		sums, at := n.running.summed, int64(index)*blockSize
		if _, isBuilding := sums.Uncertain(); isBuilding && !sums.IsCached(drivers.Range{Start: at, End: at + blockSize}) {
			n.mayBeMarked |= 1 << index
		}
	}
}

// marksInSnapshot is mayBeMarked for a snapshot. A primary with new sums or none adopts all marks.
func (w *world) marksInSnapshot(n *node, id cairn.SnapshotID) uint64 {
	own, hasSums := n.sumSnapshots[id]
	if n != w.active || hasSums && !own.isBuilding {
		return own.mayBeMarked
	}
	var bits uint64
	for _, other := range w.nodes {
		sums := other.sumSnapshots[id]
		bits |= sums.mayBeMarked | w.findMarks(sums.sumPages, other.snapshots[id])
	}
	return bits
}

// goodMember returns a member that has had a good copy of a block for as long as a query can take.
func (w *world) goodMember(id cairn.SnapshotID, index int) *node {
	for _, n := range w.nodes {
		data, marked := n.contentsOf(id).block(index), n.mayBeMarked
		if id != "" {
			marked = w.marksInSnapshot(n, id)
		}
		isGood := n.isMember && len(data) > 0 && !slices.ContainsFunc(data, isDamaged) && time.Since(n.failedAt) > 2*time.Minute
		if isGood && marked&(1<<index) == 0 && !w.wasLost[index] && !w.isExcused[index] {
			return n
		}
	}
	return nil
}

// stateOfSums describes the sums of a version. The replica must have been opened.
func (p *process) stateOfSums(id cairn.SnapshotID) (uncertain block.Ranges, isBuilding bool) {
	if id == "" || !p.summed.HasSums() {
		return p.summed.Uncertain()
	}
	if sums, exists := p.sumSnapshots[id]; exists {
		return sums.uncertain, sums.isBuilding
	}
	return block.Ranges{{End: math.MaxInt64}}, true
}

func (n *node) hasCertainSum(id cairn.SnapshotID, index int) bool {
	if n.condition() != warm {
		return false
	}
	uncertain, _ := n.running.stateOfSums(id)
	return !uncertain.Contains(int64(index) * blockSize)
}

// excuseUndetectable is called when the primary reads a version. Where it has no certain sum, it
// cannot notice old data on itself or on a majority. Before it has any, it needs a member.
func (p *process) excuseUndetectable(id cairn.SnapshotID) {
	if !p.hasDamage || !p.isLeading || p.isDead {
		return
	}
	uncertain, isBuilding := p.stateOfSums(id)
	for i := range p.wasDamaged {
		own, stale := p.contentsOf(id).block(i), 0
		for _, n := range p.nodes {
			if slices.ContainsFunc(n.contentsOf(id).block(i), isStale) {
				stale++
			}
		}
		isAlone := !p.summed.HasSums() || isBuilding && p.goodMember(id, i) == nil
		isBad := slices.ContainsFunc(own, isDamaged) || p.wasLost[i]
		if uncertain.Contains(int64(i)*blockSize) && (stale > 1 || slices.ContainsFunc(own, isStale) || isAlone && isBad) {
			p.excuse(i, "undetectable blocks")
		}
	}
}

func (w *world) excuse(index int, reason string) {
	if !w.isExcused[index] {
		w.logf("block %d is one of the %s", index, reason)
		w.counts[reason]++
		w.isExcused[index] = true
	}
}

// checkFinding is the engine's Config.Report.
func (p *process) checkFinding(f Finding) {
	defer p.lock()()
	if p.isDead {
		return
	}
	p.counts[string(f.Outcome)+" ranges"]++
	f.Replica = cmp.Or(f.Replica, p.id)
	p.findings = append(p.findings, f)
	for i := int(f.Start / blockSize); int64(i)*blockSize < f.End; i++ {
		isBad := func(n *node) bool { return slices.ContainsFunc(n.contentsOf(f.Snapshot).block(i), isDamaged) }
		isUnreadable := p.unreadable[i*sectorsPerBlock] || p.unreadable[i*sectorsPerBlock+1]
		if f.Outcome == Lost && f.Snapshot == "" && isUnreadable { // A mirror may be admitted without it.
			p.wasDamaged[i] = true
		}
		switch {
		case f.Outcome == Unverified:
			if n := p.goodMember(f.Snapshot, i); n != nil && n != p.node && isBad(p.node) && p.active == p.node && n.hasCertainSum(f.Snapshot, i) {
				p.failf("%s reports %+v, but member %s can verify block %d", p.id, f, n.id, i)
			}
			if p.wasLost[i] || slices.ContainsFunc(p.nodes, isBad) {
				p.excuse(i, "accepted blocks")
			}
		case !p.wasDamaged[i] && !p.hasDamage && p.failedAt.IsZero():
			p.failf("%s finds damage where there is none: %+v", p.id, f)
		case f.Outcome == Lost:
			p.noteAdoptedMarks(i)
			if n := p.goodMember(f.Snapshot, i); n != nil && p.active == p.node && p.revertTo == "" {
				p.failf("%s reports %+v, but member %s has a good copy of block %d", p.id, f, n.id, i)
			}
			p.wasLost[i] = p.wasDamaged[i]
		}
	}
}

// checkReadError checks that a read has failed for a reason.
func (r *request) checkReadError(ctx context.Context, id cairn.SnapshotID, err error) {
	if ctx.Err() != nil || errors.Is(err, ErrStopped) || r.isDead || r.primary.term != r.term || !r.summed.HasSums() {
		return
	}
	r.counts["failed reads"]++
	for i := range r.count {
		if r.goodMember(id, (r.first+i)/sectorsPerBlock) == nil {
			return
		}
	}
	r.failf("%s fails to read %d sectors from %d of %q, although members have them: %v", r.id, r.count, r.first, id, err)
}

// healDamage overwrites the blocks without a good copy, and lets a scrub repair all others.
func (w *world) healDamage() {
	p := w.awaitMembers()
	if p == nil {
		return
	}
	for i := range w.wasDamaged {
		if first := i * sectorsPerBlock; first < len(w.versions) && w.goodMember("", i) == nil {
			_ = p.newRequest(first, min(sectorsPerBlock, len(w.versions)-first)).write(w.ctx, false) // It checks its own error.
		}
	}
	for _, n := range w.nodes {
		if w.sumCacheSize <= pageSize {
			_, _ = w.inspect(n) // This evicts the cached sums, which would hide a damaged page from the scrub.
		}
	}
	if step, err := w.scrubOnce(p.primary); err != nil || len(step.Unrepaired) > 0 {
		w.failf("at rest, a scrub returns %+v, %v", step, err)
	}
	for _, n := range w.nodes[:mirroredNodes] {
		if !slices.EqualFunc(n.cached(), p.cached(), func(a, b uint32) bool { return (a^b)&^damageMark == 0 }) {
			w.failf("after a scrub, %s has %v, but the primary has %v", n.id, n.cached(), p.cached())
		}
	}
	w.pass(10 * time.Second) // The primary confirms the sums that the scrub has made uncertain.
}
