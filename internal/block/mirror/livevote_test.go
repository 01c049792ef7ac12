package mirror

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// The primary's sums are uncertain when it takes a snapshot for a backup, which no mirror has.
func TestMembersVerifySnapshotThatOnlyPrimaryHas(t *testing.T) {
	overwrite := func(w *world) { w.writeBadBlock() }
	for name, c := range map[string]struct {
		damaged   []uint32 // the block in the snapshot
		meanwhile func(*world)
		findings  []string
	}{
		"flipped bit":          {damaged: []uint32{flippedBit, 1}, findings: []string{"a bypassed"}},
		"hole":                 {damaged: []uint32{0, 0}, findings: []string{"a bypassed"}},
		"neighbor written":     {damaged: []uint32{flippedBit, 1}, meanwhile: func(w *world) { w.mustWrite(badBlock-1, 1) }, findings: []string{"a bypassed"}},
		"intact, then written": {meanwhile: overwrite},
		"intact, then written during the vote": {meanwhile: func(w *world) {
			w.nodes[1].hangsUntil = time.Now().Add(100 * time.Millisecond)
			w.after(time.Millisecond, func() { overwrite(w) })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := setup{minCopies: 2, hasSums: true, hasDamage: true}
			s.changeShape.UnitSize = blockSize
			inWorldWith(t, s, 8, func(t *testing.T, w *world, a, _, _ *node) {
				const id = "backup"
				p, all := a.running.primary, drivers.Range{End: w.initialSize}
				a.running.summed.Distrust(all)
				w.mu.Unlock()
				err := p.SnapshotAlone(w.ctx, id)
				if w.mu.Lock(); err != nil {
					t.Fatal(err)
				}
				defer delete(a.snapshots, id)
				a.snapshots[id] = slices.Clone(a.snapshots[id])
				copy(a.snapshots[id][badSector:], c.damaged)
				if c.meanwhile != nil {
					c.meanwhile(w)
				}
				w.mu.Unlock()
				data, extents, err := readBadBlockOf(w, p, id)
				if w.mu.Lock(); err != nil || !slices.Equal(data, sectors{1, 1}) || !extents.Contains(badBlock*blockSize) {
					t.Errorf("the block reads as %v, %v, and the extents are %v", data, err, extents)
				}
				w.expectFindings(c.findings...)
				signal(p.r.hasUncertainSums)
			})
		})
	}
}

func readBadBlockOf(w *world, p *Primary, id cairn.SnapshotID) (sectors, block.Ranges, error) {
	snapshot, err := p.OpenSnapshot(w.ctx, id)
	if err != nil {
		return nil, nil, err
	}
	data := make([]byte, blockSize)
	readErr := snapshot.Read(w.ctx, data, badBlock*blockSize)
	extents, err := snapshot.Extents(w.ctx, drivers.Range{End: snapshot.Size()})
	return decodeSectors(data), extents, errors.Join(readErr, err, snapshot.Close())
}
