package mirror

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// TestViolationStopsReplica lets a primary do what only a bug could.
func TestViolationStopsReplica(t *testing.T) {
	trim := func(p *Primary, era Era) error {
		return p.r.apply(&message{kind: kindZero, seq: 1, era: era, Range: drivers.Range{End: blockSize}})
	}
	inHeader := func(change func(*header)) func(*Primary) error {
		return func(p *Primary) error { return p.r.updateHeader(change) }
	}
	flushAfter := func(change func(*Primary)) func(*Primary) error {
		return func(p *Primary) error {
			p.mu.Lock()
			change(p)
			p.mu.Unlock()
			return p.Flush(p.ctx)
		}
	}
	for want, bug := range map[string]func(*Primary) error{
		"has only stamp":      func(p *Primary) error { return trim(p, p.r.Settled()+1) },
		"follows settled era": func(p *Primary) error { return trim(p, firstEra(p.term)) },
		"overlaps a snapshot": func(p *Primary) error { p.r.changes.Add(1); return p.SnapshotAlone(p.ctx, "s") },
		"a change overlaps": func(p *Primary) error {
			p.r.isSnapshotting.Store(true)
			return p.r.apply(&message{kind: kindZero, Range: drivers.Range{End: blockSize}})
		},
		"the term falls":        inHeader(func(h *header) { h.Term-- }),
		"the settled era falls": inHeader(func(h *header) { h.Settled-- }),
		"settles in term":       inHeader(func(h *header) { h.Settled = firstEra(h.Term + 1) }),
		"is above settled era":  inHeader(func(h *header) { h.Summed = h.Settled + 1 }),
		"without member":        flushAfter(func(p *Primary) { p.links[0].isLive, p.links[0].isAwaited = false, false }),
		"with 3 of 4 copies":    flushAfter(func(p *Primary) { p.members, p.set.MinCopies = 4, 4 }),
	} {
		t.Run(want, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, expectsViolation: true}, 8, func(t *testing.T, w *world, a, b, _ *node) {
				p, before, term := a.running.primary, a.image(), w.term
				w.mu.Unlock()
				err := bug(p)
				w.mu.Lock()
				if found := p.r.Violation(); err == nil || !errors.Is(found, block.ErrViolation) || !strings.Contains(found.Error(), want) {
					t.Fatalf("the call returns %v, and the violation is %v", err, found)
				}
				if w.pass(time.Second); a.running.primary != nil || w.term != term {
					t.Error("the replica still leads")
				}
				w.switchActive(b)
				w.pass(time.Minute)
				w.mustWrite(0, 1)
				if a.isMember || !slices.Equal(a.data.cache, before.data.disk) || a.metadata.cache[0] != before.metadata.disk[0] || len(a.snapshots) > 0 {
					t.Error("the replica is a member, or its disk has changed")
				}
				w.shutDown(a)
				w.start(a)
			})
		})
	}
}
