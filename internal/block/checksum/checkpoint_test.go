package checksum

import (
	"errors"
	"maps"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

func TestZerosAreWrittenAgainAfterFailedSync(t *testing.T) {
	f, first := newFixture(t, 2*pageSpan, 1), span(0, pageSpan)
	f.put(f, 1, 0)
	f.must(errors.Join(f.checkpoint(), f.Zero(t.Context(), first, true)))
	f.put(f, 1, pageSpan) // This evicts the first page.
	f.failSyncOfSums(f.checkpoint)
	// A pool that compresses shows the zeros as a hole, although its disk has the old sums.
	onDisk := f.file.durable
	for i := range copies {
		f.must(f.file.Zero(t.Context(), span(withoutChanges.pageOffset(0, i), pageSize), true))
	}
	f.must(errors.Join(f.Confirm(t.Context(), first, nil), f.checkpoint()))
	maps.Copy(onDisk, f.file.durable)
	f.file.cached = onDisk
	f.must(f.reopen())
	if got := f.stateAt(0); got != Verified {
		t.Errorf("the block has state %d, want %d", got, Verified)
	}
}

func TestUnreadableSumsStayUncertainAfterCrash(t *testing.T) {
	writeNeighbor := func(f *fixture) {
		f.file.unreadable = block.Ranges{span(pagesOffset, copies*stripeSize)}
		f.put(f, 2, 0) // The cache is full, so the page is written.
		f.file.unreadable = nil
	}
	for name, events := range map[string]func(*fixture){
		"between checkpoints": writeNeighbor,
		"during a checkpoint": func(f *fixture) {
			_, err := f.Checkpoint(f.Context(), func() error { writeNeighbor(f); return nil })
			f.must(err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, pageSpan, 1)
			f.put(f, 1, BlockSize)
			f.must(errors.Join(f.checkpoint(), f.reopen()))
			events(f)
			for at, sector := range f.file.cached {
				if at >= pagesOffset { // The pages reach the disk, but a superblock only if it was synced.
					f.file.durable[at] = sector
				}
			}
			f.crash()
			if got := f.stateAt(BlockSize); got != Unknown {
				t.Errorf("the good block has state %d, want %d", got, Unknown)
			}
		})
	}
}

func TestPageThatIsReadAfterFailedWritebackIsUncertain(t *testing.T) {
	for name, next := range map[string]func(*fixture){
		"a read":       func(*fixture) {},
		"a checkpoint": func(f *fixture) { f.failSyncOfSums(f.checkpoint) },
		"a copy of the sums": func(f *fixture) {
			if sums, err := f.Sums(f.Context(), span(0, BlockSize)); !errors.Is(err, ErrUncertain) {
				f.Errorf("Sums() = %v, %v", sums, err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2*pageSpan, 1)
			f.put(f, 1, 0)
			f.stateAt(pageSpan) // This evicts the first page.
			f.file.cached, f.file.syncErr = maps.Clone(f.file.durable), syscall.EIO
			f.stateAt(BlockSize)
			next(f)
			if got := f.stateAt(0); got != Unknown {
				t.Errorf("the good block has state %d, want %d", got, Unknown)
			}
		})
	}
}

func TestPageThatIsLostDuringConfirmationStaysUncertain(t *testing.T) {
	f := newFixture(t, pageSpan, 0)
	f.Distrust(span(0, BlockSize), span(2*BlockSize, BlockSize))
	f.file.unreadable = block.Ranges{span(pagesOffset, copies*stripeSize)}
	_ = f.Confirm(t.Context(), span(0, 3*BlockSize), make([]Sum, 3)) // It may fail, or keep the page.
	f.file.unreadable = nil
	if got := f.stateAt(0); got == Damaged {
		t.Error("the good block counts as damaged")
	}
}

func TestMatchWithSumThatWasNotStoredProvesNothing(t *testing.T) {
	for name, loseSum := range map[string]func(*fixture){
		"failed sync": func(f *fixture) {
			f.put(f, 1, pageSpan) // This evicts the first page.
			f.file.syncErr = syscall.EIO
			f.table.Load().detectStalePages(f.Context())
		},
		"new sums": func(f *fixture) {
			f.Release()
			f.must(f.Create(f.Context(), f.file, func() []drivers.Range { return block.Ranges{span(0, pageSpan)} }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2*pageSpan, 1)
			f.put(f, 1, 0)
			loseSum(f)
			clear(f.disk.cached) // The disk has dropped the write.
			if got := f.stateAt(0); got != Unknown || f.table.Load().matchesCached(0, 0) {
				t.Errorf("the zeros are accepted in state %d, want %d", got, Unknown)
			}
		})
	}
}
