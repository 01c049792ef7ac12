package checksum

import (
	"slices"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

func TestLayoutsUseEachPageOnce(t *testing.T) {
	const stripes = 12
	for _, l := range []layout{1, 7, stripes} {
		used := block.Ranges{{End: pagesOffset}}
		for i := range int64(stripes * stripePages * copies) {
			at := l.pageOffset(i/copies, int(i%copies))
			if index, ok := l.pageAt(at); !ok || index != i/copies || index < int64(l)*stripePages && at != withoutChanges.pageOffset(index, int(i%copies)) {
				t.Fatalf("layout %d: page %d is at %d, which maps to %d, %t", l, i/copies, at, index, ok)
			}
			used = append(used, span(at, pageSize))
		}
		for i := range int64(stripes * changes.PagesPer256MiB) {
			if _, ok := l.pageAt(l.changePageOffset(i)); ok {
				t.Fatalf("layout %d: page %d of the changes counts as sums", l, i)
			}
			used = append(used, span(l.changePageOffset(i), pageSize))
		}
		if want := (block.Ranges{{End: FileSizeWithChanges(stripes * stripeSpan)}}); !slices.Equal(block.Union(used), want) || used.Total() != want.Total() {
			t.Errorf("layout %d covers %v with %d bytes, want %v", l, block.Union(used), used.Total(), want)
		}
	}
}

func (f *fixture) growTo(size int64) { f.disk.size, f.file.size = size, f.FileSize(size) }

func (f *fixture) recordChanges(written ...drivers.Range) {
	f.Helper()
	f.file.size = max(f.file.size, FileSizeWithChanges(f.Size()))
	f.must(f.RecordChanges(f.Context(), func() []drivers.Range { return written }))
}

func TestRecordOfChangesJoinsExistingSums(t *testing.T) {
	f := newFixture(t, 2*stripeSpan, 100)
	f.put(f, 1, stripeSpan)
	f.must(f.checkpoint())
	f.recordChanges(span(stripeSpan, 1))
	f.growTo(4 * stripeSpan)
	f.put(f, 2, 3*stripeSpan)
	f.must(f.checkpoint())
	f.must(f.reopen())
	want := block.Ranges{span(stripeSpan, changes.UnitSize), span(3*stripeSpan, changes.UnitSize)}
	if got, _, err := f.Changes().Since(t.Context(), 0, drivers.Range{End: f.Size()}); err != nil || !slices.Equal(got, want) {
		t.Errorf("the changes are %v, %v, want %v", got, err, want)
	}
	for at := int64(0); at < f.Size(); at += pageSpan {
		if state := f.stateAt(at); state != Verified {
			t.Errorf("the block at %d has state %d", at, state)
		}
	}
}

func TestGrownVolumeHasNoStraySums(t *testing.T) {
	for name, prepare := range map[string]func(f *fixture){
		"the first checkpoint with changes is interrupted": func(f *fixture) {
			f.recordChanges(span(0, 1))
			_, _ = f.Checkpoint(f.Context(), func() error { return syscall.EIO })
		},
		"the volume was truncated": func(f *fixture) {
			f.growTo(2 * stripeSpan)
			f.put(f, 1, 2*stripeSpan-BlockSize)
			f.must(f.checkpoint())
			f.disk = newSparseDisk(stripeSpan)
			f.must(f.reopen())
			f.recordChanges()
			f.must(f.checkpoint())
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, stripeSpan, 100)
			prepare(f)
			f.must(f.reopen())
			f.growTo(2 * stripeSpan)
			// The sums would be repaired if only one copy had strays, so check the file.
			start := f.table.Load().layout.stripeOffset(1)
			if used, _ := f.file.Extents(t.Context(), span(start, copies*stripeSize)); len(used) > 0 {
				t.Errorf("the new sums have data at %v", used)
			}
		})
	}
}
