package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
)

// Each write to a volume is a numbered record at an offset of its own, so no later write hides a
// loss. The records lie on both sides of the boundary between two regions of package mirror.
const (
	recordSize      = 16
	blockSize       = 4096
	blocksPerRegion = 8
	maxRecords      = 2 * blocksPerRegion * blockSize / recordSize
	recordsStart    = 4<<20 - blocksPerRegion*blockSize
	volumeSize      = recordsStart + maxRecords*recordSize

	volumeID   = cairn.ShareID("volume")
	hostSecret = "secret"
)

func recordText(n int) string { return fmt.Sprintf("volume-%08d", n) }

// recordOffset spreads consecutive records over the blocks of one region, and then of the other.
func recordOffset(n int) int {
	const blocks = 2 * blocksPerRegion
	return recordsStart + n%blocks*blockSize + n/blocks*recordSize
}

// volumeHistory is what the host of the synchronous volume has observed.
type volumeHistory struct {
	started atomic.Int64  // number of writes that have started
	burst   chan struct{} // makes a connected writer write without pauses

	mu sync.Mutex
	// confirmed has the records that were acknowledged or read. Every later read must return them.
	confirmed   []int
	isConfirmed [maxRecords]bool
}

func (h *volumeHistory) confirmedRecords() []int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.confirmed
}

func (w *world) confirmRecord(n int, on *process) {
	h := w.volume
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.isConfirmed[n] {
		h.isConfirmed[n], h.confirmed = true, append(h.confirmed, n)
		w.history.recordAck(ackedLine{text: recordText(n), node: on.self, at: time.Now()}, volumeID, nil)
	}
}

// createVolume creates a synchronous volume with two or three replicas, and sometimes an
// asynchronous standby.
func (w *world) createVolume() bool {
	kind := cairn.NewMirroredType()
	kind.Name, kind.Clone = "sync", false
	kind.Specs[replica.IntervalSpec] = (scale * 10 * time.Second).String()
	kind.Specs[cairn.SpecMinCopies] = []string{"1", "2", "2"}[w.randomInt(3)]
	w.mustApply(&fsm.CreateType{Type: kind})
	var all []fsm.Placement
	for _, i := range w.randomPermutation(len(w.machines)) {
		m := w.machines[i]
		all = append(all, fsm.Placement{ID: cairn.ReplicaID("volume-" + m.name), Pool: cairn.MakePoolID(m.process.self, "tank")})
	}
	count := []int{2, 3, 3}[w.randomInt(3)]
	w.mustApply(&fsm.CreateShare{Replicas: slices.Clone(all[:count]), Share: cairn.Share{
		ID: volumeID, Project: cairn.DefaultProject, Name: string(volumeID), Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind.Name, Size: volumeSize,
	}})
	w.volume = &volumeHistory{burst: make(chan struct{})}
	if !w.waitFor("the volume is created", scale*time.Minute, w.isHealthy) {
		return false
	}
	// After a disk error, the cluster may have replaced a mirror with one in another pool.
	for r := range w.leader().member.View().ReplicasOf(volumeID) {
		all = slices.DeleteFunc(all, func(p fsm.Placement) bool { return p.Pool == r.Pool })
	}
	if len(all) > 0 && w.withProbability(50) {
		w.mustApply(&fsm.AddReplica{Share: volumeID, Replica: fsm.Placement{ID: "volume-async", Pool: all[0].Pool}, IsAsync: true})
	}
	return w.waitFor("the volume is in sync", scale*time.Minute, w.isHealthy)
}

// replicatedShares returns the replicated file shares, and the volume if the cluster has one.
func (w *world) replicatedShares() []cairn.ShareID {
	if w.volume == nil {
		return w.shares
	}
	return append(slices.Clone(w.shares), volumeID)
}

func (w *world) randomReplicatedShare() cairn.ShareID {
	all := w.replicatedShares()
	return all[w.randomInt(len(all))]
}

// startHost reads and writes the volume on every node that permits it.
func (u *users) startHost() {
	u.running.Go(func() {
		for u.sleepRandom(scale * time.Second) {
			if p := u.randomProcess(); p != nil {
				p.attachHost(u.ctx)
			}
		}
	})
	for _, m := range u.machines {
		u.running.Go(func() { u.repeatRequests(m, u.writeRecords) })
		u.running.Go(func() { u.repeatRequests(m, u.readRandomBlock) })
	}
}

// attachHost tries to attach the host unless it is attached. The cluster detaches it whenever
// writes may be lost.
func (p *process) attachHost(ctx context.Context) {
	if len(slices.Collect(p.member.View().RulesOf(volumeID, ""))) > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, scale*time.Second)
	defer cancel()
	_, _ = p.member.Apply(ctx, p.world.newCommandMeta(), &fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: cairn.RuleID(p.world.newToken()), Share: volumeID, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, hostSecret),
	}})
}

