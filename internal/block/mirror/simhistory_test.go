package mirror

import (
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
)

// never is the tick of an event that has not happened.
const never = math.MaxInt

// version is a value that a sector may have had. Times are ticks, which order the hosts' events.
type version struct {
	value uint32
	// ended is when the write returned, or when a read returned the value.
	ended int
	// replaced is when a request that started after ended was acknowledged with another version.
	replaced int
	// isGone is set once the replacement is flushed, so that not even a loss brings the value back.
	isGone bool
}

// history has what hosts were told, and so what the replicas may contain.
type history struct {
	now        int
	versions   [][]*version // by sector
	servedSize int64
	lastValue  uint32
	starts     map[uint64]termStart
	contents   map[cairn.SnapshotID]sectors
	// snapshotValues has what each sector of a snapshot may contain. Damage can leave that open.
	snapshotValues map[cairn.SnapshotID]map[int]sectors
}

// termStart is the state with which a primary began to serve.
type termStart struct {
	data   sectors
	losses uint64
}

// request is a host's call of a primary.
type request struct {
	*process
	primary      *Primary
	started      int
	knownVersion uint64 // of the set, at the primary
	first, count int    // sectors
}

func newHistory(size int64) history {
	h := history{starts: map[uint64]termStart{}, contents: map[cairn.SnapshotID]sectors{}, snapshotValues: map[cairn.SnapshotID]map[int]sectors{}}
	h.recordSize(size)
	return h
}

func (h *history) tick() int {
	h.now++
	return h.now
}

func (h *history) recordSize(size int64) {
	for ; h.servedSize < size; h.servedSize += sectorSize {
		h.versions = append(h.versions, []*version{{replaced: never}})
	}
}

func (h *history) valuesIn(id cairn.SnapshotID, sector int) sectors {
	if values := h.snapshotValues[id][sector]; values != nil {
		return values
	}
	return sectors{h.contents[id].at(sector)}
}

func (h *history) resetHistory(id cairn.SnapshotID) {
	for i := range h.versions {
		h.versions[i] = nil
		for _, value := range h.valuesIn(id, i) {
			h.versions[i] = append(h.versions[i], &version{value: value, replaced: never})
		}
	}
}

// replace notes that a sector's value is newer than all that ended before a request started.
func (h *history) replace(sector, started int) {
	for _, v := range h.versions[sector] {
		if v.ended < started {
			v.replaced = min(v.replaced, h.now)
		}
	}
}

// isCurrent reports whether a read that started at a tick may return the value.
func (h *history) isCurrent(sector int, value uint32, started int) bool {
	return slices.ContainsFunc(h.versions[sector], func(v *version) bool { return v.value == value && v.replaced > started })
}

// condition returns what a node's replica claims to have.
func (n *node) condition() condition {
	if n.running == nil || n.running.replica == nil {
		return suspect
	}
	return n.running.replica.state().Condition
}

func (w *world) recordLoss() {
	w.counts["losses"]++
	for _, n := range w.nodes {
		if n != w.active && n.isMember && n.condition() != suspect && !n.isImage {
			w.failf("a loss is announced although member %s has all writes", n.id)
		}
	}
	for _, v := range slices.Concat(w.versions...) {
		if !v.isGone {
			v.replaced = never
		}
	}
}

func (w *world) recordStart(n *node, p *Primary) {
	w.logf("%s: serves term %d with %v", n.id, p.term, n.cached()[:min(len(n.data.cache), 16)])
	w.starts[p.term] = termStart{slices.Clone(n.cached()), p.Losses()}
	if p.term == w.term && n.size.Load() < w.servedSize {
		w.failf("primary %s lacks an acknowledged extension", n.id)
	}
}

// isObsolete reports whether a loss or a revert has cancelled the primary's promises.
func (r *request) isObsolete() bool {
	return r.isDead || r.primary.Losses() != r.losses || r.primary.term < r.firstValid
}

func (r *request) hasLease() bool { return !r.isDead && r.isUp && r.primary.term >= r.firstLeased }

