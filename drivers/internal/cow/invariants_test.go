package cow

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// checkInvariants checks what is too costly for an assertion. No call may be running.
func (m *model) checkInvariants() {
	m.t.Helper()
	layers, err := m.chain()
	must(m.t, err)
	owners := map[string]bool{}
	for i, l := range layers {
		if i > 0 && l.seq <= layers[i-1].seq || l.isRetired.Load() && m.snapshots[l.seq] != nil {
			m.t.Fatalf("layer %d is out of order, or retired with a snapshot", l.seq)
		}
		has, err := union(l)
		must(m.t, err)
		blocks, err := l.openBlocks(has)
		must(m.t, errors.Join(err, blocks.Close()))
		c, err := l.bits.compareWithCopy()
		must(m.t, err)
		if len(c.mismatches) > 0 || l.bits.summedEnd == allPages && c.mapChecksum != l.bits.checksum {
			m.t.Fatalf("the map of layer %d disagrees with its copy or checksum", l.seq)
		}
		owners[l.bits.copyPath], owners[l.lost.copyPath] = true, true
	}
	copies, err := filepath.Glob(filepath.Join(m.copyDir, "*"))
	must(m.t, err)
	for _, path := range copies {
		if _, err := os.Stat(filepath.Join(m.dir, strings.TrimSuffix(filepath.Base(path), CopySuffix))); err != nil && !owners[path] {
			m.t.Fatalf("%s has outlived its map", path)
		}
	}
}

func TestViolationStopsVolumeBeforeHarm(t *testing.T) {
	block := []Range{blockAt(1)}
	for name, violate := range map[string]func(m *model, l *layer) error{
		"a bit before its block":  func(m *model, l *layer) error { l.syncedSize = 0; return m.addToMap(l, block) },
		"a write before its copy": func(m *model, l *layer) error { return m.assertPreserved(block) },
		"a layer with a snapshot": func(m *model, l *layer) error { return m.freeBlocks(l, l, []Range{blockAt(0)}) },
		"a block without a copy":  func(m *model, l *layer) error { l.isRetired.Store(true); return m.freeBlocks(l, l, block) },
		"a layer out of order":    func(m *model, l *layer) error { m.lastSeq = 0; _, err := m.Cut(nil); return err },
		"a cleared bit": func(m *model, l *layer) error {
			l.bits.pinned = map[int64]*page{0: {1}}
			return l.bits.replacePages(map[int64]*page{0: {}})
		},
		"a change under a seal": func(m *model, l *layer) error {
			must(t, m.Seal())
			return l.bits.replacePages(map[int64]*page{0: {3}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, _ := newFilledModel(t, 2*blockSize)
			must(t, m.write(blockAt(0), nil))
			if err := violate(m, m.layers[0]); !errors.Is(err, errViolation) {
				t.Fatalf("got %v, want a violation", err)
			}
			if err := m.Prepare(0, 1); !errors.Is(err, errViolation) {
				t.Errorf("Prepare after the violation: %v", err)
			}
			m.reopen()
			must(t, checkSnapshots(m.Volume, m.snapshots))
		})
	}
}