// repeatRequests calls request on a connection to the machine, and reconnects after each error.
func (u *users) repeatRequests(m *machine, request func(*nbdConn) error) {
	for u.sleepRandom(scale * time.Second) {
		u.mu.Lock()
		p := m.process
		u.mu.Unlock()
		if p == nil {
			continue
		}
		if c := p.openVolume(volumeID); c != nil {
			for err := error(nil); err == nil; {
				err = request(c)
			}
			_ = c.Close()
		}
	}
}

func (u *users) writeRecords(c *nbdConn) (err error) {
	select {
	case <-u.ctx.Done():
		return u.ctx.Err()
	case <-time.After(u.randomDuration(scale * 6 * time.Second)):
		return u.writeRecord(c)
	case <-u.volume.burst:
		for i := 0; i < 3 && err == nil; i++ {
			err = u.writeRecord(c)
		}
		return err
	}
}

// startVolumeWrites lets the next fault hit writes in progress, which take only milliseconds.
func (w *world) startVolumeWrites() {
	if w.volume == nil {
		return
	}
	select {
	case w.volume.burst <- struct{}{}:
		time.Sleep(w.randomDuration(6 * time.Millisecond))
	default:
	}
}

func (w *world) writeRecord(c *nbdConn) error {
	n := int(w.volume.started.Add(1)-1) % maxRecords
	q := nbdclient.Request{Command: nbdclient.Write, Offset: uint64(recordOffset(n))}
	if w.withProbability(30) {
		q.Flags = nbdclient.FlagFUA
	}
	if err := c.roundTrip(q, []byte(recordText(n)+"\n")); err != nil {
		return err
	}
	w.confirmRecord(n, c.server)
	w.countEvent("volume write")
	return nil
}

// readRandomBlock prefers the blocks of the latest writes.
func (u *users) readRandomBlock(c *nbdConn) error {
	if !u.sleepRandom(scale * time.Second) {
		return u.ctx.Err()
	}
	n := max(0, int(u.volume.started.Load())-1-u.randomInt(1+u.randomInt(2*blocksPerRegion))) % maxRecords
	return u.readAndVerify(c, recordOffset(n)/blockSize*blockSize, blockSize)
}

// readAndVerify checks that a range has all records that were confirmed before the read, and
// nothing that was never written.
func (w *world) readAndVerify(c *nbdConn, start, length int) error {
	required, data := w.volume.confirmedRecords(), make([]byte, length)
	if err := c.roundTrip(nbdclient.Request{Command: nbdclient.Read, Offset: uint64(start)}, data); err != nil {
		return err
	}
	w.countEvent("volume read")
	var isMissing [maxRecords]bool
	for n := range min(int(w.volume.started.Load()), maxRecords) {
		at := recordOffset(n) - start
		if at < 0 || at >= length {
			continue
		}
		slot := data[at : at+recordSize]
		if isMissing[n] = string(slot) != recordText(n)+"\n"; !isMissing[n] {
			w.confirmRecord(n, c.server)
			clear(slot)
		}
	}
	if rest := strings.Trim(string(data), "\x00"); rest != "" {
		w.history.addViolation("wrong data: a read on %s found %.32q, which was never written there", c.server.name, rest)
	}
	if i := slices.IndexFunc(required, func(n int) bool { return isMissing[n] }); i >= 0 {
		w.history.addViolation("stale read: %s lacks record %s at %s, which was acknowledged or read before", c.server.name, recordText(required[i]), time.Since(w.began))
	}
	return nil
}

// tryWriteAndRead writes one record and verifies the whole volume, if a node serves it.
func (w *world) tryWriteAndRead() bool {
	p, isServed := w.findServingProcess(volumeID)
	if !isServed {
		return false
	}
	p.attachHost(w.t.Context())
	c := p.openVolume(volumeID)
	if c == nil {
		return false
	}
	defer c.Close()
	return w.writeRecord(c) == nil && w.readAndVerify(c, recordsStart, maxRecords*recordSize) == nil
}

// checkVolume checks that the host can write and read the volume, and that each mirror has all
// confirmed records that the primary has.
func (t *nemesis) checkVolume() {
	if t.volume == nil {
		return
	}
	isServed := t.waitFor("the volume serves its host", scale*time.Minute, func() bool {
		return t.tryWriteAndRead() && t.isHealthy()
	})
	if t.reportViolations(); !isServed {
		return
	}
	v, confirmed := t.machines[0].process.member.View(), t.volume.confirmedRecords()
	served := t.readLineSet(v.Replica(v.Share(volumeID).Active))
	for _, id := range v.MirrorSet(volumeID).Members {
		has := t.readLineSet(v.Replica(id))
		if i := slices.IndexFunc(confirmed, func(n int) bool { return has[recordText(n)] != served[recordText(n)] }); i >= 0 {
			t.failWithTrace("mirror %s is in sync, but differs from the primary in record %s", id, recordText(confirmed[i]))
		}
	}
}

func (t *nemesis) readLineSet(row *cairn.Replica) map[string]bool {
	data, err := t.readReplicaContents(row, "")
	if err != nil {
		t.failWithTrace("%s: %v", row.ID, err)
	}
	set := make(map[string]bool)
	for text := range strings.FieldsSeq(data) {
		set[text] = true
	}
	return set
}