// successor returns the start of the first term that was served after the request's term.
func (r *request) successor() (termStart, bool) {
	for _, term := range slices.Sorted(maps.Keys(r.starts)) {
		if term > r.primary.term {
			return r.starts[term], true
		}
	}
	return termStart{}, false
}

func (r *request) checkCopies() {
	if r.lastComplete < r.knownVersion {
		r.failf("%s serves a request with fewer than %d members", r.id, r.minCopies)
	}
}

// checkReplicas checks that whichever replica takes over has the data, or knows that it may not.
func (r *request) checkReplicas(what string, data sectors) {
	for _, n := range r.nodes {
		if n.canTakeOver() && n.condition() != suspect && (len(n.data.cache) < r.first+r.count || !r.contains(n.cached(), r.first, data)) {
			r.failf("%s %s %v at sector %d, but %s can take over with %v", r.id, what, data, r.first, n.id, n.cached())
		}
	}
}

// checkStamps checks that any replica could catch up from any warm member: where it differs, one of
// the two has a stamp above its settled era.
func (r *request) checkStamps(data sectors) {
	for _, n := range r.nodes {
		h, isTracked := n.parseHeader(n.metadata.disk)
		settled := h.Settled
		for i, value := range data {
			sector := r.first + i
			region := geometry(r.regionSize).regionAt(int64(sector) * sectorSize)
			if !isTracked || r.agree(sector, n.durable().at(sector), value) || n.durableStamp(region) > settled {
				continue
			}
			for _, source := range r.nodes {
				if source.isMember && source.condition() == warm && source.durableStamp(region) <= settled {
					r.failf("%s differs from %s in sector %d, but no stamp is above its settled era %x", n.id, source.id, sector, settled)
				}
			}
		}
	}
}

// checkSettled checks that an era that a replica has just settled is durable on all that can take
// over.
func (w *world) checkSettled(settler *node, era Era) {
	for _, n := range w.nodes {
		if h, isValid := n.parseHeader(n.metadata.disk); !n.canTakeOver() || !isValid || h.IsUntracked || w.revertTo != "" {
			continue
		}
		for sector, value := range settler.durable() {
			region := geometry(w.regionSize).regionAt(int64(sector) * sectorSize)
			if !w.agree(sector, n.durable().at(sector), value) && max(n.durableStamp(region), settler.durableStamp(region)) <= era {
				w.failf("%s settles era %x, but %s can take over and differs in sector %d", settler.id, era, n.id, sector)
			}
		}
	}
}

// parsedHeader spares the checks most of their time, which is that of parsing JSON.
type parsedHeader struct {
	sector [headerSize]byte
	header
	isValid bool
}

func (d *disk) parseHeader(metadata [][headerSize]byte) (h header, isValid bool) {
	if len(metadata) == 0 {
		return h, false
	}
	last := &d.lastHeader
	if !last.isValid || last.sector != metadata[0] {
		last.sector = metadata[0]
		last.header, last.isValid, _ = readHeader(&memoryFile{data: last.sector[:]})
	}
	return last.header, last.isValid
}

func (d *disk) durableStamp(region int) (stamp Era) {
	stored := func(offset int) Era {
		d.metadata.grow(metadataSector(offset) + 1)
		return parseStamps(d.metadata.disk[metadataSector(offset)][offset%headerSize:][:stampSize])[0]
	}
	offset := stampsOffset + region*stampSize
	if h, _ := d.parseHeader(d.metadata.disk); h.stampLayout() == plainStamps {
		return stored(offset)
	}
	for _, era := range []Era{unscramble(stored(offset), region), unscramble(stored(offset+copyDistance), region)} {
		if era.term() < 1<<16 {
			stamp = max(stamp, era)
		}
	}
	return stamp
}

func (r *request) beginWrite(data sectors) (written []*version) {
	for i, value := range data {
		written = append(written, &version{value: value, ended: never, replaced: never})
		r.versions[r.first+i] = append(r.versions[r.first+i], written[i])
	}
	return written
}

