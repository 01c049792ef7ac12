package changes

import (
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
)

const leafSpan = 32 << 20

// fixture is a record with its pages.
type fixture struct {
	*Record
	t      *testing.T
	shape  Shape
	stored []byte

	pagesMu sync.Mutex
	pages   map[int64][]byte
	reads   int
}

func newFixture(t *testing.T, shape Shape) *fixture {
	f := &fixture{t: t, shape: shape, pages: map[int64][]byte{}}
	f.Record = New(f.config())
	return f
}

func (f *fixture) config() Config {
	return Config{Pages: f, Logger: slog.New(slog.DiscardHandler), Violated: failAtEnd(f.t), Shape: f.shape}
}

func (f *fixture) ReadPage(_ context.Context, p []byte, index int64) error {
	f.pagesMu.Lock()
	defer f.pagesMu.Unlock()
	if f.reads++; copy(p, f.pages[index]) == 0 {
		return syscall.EIO
	}
	return nil
}

func (f *fixture) WritePage(_ context.Context, p []byte, index int64) error {
	f.pagesMu.Lock()
	defer f.pagesMu.Unlock()
	f.pages[index] = p
	return nil
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// reopen returns a copy of the pages, with the last stored head.
func (f *fixture) reopen() *fixture {
	other := &fixture{t: f.t, shape: f.shape, stored: f.stored, pages: maps.Clone(f.pages)}
	var err error
	other.Record, err = Open(other.config(), f.stored)
	f.must(err)
	return other
}

func (f *fixture) snapshot() *fixture {
	var err error
	f.stored, err = f.Store(f.t.Context(), func() error { return nil })
	f.must(err)
	return f.reopen()
}

func (f *fixture) mark(number uint64, except ...drivers.Range) {
	f.SetBookmark(Bookmark{Point: Point{1, number}, End: Everywhere}, except)
}

func (f *fixture) expectDiff(other *fixture, want ...drivers.Range) {
	f.t.Helper()
	var got block.Ranges
	for d, err := range Diff(f.t.Context(), f, other, drivers.Range{End: Everywhere}) {
		f.must(err)
		got = block.Union(got, d.Ranges)
	}
	if !slices.Equal(got, block.Union(want)) {
		f.t.Fatalf("the difference is %v, want %v", got, block.Union(want))
	}
}

func units(first, count int64) drivers.Range {
	return drivers.Range{Start: first * UnitSize, End: (first + count) * UnitSize}
}

func TestRandomChangesAreFoundExactly(t *testing.T) {
	for name, c := range map[string]struct {
		shape         Shape
		total, length int64 // units
	}{
		"dense": {Shape{Fanout: 3}, 81, 12},
		"4 TiB": {Shape{}, 1 << 26, 1500},
	} {
		t.Run(name, func(t *testing.T) {
			rng, f := rand.New(rand.NewPCG(testseed.Get(t), 0)), newFixture(t, c.shape)
			var snapshots []*fixture
			var intervals [][]drivers.Range
			for n := range 31 {
				f.mark(uint64(n))
				snapshots, intervals = append(snapshots, f.snapshot()), append(intervals, nil)
				for range rng.IntN(4) {
					r := units(rng.Int64N(c.total-c.length), 1+rng.Int64N(c.length))
					f.Add(drivers.Range{Start: r.Start + 512, End: r.End - 512})
					intervals[n] = append(intervals[n], r)
				}
				older := rng.IntN(n + 1)
				f.expectDiff(snapshots[older], slices.Concat(intervals[older:]...)...)
				snapshots[older].expectDiff(snapshots[n], slices.Concat(intervals[older:n]...)...)
			}
		})
	}
}

// Each case starts with two replicas that have written units 0 to 9, and have bookmarked point 1.
func TestDiffOfReplicas(t *testing.T) {
	partial := func(f *fixture, number uint64, below int64) {
		f.SetBookmark(Bookmark{Point: Point{1, number}, End: below * UnitSize}, nil)
	}
	for name, c := range map[string]struct {
		change func(a, b *fixture)
		want   []drivers.Range
	}{
		"both have changed":          {func(a, b *fixture) { a.Add(units(1, 1)); b.Add(units(5, 1)) }, []drivers.Range{units(1, 1), units(5, 1)}},
		"a trim covers unused units": {func(a, _ *fixture) { a.AddTrim(units(8, 1<<26)) }, []drivers.Range{units(8, 2)}},
		"a write is in progress":     {func(a, b *fixture) { a.mark(2, units(3, 1)); b.mark(2) }, []drivers.Range{units(3, 1)}},
		"one has skipped a point":    {func(a, b *fixture) { a.Add(units(3, 1)); a.mark(2); b.mark(3) }, []drivers.Range{units(3, 1)}},
		"the series differ": {func(a, b *fixture) {
			a.Add(units(3, 1))
			a.mark(2)
			b.SetBookmark(Bookmark{Point: Point{2, 2}, End: Everywhere}, nil)
		}, []drivers.Range{units(3, 1)}},
		"shorter passes follow an interrupted one": {func(a, b *fixture) {
			a.Add(units(0, 10))
			a.mark(2)
			partial(b, 2, 6)
			for n := range uint64(100) {
				partial(b, 10+2*n, 1)
			}
		}, []drivers.Range{units(6, 4)}},
		"the common bookmark has expired": {func(a, _ *fixture) {
			for n := range uint64(4 * maxBookmarks) {
				a.SetBookmark(Bookmark{Point: Point{Series: 2 + n}, End: Everywhere - int64(n%2), IsTemporary: n%4 > 1}, nil)
			}
		}, []drivers.Range{units(0, 10)}},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := newFixture(t, Shape{}), newFixture(t, Shape{})
			b.SetBookmark(Bookmark{End: Everywhere}, nil) // The clocks differ.
			for _, f := range []*fixture{a, b} {
				f.Add(units(0, 10))
				f.mark(1)
			}
			c.change(a, b)
			a.snapshot().expectDiff(b.snapshot(), c.want...)
			b.expectDiff(a, c.want...)
			if len(a.stored) > MaxHeadSize {
				t.Errorf("the head has %d bytes", len(a.stored))
			}
		})
	}
}

