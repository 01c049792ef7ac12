package space

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// filePrimary is a primary without mirrors. The system tests run the real one.
type filePrimary struct {
	*blockfile.Device
	unusedMethods
	isStopped   atomic.Bool
	largestTrim int64
}

type unusedMethods struct{ Primary }

func (p *filePrimary) WhyBlocked() error {
	if p.isStopped.Load() {
		return cairn.ErrStale
	}
	return nil
}

func (p *filePrimary) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	p.largestTrim = max(p.largestTrim, r.Len())
	return p.Device.Zero(ctx, r, mayPunch)
}

const hole = 1 << 20 // A fixture's volume has data up to this offset.

type fixture struct {
	*Limiter
	t       *testing.T
	primary *filePrimary
	free    atomic.Pointer[Free]
	isFull  atomic.Bool
}

func newTestGauge(measure func(context.Context) (Free, error)) *Gauge {
	return NewGauge(measure, slog.New(slog.DiscardHandler))
}

func runLimiter(t *testing.T, name string, v Volume, free Free, test func(*testing.T, *fixture)) {
	t.Run(name, func(t *testing.T) {
		file := createFile(t, t.TempDir(), "volume")
		_, err := file.Write(bytes.Repeat([]byte{1}, hole))
		must(t, errors.Join(err, file.Truncate(2*hole)))
		device, err := blockfile.OpenDevice(file.Name(), false)
		must(t, err)
		defer device.Close()
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{t: t, primary: &filePrimary{Device: device}}
			f.Limiter = NewLimiter(f.primary, blockfile.Snapshotted{Device: device}, func() { f.isFull.Store(true) })
			f.free.Store(&free)
			v.Gauges = []*Gauge{newTestGauge(func(context.Context) (Free, error) { return *f.free.Load(), nil })}
			f.SetVolume(v)
			test(t, f)
		})
	})
}

// startWrite writes two blocks, and returns after a second.
func (f *fixture) startWrite(offset int64, value byte) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f.Write(f.t.Context(), bytes.Repeat([]byte{value}, 2*blockSize), offset) }()
	time.Sleep(time.Second)
	synctest.Wait()
	return result
}

func (f *fixture) expectByte(offset int64, want byte) {
	f.t.Helper()
	got := make([]byte, 1)
	if err := f.Read(f.t.Context(), got, offset); err != nil || got[0] != want {
		f.t.Errorf("byte %d: %d, %v; want %d", offset, got[0], err, want)
	}
}

func TestOnlyWritesThatDoNotFitWait(t *testing.T) {
	reserve := Free{ForDeleting: 1 << 20}
	for name, c := range map[string]struct {
		volume Volume
		free   Free
		offset int64
		waits  bool
	}{
		"new data with space":             {Volume{}, Free{1 << 20, 2 << 20}, hole, false},
		"new data in the reserve":         {Volume{}, reserve, hole, true},
		"partly new data":                 {Volume{}, reserve, hole - blockSize, true},
		"overwrite without a reserve":     {Volume{}, Free{}, 0, false},
		"shared blocks in the reserve":    {Volume{SharesBlocks: true}, reserve, 0, false},
		"shared blocks without a reserve": {Volume{SharesBlocks: true}, Free{}, 0, true},
		"file system in the reserve":      {Volume{HasFileSystem: true}, reserve, hole, false},
		"file system without a reserve":   {Volume{HasFileSystem: true}, Free{}, hole, true},
	} {
		runLimiter(t, name, c.volume, c.free, func(t *testing.T, f *fixture) {
			result := f.startWrite(c.offset, 2)
			if waits := len(result) == 0; waits != c.waits || f.isFull.Load() != c.waits || (f.WhyBlocked() != nil) != c.waits {
				t.Errorf("waits: %t, is full: %t, blocked: %v; want %t", waits, f.isFull.Load(), f.WhyBlocked(), c.waits)
			}
			f.expectByte(hole/2, 1)
			must(t, f.Zero(t.Context(), drivers.Range{Start: hole / 4, End: hole / 2}, true))
			f.free.Store(new(Unlimited()))
			must(t, errors.Join(<-result, f.WhyBlocked()))
			f.expectByte(c.offset, 2)
		})
	}
}

func TestShareIsFullOnceLargeWritesFail(t *testing.T) {
	for name, c := range map[string]struct {
		free   int64
		isFull bool
	}{
		"only small files fit": {4 << 20, true},
		"any write fits":       {9 << 20, false},
	} {
		runLimiter(t, name, Volume{HasFileSystem: true}, Free{ForData: c.free}, func(t *testing.T, f *fixture) {
			if got := f.Available(); got != c.free || f.isFull.Load() != c.isFull {
				t.Errorf("%d bytes are available, is full: %t; want %+v", got, f.isFull.Load(), c)
			}
		})
	}
}

