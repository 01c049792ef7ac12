package pools

import (
	"context"
	"io/fs"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// diskScript returns what a disk does in one second.
type diskScript func(second int) diskActivity

// scriptedDisks is a pool of disks that follow their scripts. A disk without a script is missing.
type scriptedDisks struct {
	drivers.Pool
	start   time.Time
	scripts map[string]diskScript
}

func (d scriptedDisks) ListDisks(context.Context) ([]string, error) { return []string{"a", "b"}, nil }

func (d scriptedDisks) readActivity(path string) (sum diskActivity, _ error) {
	if d.scripts[path] == nil {
		return sum, fs.ErrNotExist
	}
	for second := range int(time.Since(d.start) / time.Second) {
		step := d.scripts[path](second)
		sum = diskActivity{
			sum.requests + step.requests, sum.waited + step.waited, sum.worked + step.worked, step.hasPending,
			diskLoad{sum.load.requests + step.requests + step.load.requests, sum.load.bytes + step.load.bytes},
		}
	}
	return sum, nil
}

func TestDiskWatcher(t *testing.T) {
	const end, ms = 900, time.Millisecond
	// every returns a disk that completes a batch of concurrent requests at an interval of seconds.
	every := func(interval int, requests uint64, latency time.Duration, otherLoad diskLoad) diskScript {
		return func(second int) diskActivity {
			if second%interval != 0 {
				return diskActivity{}
			}
			return diskActivity{requests: requests, waited: latency * time.Duration(requests), worked: latency, load: otherLoad}
		}
	}
	until := func(last int, first, then diskScript) diskScript {
		return func(second int) diskActivity {
			if second < last {
				return first(second)
			}
			return then(second)
		}
	}
	fastDisk, slowDisk, idleDisk := every(1, 5, ms, diskLoad{}), every(1, 2, 500*ms, diskLoad{}), every(1, 0, 0, diskLoad{})
	stuckDisk := func(int) diskActivity { return diskActivity{hasPending: true} }
	fast, slow := cairn.DiskLatency{Typical: latencyStep}, cairn.DiskLatency{Typical: 500 * ms, Sustained: 500 * ms}
	explained := cairn.DiskLatency{Typical: 500 * ms}
	for name, test := range map[string]struct {
		a, b       diskScript
		want       cairn.DiskLatency
		isLogged   bool
		isStalling bool
	}{
		"healthy":                   {a: fastDisk, b: fastDisk, want: fast},
		"one slow disk":             {a: fastDisk, b: slowDisk, want: slow, isLogged: true},
		"slow, and used by checks":  {b: every(toolCheckTicks, 2, 500*ms, diskLoad{}), want: slow, isLogged: true, isStalling: true},
		"briefly slow":              {b: until(end-20, fastDisk, slowDisk), want: explained},
		"recovered":                 {b: until(100, slowDisk, fastDisk), want: fast, isLogged: true},
		"slow, and no longer used":  {a: fastDisk, b: until(100, slowDisk, idleDisk), want: fast, isLogged: true},
		"bursts":                    {b: every(checkTicks, 60, 500*ms, diskLoad{}), want: explained},
		"load on another partition": {b: every(1, 2, 500*ms, diskLoad{bytes: 10 << 20}), want: explained},
		"one stuck disk":            {a: fastDisk, b: until(end-60, fastDisk, stuckDisk), want: fast, isStalling: true},
		"no statistics":             {isStalling: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				disks := scriptedDisks{start: time.Now(), scripts: map[string]diskScript{"a": test.a, "b": test.b}}
				watcher := &diskWatcher{
					driver: func() drivers.Pool { return disks }, readActivity: disks.readActivity, timeoutScale: 1,
					logger: slog.New(slog.NewTextHandler(&log, nil)),
				}
				earlier := make(chan uint64, 1)
				time.AfterFunc((end-hangTicks)*time.Second, func() { earlier <- watcher.progress.Load() })
				ctx, cancel := context.WithTimeout(t.Context(), end*time.Second-ms)
				defer cancel()
				watcher.run(ctx)
				if got := watcher.latency(); got != test.want {
					t.Errorf("latency = %+v, want %+v", got, test.want)
				}
				if got := watcher.progress.Load() == <-earlier; got != test.isStalling {
					t.Errorf("no progress in the last %d s: %t, want %t", hangTicks, got, test.isStalling)
				}
				if got := log.String(); (got != "") != test.isLogged || test.isLogged && strings.Count(got, "disk=b") != 1 {
					t.Errorf("log = %q; want one line about the slow disk: %t", got, test.isLogged)
				}
			})
		})
	}
}