func TestBadPageCountsAsChanged(t *testing.T) {
	const firstLeaf = 2 * (depth - 1)
	for name, damage := range map[string]func(pages map[int64][]byte){
		"unreadable": func(pages map[int64][]byte) { delete(pages, firstLeaf) },
		"erased":     func(pages map[int64][]byte) { pages[firstLeaf] = make([]byte, PageSize) },
		"stale":      func(pages map[int64][]byte) { pages[firstLeaf] = pages[firstLeaf+1] },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, Shape{})
			f.Add(units(1, 1))
			f.mark(1)
			before := f.snapshot()
			f.Add(units(2, 1))
			f.snapshot()
			damage(f.pages)
			f.expectDiff(before, drivers.Range{End: leafSpan})
			f.Add(units(3, 1))
			f.snapshot().expectDiff(before, drivers.Range{End: leafSpan})
		})
	}
}

func TestFailedStoreLosesNothing(t *testing.T) {
	f, empty := newFixture(t, Shape{}), newFixture(t, Shape{})
	f.Add(units(0, 1))
	f.snapshot()
	f.Add(units(1, 1))
	if _, err := f.Store(t.Context(), func() error {
		f.Add(units(2, 1))
		f.expectDiff(empty, units(0, 3))
		return syscall.ENOSPC
	}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("Store() = %v", err)
	}
	f.reopen().expectDiff(empty, units(0, 1))
	f.snapshot().expectDiff(empty, units(0, 3))
}

func TestSearchSkipsOldPages(t *testing.T) {
	f := newFixture(t, Shape{})
	for i := range int64(300) {
		f.Add(units(i<<17, 1))
	}
	f.mark(1)
	before := f.snapshot()
	f.Add(units(1<<25, 1))
	after := f.snapshot()
	if after.expectDiff(before, units(1<<25, 1)); before.reads+after.reads != depth {
		t.Errorf("the search has read %d and %d pages", before.reads, after.reads)
	}
}

func TestMemoryIsBoundedWithoutStore(t *testing.T) {
	f := newFixture(t, Shape{})
	for i := range int64(3 * crowded) {
		f.Add(units(i, 1))
	}
	if !f.NeedsStore() || len(f.recent) > 2*crowded+crowded*UnitSize/leafSpan {
		t.Errorf("%d changes are in memory; NeedsStore() = %t", len(f.recent), f.NeedsStore())
	}
	f.snapshot().expectDiff(newFixture(t, Shape{}), units(0, 3*crowded))
}

// The hash of the root covers the contents of all pages.
func TestFormatIsStable(t *testing.T) {
	f := newFixture(t, Shape{})
	f.Add(units(3, 2))
	f.mark(7)
	f.mark(8, units(1<<25+512, 1))
	const want = "0000000000000003" + "000000000000000354542e2952000d97" + // the clock and the root
		"00000000000000010000000000000008" + "7fffffffffffffff00" + "00000000000000020000000000000001"
	if got := hex.EncodeToString(f.snapshot().stored); got != want {
		t.Errorf("the head is %s, want %s", got, want)
	}
	if got := slices.Sorted(maps.Keys(f.pages)); !slices.Equal(got, []int64{1, 3, 5, 7, 131589, 131591, 131595}) {
		t.Errorf("the pages are %v", got)
	}
}