func TestWaitingWriteKeepsItsOrder(t *testing.T) {
	const shared = hole - blockSize
	for name, later := range map[string]func(*fixture) (want byte){
		"read": func(f *fixture) byte {
			if f.TryRead(make([]byte, 1), shared) {
				f.t.Error("a cached read has overtaken the write")
			}
			f.expectByte(shared, 2)
			return 2
		},
		"extents": func(f *fixture) byte {
			r := drivers.Range{Start: hole, End: hole + blockSize}
			if data, err := f.Extents(f.t.Context(), r); err != nil || len(data) != 1 || data[0] != r {
				f.t.Errorf("extents: %v, %v; want %v", data, err, r)
			}
			return 2
		},
		"trim": func(f *fixture) byte {
			must(f.t, f.Zero(f.t.Context(), drivers.Range{End: hole}, true))
			return 0
		},
		"overwrite": func(f *fixture) byte {
			f.startWrite(shared-blockSize, 3)
			return 3
		},
	} {
		runLimiter(t, name, Volume{}, Free{ForDeleting: 1 << 20}, func(t *testing.T, f *fixture) {
			first := f.startWrite(shared, 2)
			want := later(f)
			f.free.Store(new(Unlimited()))
			must(t, <-first)
			f.expectByte(shared, want)
		})
	}
}

func TestLimiterWithoutReserve(t *testing.T) {
	runLimiter(t, "a write ends with its primary", Volume{}, Free{}, func(t *testing.T, f *fixture) {
		result := f.startWrite(hole, 2)
		f.primary.isStopped.Store(true)
		if err := <-result; !errors.Is(err, cairn.ErrStale) {
			t.Errorf("write: %v, want ErrStale", err)
		}
	})
	runLimiter(t, "only a mount may write", Volume{HasFileSystem: true}, Free{}, func(t *testing.T, f *fixture) {
		end := f.BeginMount()
		during := f.startWrite(hole, 2)
		end()
		if after := f.startWrite(hole+hole/2, 2); len(during) != 1 || len(after) != 0 {
			t.Errorf("%d writes have ended during the mount, and %d after it", len(during), len(after))
		}
	})
	runLimiter(t, "shared blocks are trimmed in parts", Volume{SharesBlocks: true}, Free{}, func(t *testing.T, f *fixture) {
		must(t, f.Zero(t.Context(), drivers.Range{End: hole}, true))
		if f.expectByte(hole-1, 0); f.primary.largestTrim != minPart {
			t.Errorf("a trim has %d bytes, want %d", f.primary.largestTrim, minPart)
		}
	})
}

func TestVolumeHasSpaceOfMinCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pools Pools
		for _, free := range []int64{20, 10, 30} {
			pools.Gauges = append(pools.Gauges, newTestGauge(func(context.Context) (Free, error) { return Free{ForData: free}, nil }))
		}
		pools.beginWrite(1)
		for minCopies, want := range map[int]int64{1: 29, 2: 19, 3: 9, 4: 9} {
			if pools.MinCopies = minCopies; pools.Free().ForData != want {
				t.Errorf("min_copies %d: %+v, want %d", minCopies, pools.Free(), want)
			}
		}
	})
}

func TestMeasurementOfSilentPoolExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		pools := Pools{Gauges: []*Gauge{newTestGauge(func(ctx context.Context) (Free, error) {
			if calls.Add(1) > 1 {
				<-ctx.Done()
			}
			return Free{}, ctx.Err()
		})}}
		for i, want := range []bool{true, true, true, false} {
			start := time.Now()
			if isFull := pools.Free().IsFull(); isFull != want || time.Since(start) > maxWait {
				t.Errorf("call %d: is full: %t after %s, want %t", i, isFull, time.Since(start), want)
			}
			time.Sleep(expiry / 2)
		}
	})
}

func TestBackgroundWritesLeaveSpaceForHosts(t *testing.T) {
	for name, c := range map[string]struct {
		free int64
		want error
	}{
		"enough":         {2 * backgroundHeadroom, nil},
		"only for hosts": {backgroundHeadroom, cairn.ErrNoSpace},
	} {
		runLimiter(t, name, Volume{}, Free{c.free, c.free}, func(t *testing.T, f *fixture) {
			hasWritten := false
			if err := f.WriteInBackground(1<<20, func() error { hasWritten = true; return nil }); !errors.Is(err, c.want) || hasWritten != (err == nil) {
				t.Errorf("WriteInBackground() = %v; has written: %t", err, hasWritten)
			}
		})
	}
}
