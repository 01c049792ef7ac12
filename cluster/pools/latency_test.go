package pools

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestProbeMeasuresLatency(t *testing.T) {
	// slowDuring returns a script whose checks take that many seconds in a half-open range of seconds.
	slowDuring := func(takes, from, to int) func(int) (int, error) {
		return func(second int) (int, error) {
			if from <= second && second < to {
				return takes, nil
			}
			return 0, nil
		}
	}
	const end = 100
	fast, explained := cairn.DiskLatency{Typical: latencyStep, Sustained: latencyStep}, cairn.DiskLatency{Typical: time.Second}
	for name, test := range map[string]struct {
		script    func(int) (int, error)
		perSecond diskLoad
		loadErr   error
		want      cairn.DiskLatency
	}{
		"healthy":        {script: slowDuring(0, 0, 0), want: fast},
		"slow":           {script: slowDuring(1, 75, end), perSecond: diskLoad{10, 1 << 20}, want: cairn.DiskLatency{Typical: time.Second, Sustained: time.Second}},
		"briefly slow":   {script: slowDuring(1, 85, end), want: cairn.DiskLatency{Typical: time.Second, Sustained: latencyStep}},
		"recovered":      {script: slowDuring(1, 0, 70), want: fast},
		"many requests":  {script: slowDuring(1, 0, end), perSecond: diskLoad{requests: 75}, want: explained},
		"large requests": {script: slowDuring(1, 0, end), perSecond: diskLoad{10, 10 << 20}, want: explained},
		"unknown load":   {script: slowDuring(1, 0, end), loadErr: os.ErrPermission, want: explained},
		"hangs":          {script: slowDuring(end, 90, end), want: cairn.DiskLatency{Typical: maxLatency, Sustained: latencyStep}},
		"too few checks": {script: slowDuring(15, 0, end), want: cairn.DiskLatency{Typical: maxLatency}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := &scriptedDisk{start: time.Now(), script: test.script}
				meter := &latencyMeter{timeoutScale: 1, readLoad: func() (diskLoad, error) {
					return diskLoad{test.perSecond.requests * uint64(disk.second()), test.perSecond.bytes * uint64(disk.second())}, test.loadErr
				}}
				probe := &Probe{Driver: func() drivers.Pool { return disk }, meter: meter, Report: func(err error) { t.Errorf("the pool has failed: %v", err) }}
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(end*time.Second-time.Second/2, func() {
					if got := meter.latency(); got != test.want {
						t.Errorf("latency = %+v, want %+v", got, test.want)
					}
					cancel()
				})
				probe.Run(ctx)
			})
		})
	}
}

func TestPausedProcessDoesNotBlameDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		meter := &latencyMeter{timeoutScale: 1, readLoad: func() (diskLoad, error) {
			<-check.Done() // The meter does not run while the check lasts.
			return diskLoad{}, nil
		}}
		meter.timeCheck(check)
		if got := meter.latency().Typical; got != latencyStep {
			t.Errorf("latency = %s, want %s", got, latencyStep)
		}
	})
}

func TestLoadIncludesWholeDisks(t *testing.T) {
	sys := t.TempDir()
	for name, text := range map[string]string{
		"sda/stat": "1 0 10 0 2 0 20 0 0 0 0 4 0 40 0", "sda/sda1/stat": "1 0 1", "sda/sda1/partition": "1", "dm-0/stat": "1 0 1",
	} {
		path := filepath.Join(sys, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Mkdir(sys+"/dm-0/slaves", 0o700), os.Symlink("../../sda/sda1", sys+"/dm-0/slaves/sda1")); err != nil {
		t.Fatal(err)
	}
	for _, device := range []string{"sda", "sda/sda1", "dm-0"} {
		want := diskLoad{7, 70 * sectorSize}
		if got, err := readDeviceLoad(filepath.Join(sys, device)); got != want || err != nil {
			t.Errorf("load of %s = %v, %v; want %v", device, got, err, want)
		}
	}
	for name, damage := range map[string]func(path string) error{
		"missing":   os.Remove,
		"truncated": func(path string) error { return os.WriteFile(path, []byte("1 0 10"), 0o600) },
		"malformed": func(path string) error { return os.WriteFile(path, []byte("1 0 10 0 x 0 20"), 0o600) },
	} {
		if err := damage(sys + "/sda/stat"); err != nil {
			t.Fatal(err)
		}
		if got, err := readDeviceLoad(sys + "/dm-0"); err == nil {
			t.Errorf("load with %s statistics = %v, want an error", name, got)
		}
	}
}

func TestLoadOfThisMachineIsReadable(t *testing.T) {
	if got, err := readLoad("/proc"); got.bytes == 0 || err != nil {
		t.Errorf("load without a block device = %v, %v; want the bytes of this process", got, err)
	}
	if _, err := readLoad(t.TempDir()); err != nil {
		t.Error(err)
	}
}
