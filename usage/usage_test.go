package usage

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// fakePool is a pool whose Measure call takes a configurable time.
type fakePool struct {
	drivers.Pool
	latency   time.Duration
	callCount atomic.Int64
	result    func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error)
}

func (s *fakePool) Measure(ctx context.Context) (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
	s.callCount.Add(1)
	sleep(ctx, s.latency)
	return s.result()
}

// runMeter measures the pool as "n1/data" for the given duration.
func runMeter(t *testing.T, pool drivers.Pool, duration time.Duration) *Meter {
	t.Helper()
	m := &Meter{
		Pools:  map[cairn.PoolID]func() drivers.Pool{"n1/data": func() drivers.Pool { return pool }},
		Wanted: func(id cairn.SnapshotID) bool { return id != "sync" }, Logger: slog.New(slog.DiscardHandler),
	}
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	m.Run(ctx)
	return m
}

func TestMeasurementsTakeATenthOfTheTime(t *testing.T) {
	for _, test := range []struct {
		takes time.Duration
		want  int64
	}{{time.Millisecond, 360}, {time.Second, 360}, {10 * time.Second, 37}, {time.Minute, 7}} {
		synctest.Test(t, func(t *testing.T) {
			s := &fakePool{latency: test.takes, result: func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) { return nil, nil }}
			if runMeter(t, s, time.Hour-time.Millisecond); s.callCount.Load() != test.want {
				t.Errorf("a pool that takes %s is measured %d times in an hour, want %d", test.takes, s.callCount.Load(), test.want)
			}
		})
	}
}

func TestOneStallDelaysNoMeasurement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakePool{}
		s.result = func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
			if s.callCount.Load() == 2 {
				sleep(t.Context(), time.Minute)
			}
			return nil, nil
		}
		if runMeter(t, s, minInterval+time.Minute+time.Second); s.callCount.Load() != 3 {
			t.Errorf("%d measurements, want a third one right after the stall", s.callCount.Load())
		}
	})
}

// TestOldReadingsSurviveErrors checks that the last reading and its timestamp remain when a pool
// starts to fail, and that readings of removed replicas are dropped.
func TestOldReadingsSurviveErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		s := &fakePool{}
		s.result = func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
			switch s.callCount.Load() {
			case 1:
				return map[cairn.ReplicaID]drivers.ReplicaUsage{"r1": {Amount: drivers.Amount{Bytes: 5}}, "r2": {}}, nil
			case 2:
				return map[cairn.ReplicaID]drivers.ReplicaUsage{"r1": {Amount: drivers.Amount{Bytes: 7}}, "r3": {Amount: drivers.Amount{Bytes: drivers.Unknown}}}, nil
			}
			return nil, errors.New("the disk is gone")
		}
		m := runMeter(t, s, time.Hour)
		if got, known := m.Read("n1/data", Place{Replica: "r1"}); !known || got.Bytes != 7 || !got.At.Equal(began.Add(minInterval)) {
			t.Errorf("r1: %+v, %t; want 7 as of the second measurement", got, known)
		}
		for _, id := range []cairn.ReplicaID{"r2", "r3"} {
			if got, known := m.Read("n1/data", Place{Replica: id}); known {
				t.Errorf("%s: %+v; want no reading", id, got)
			}
		}
	})
}

// TestScansFilesWhenSizeIsUnknown checks that the meter scans files if the driver reports no size.
// It scans a snapshot only once, and never scans a sync point.
func TestScansFilesWhenSizeIsUnknown(t *testing.T) {
	dir := t.TempDir()
	write := func(name string, size int) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(path, 0o755), os.WriteFile(filepath.Join(path, "file"), make([]byte, size), 0o644)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	amount := func(name string) drivers.Amount {
		return drivers.Amount{Bytes: drivers.Unknown, Exclusive: drivers.Unknown, Files: filepath.Join(dir, name)}
	}
	write("data", 1000)
	write("monday", 400)
	write("sync", 400)
	synctest.Test(t, func(t *testing.T) {
		s := &fakePool{}
		s.result = func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
			if s.callCount.Load() == 3 {
				write("data", 3000)
				// The meter must not notice this write, because it scans each snapshot only once.
				write("monday", 9999)
			}
			return map[cairn.ReplicaID]drivers.ReplicaUsage{"r1": {Amount: amount("data"), Snapshots: map[cairn.SnapshotID]drivers.Amount{
				"monday": amount("monday"), "sync": amount("sync"),
			}}}, nil
		}
		m := runMeter(t, s, time.Minute)
		for at, want := range map[Place]int64{{"r1", ""}: 3000, {"r1", "monday"}: 400} {
			if got, known := m.Read("n1/data", at); !known || got.Bytes != want || got.Exclusive != drivers.Unknown || time.Since(got.At) > minInterval {
				t.Errorf("%v: %+v, %t; want %d", at, got, known, want)
			}
		}
		if got, known := m.Read("n1/data", Place{"r1", "sync"}); known {
			t.Errorf("a sync point was scanned: %+v", got)
		}
	})
}

func TestFailedFileSystemRetainsItsReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, failure := time.Now(), errors.New("statfs has failed")
		pool := &fakePool{result: func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
			return map[cairn.ReplicaID]drivers.ReplicaUsage{"mounted": {Amount: drivers.Amount{Bytes: 5}}, "other": {}}, nil
		}}
		var observed error
		m := &Meter{
			Pools:   map[cairn.PoolID]func() drivers.Pool{"n1/data": func() drivers.Pool { return pool }},
			Observe: func(_ cairn.PoolID, err error) { observed = err }, Logger: slog.New(slog.DiscardHandler),
			Used: func(_ context.Context, id cairn.ReplicaID) (int64, bool, error) {
				if id == "mounted" && time.Now().After(began) {
					return 0, true, failure
				}
				return 70, id == "mounted", nil
			},
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		m.Run(ctx)
		if got, _ := m.Read("n1/data", Place{Replica: "mounted"}); got.Bytes != 70 || !got.At.Equal(began) || !errors.Is(observed, failure) {
			t.Errorf("got %+v and %v; want the first reading and the error", got, observed)
		}
		if got, _ := m.Read("n1/data", Place{Replica: "other"}); !got.At.After(began) {
			t.Errorf("the other replica is no longer measured: %+v", got)
		}
	})
}