func (r *request) endWrite(data sectors, written []*version, err error) {
	r.tick()
	for _, v := range written {
		v.ended = r.now
	}
	if err != nil || r.isObsolete() {
		return
	}
	r.counts["writes"]++
	r.checkCopies()
	if next, ok := r.successor(); !ok {
		r.checkReplicas("acknowledges", data)
	} else if !r.contains(next.data, r.first, data) {
		r.failf("old primary %s acknowledges %v at sector %d, but the next one started with %v", r.id, data, r.first, next.data)
	}
	for i := range data {
		r.replace(r.first+i, r.started)
	}
}

// endDurableWrite does not compare the replicas, because later writes need not wait for its flush.
func (r *request) endDurableWrite(written []*version) {
	r.tick()
	for i, v := range written {
		if v.ended = r.now; r.isObsolete() {
			continue
		}
		r.replace(r.first+i, r.started)
		for _, old := range r.versions[r.first+i] {
			old.isGone = old.isGone || old.ended < r.started
		}
	}
	r.endFlush()
}

func (r *request) endRead(data sectors) {
	r.tick()
	r.counts["reads"]++
	r.checkCopies()
	for i, value := range data {
		if !r.isCurrent(r.first+i, value, r.started) && !r.isExcused[(r.first+i)/sectorsPerBlock] {
			r.failf("%s reads %d in sector %d, which has been replaced or was never written", r.id, value, r.first+i)
		}
	}
	if r.primary.term != r.term {
		return // The read took effect before the term ended.
	}
	r.checkReplicas("reads", data)
	r.checkStamps(data)
	for i, value := range data {
		r.replace(r.first+i, r.started)
		r.versions[r.first+i] = append(r.versions[r.first+i], &version{value: value, ended: r.now, replaced: never})
	}
}

func (r *request) endFlush() {
	if r.isObsolete() {
		return
	}
	r.counts["flushes"]++
	r.checkCopies()
	for _, v := range slices.Concat(r.versions...) {
		v.isGone = v.isGone || v.replaced < r.started
	}
	r.checkDisks()
}

// checkDisks checks that all flushed writes would survive a power loss and any failover.
func (w *world) checkDisks() {
	for _, n := range w.nodes {
		if !n.canTakeOver() || w.revertTo != "" || n == w.restored {
			continue
		}
		for i, versions := range w.versions {
			value := n.durable().at(i)
			if !w.isUnchecked(i, value) && !slices.ContainsFunc(versions, func(v *version) bool { return v.value == value && !v.isGone }) {
				w.failf("%s can take over, but lacks a flushed write: its disk has %d in sector %d", n.id, value, i)
			}
		}
	}
}

// checkSnapshot checks a snapshot that a replica has just taken.
func (w *world) checkSnapshot(n *node, id cairn.SnapshotID) {
	data := n.snapshots[id]
	w.logf("%s: takes snapshot %s", n.id, id)
	defer w.publish()
	if sums, exists := n.sumSnapshots[id]; exists {
		w.checkSums(fmt.Sprintf("snapshot %s of %s", id, n.id), data, sums.sumPages, nil, nil)
	} else if n.running.summed.HasSums() {
		w.failf("snapshot %s of %s has no sums", id, n.id)
	}
	if isSimSyncPoint(id) {
		w.checkSyncPoint(n, id)
	}
	if !slices.Contains(w.wantedSnapshots, id) {
		return
	}
	if first, exists := w.contents[id]; exists {
		if !w.areEqual(first, data) {
			w.failf("snapshot %s has %v on %s, but %v elsewhere", id, data, n.id, first)
		}
		return
	}
	w.counts["snapshots"]++
	w.contents[id], w.snapshotValues[id] = data, map[int]sectors{}
	for i := len(w.versions); i < len(data); i++ {
		w.snapshotValues[id][i] = sectors{0}
	}
	for i, versions := range w.versions {
		if w.isUnchecked(i, data.at(i)) {
			for _, v := range versions {
				if v.replaced > w.now {
					w.snapshotValues[id][i] = append(w.snapshotValues[id][i], v.value)
				}
			}
		} else if !w.isCurrent(i, data.at(i), w.now) {
			w.failf("snapshot %s has %d in sector %d, which has been replaced", id, data.at(i), i)
		}
	}
}
