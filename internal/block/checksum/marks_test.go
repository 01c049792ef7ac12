package checksum

import (
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/internal/block"
)

// crash loses all unsynced writes, and leaves the sum of the first block uncertain.
func (f *fixture) crash() {
	f.Helper()
	f.disk.losePower(func() bool { return false })
	f.file.losePower(func() bool { return false })
	f.must(f.reopen())
	f.Distrust(span(0, BlockSize))
}

func (f *fixture) failSyncOfSums(call func() error) {
	f.Helper()
	if f.file.syncErr = syscall.EIO; call() == nil {
		f.Error("the call has succeeded without a sync")
	}
	f.file.syncErr = nil
}

// TestOldDataOfLostBlockIsNeverAccepted starts like a new mirror that could not get a block: it has
// zeros, and the mark.
func TestOldDataOfLostBlockIsNeverAccepted(t *testing.T) {
	first, wanted, newer := span(0, BlockSize), Of(filled(1)), Of(filled(2))
	for name, test := range map[string]struct {
		events func(*fixture)
		want   Block
	}{
		"a write, and a crash":  {func(f *fixture) { f.put(f, 2, 0); f.crash() }, Block{Plausible, newer, None}},
		"a repair, and a crash": {func(f *fixture) { f.must(f.Repair(f.Context(), filled(1), 0)); f.crash() }, Block{Plausible, wanted, None}},
		"a confirmation, and a crash": {func(f *fixture) {
			f.Distrust(first)
			f.must(f.Confirm(f.Context(), first, []Sum{wanted}))
			f.crash()
		}, Block{Damaged, 0, wanted}},
		"a repeated mark, and a crash": {func(f *fixture) {
			setMark := func() error { return f.SetSums(f.Context(), 0, newer|Lost) }
			f.failSyncOfSums(setMark)
			f.must(setMark())
			f.crash()
		}, Block{Damaged, 0, newer}},
		"a repeated write, and a crash": {func(f *fixture) {
			f.failSyncOfSums(func() error { return f.Write(f.Context(), filled(2), 0) })
			f.put(f, 2, 0)
			f.crash()
		}, Block{Plausible, newer, None}},
		"a kill before the sync of the sums, and a crash": {func(f *fixture) {
			marked := f.file.durable
			f.put(f, 2, 0)
			f.file.durable = marked
			f.must(f.reopen())
			f.crash()
		}, Block{Plausible, newer, None}},
		"a write while the sums are unreadable, and a crash": {func(f *fixture) {
			f.file.unreadable = block.Ranges{span(pagesOffset, copies*stripeSize)}
			f.put(f, 2, 0)
			f.file.unreadable = nil
			f.crash()
		}, Block{Plausible, newer, None}},
		"a repair that has reached one copy, a write, and a crash": {func(f *fixture) {
			f.put(f.disk, 1, 0)
			f.must(f.file.Write(f.Context(), AppendSums(filled(0)[:0], wanted)[:pageSize], withoutChanges.pageOffset(0, 0)))
			f.must(f.reopen())
			f.put(f, 2, 0)
			f.crash()
		}, Block{Plausible, newer, None}},
		"first sums erased":   {func(f *fixture) { f.put(f.file, 0, withoutChanges.pageOffset(0, 0)) }, Block{Damaged, 0, None}},
		"second sums erased":  {func(f *fixture) { f.put(f.file, 0, withoutChanges.pageOffset(0, 1)) }, Block{Damaged, 0, None}},
		"all sums unreadable": {func(f *fixture) { f.file.unreadable = block.Ranges{span(pagesOffset, copies*stripeSize)} }, Block{Unknown, 0, None}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, pageSpan, 2)
			f.must(errors.Join(f.SetSums(t.Context(), 0, wanted|Lost), f.checkpoint(), f.reopen()))
			test.events(f)
			if got, err := f.Inspect(t.Context(), filled(0), 0); err != nil || got[0] != test.want {
				t.Errorf("Inspect() = %+v, %v; want %+v", got, err, test.want)
			}
		})
	}
}

func TestRandomCopyOfSumsMarksNoBlock(t *testing.T) {
	for name, uncertain := range map[string]block.Ranges{"certain": nil, "uncertain": {span(0, pageSpan)}} {
		t.Run(name, func(t *testing.T) {
			f, noise := newFixture(t, pageSpan, 2), filled(0)
			f.put(f, 1, 0)
			_, err := rand.NewChaCha8([32]byte{}).Read(noise)
			f.must(errors.Join(err, f.checkpoint(), f.reopen(), f.file.Write(t.Context(), noise, withoutChanges.pageOffset(0, 0))))
			f.Distrust(uncertain...)
			f.must(f.Read(t.Context(), make([]byte, pageSpan), 0))
		})
	}
}

func TestInterruptedWriteDoesNotLoseGoodBlockWithMark(t *testing.T) {
	f := newFixture(t, pageSpan, 2)
	f.put(f, 1, 0)
	f.must(errors.Join(f.SetSums(t.Context(), 0, Of(filled(1))|Lost), f.checkpoint()))
	if f.disk.writeErr = syscall.EIO; f.Write(t.Context(), filled(2), 0) == nil {
		t.Fatal("the write was not interrupted")
	}
	f.must(f.Flush(t.Context()))
	f.crash()
	if got := f.stateAt(0); got != Unknown {
		t.Errorf("the block has state %d, want %d like any other recent write", got, Unknown)
	}
}
