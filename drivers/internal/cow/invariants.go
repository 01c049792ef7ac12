package cow

import (
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn/internal/block"
)

// This file asserts the invariants of DESIGN.md, apart from the code that maintains them. Each check
// precedes the step that would do harm, so a violation leaves the disk as a crash would.

var errViolation = errors.New("an internal check has stopped the volume's snapshots")

// stopOnViolation makes all later calls fail until the volume is opened again, and returns their error.
func (v *Volume) stopOnViolation(format string, args ...any) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.violation == nil {
		v.violation = fmt.Errorf("%w: %s; report this bug, and restart the node", errViolation, fmt.Sprintf(format, args...))
	}
	return v.violation
}

// assertHas checks that a layer durably has blocks, before their other copy is overwritten or freed.
func (v *Volume) assertHas(l *layer, ranges []Range, action string) error {
	_, lacks, err := l.bits.split(ranges)
	if len(lacks) > 0 {
		return v.stopOnViolation("byte %d is %s although layer %d lacks it", lacks[0].Start, action, l.seq)
	}
	return err
}

// assertPreserved checks ranges of the live volume that are about to change.
func (v *Volume) assertPreserved(ranges []Range) error {
	v.copying.Lock()
	defer v.copying.Unlock()
	return v.assertHeadHas(ranges)
}

// assertHeadHas is assertPreserved for a caller that holds v.copying.
func (v *Volume) assertHeadHas(ranges []Range) error {
	head, err := v.head()
	if head == nil {
		return err
	}
	return v.assertHas(head, block.Union(ranges), "overwritten")
}

// assertBlocksAreDurable checks sorted ranges whose bits are about to be set.
func (v *Volume) assertBlocksAreDurable(l *layer, ranges []Range) error {
	if end := ranges[len(ranges)-1].End; end > l.syncedSize {
		return v.stopOnViolation("layer %d gets a bit for byte %d, but only %d bytes are synced", l.seq, end-1, l.syncedSize)
	}
	return nil
}

// assertMapChange checks pages that are about to replace the pinned ones.
func (m *blockMap) assertMapChange(pages map[int64]*page) error {
	if m.seal != unsealed {
		return m.v.stopOnViolation("%s changes while its checksum is stored", m.path)
	}
	for index, p := range pages {
		if old := m.pinned[index]; old != nil && !p.contains(old) {
			return m.v.stopOnViolation("page %d of %s loses a bit", index, m.path)
		}
	}
	return nil
}

// assertRetired checks a layer that is about to give up blocks.
func (v *Volume) assertRetired(l *layer) error {
	if !l.isRetired.Load() {
		return v.stopOnViolation("layer %d is pruned although it has a snapshot", l.seq)
	}
	return nil
}

// assertNewHead checks a layer that is about to get a snapshot.
func (v *Volume) assertNewHead(l *layer) error {
	head, err := v.head()
	if head != nil && head.seq >= l.seq {
		return v.stopOnViolation("layer %d follows layer %d", l.seq, head.seq)
	}
	return err
}
