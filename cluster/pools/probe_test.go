package pools

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// scriptedDisk answers each check by the second at which it starts.
type scriptedDisk struct {
	drivers.Pool
	start   time.Time
	script  func(second int) (takes int, err error)
	tracker calls.Calls
}

func (d *scriptedDisk) second() int         { return int(time.Since(d.start) / time.Second) }
func (d *scriptedDisk) Calls() *calls.Calls { return &d.tracker }

func (d *scriptedDisk) CheckDisk(ctx context.Context) error {
	takes, err := d.script(d.second())
	select {
	case <-time.After(time.Duration(takes)*time.Second + time.Millisecond):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// countingDisk is a scriptedDisk whose driver counts completed I/O.
type countingDisk struct {
	*scriptedDisk
	count countFunc
}

type countFunc func(ctx context.Context, second int) (uint64, error)

func (d countingDisk) CountCompletedIO(ctx context.Context) (uint64, error) {
	return d.count(ctx, d.second())
}

// failDuring returns a script that fails in the given half-open ranges of seconds.
func failDuring(err error, bounds ...int) func(int) (int, error) {
	return func(second int) (int, error) {
		for r := range slices.Chunk(bounds, 2) {
			if r[0] <= second && second < r[1] {
				return 0, err
			}
		}
		return 0, nil
	}
}

func TestProbe(t *testing.T) {
	const end = 400
	takes := func(seconds int) func(int) (int, error) { return func(int) (int, error) { return seconds, nil } }
	busyUntil := func(last int) countFunc {
		return func(_ context.Context, second int) (uint64, error) { return uint64(min(second, last)), nil }
	}
	suspended := func(context.Context, int) (uint64, error) { return 0, cairn.ErrUnavailable }
	hangs := func(ctx context.Context, _ int) (uint64, error) { <-ctx.Done(); return 0, ctx.Err() }
	for name, test := range map[string]struct {
		script              func(int) (int, error)
		isWriting, hasTools bool
		hasNoStatistics     bool
		failedCallAt        int
		count               countFunc
		want                []string
	}{
		"healthy":             {script: takes(0)},
		"errors":              {script: failDuring(syscall.EIO, 10, end), want: []string{"14 its disk returns errors (input/output error)"}},
		"read-only":           {script: failDuring(syscall.EROFS, 10, end), want: []string{"14 its file system is read-only"}},
		"unmounted":           {script: failDuring(syscall.ENOENT, 10, end), want: []string{"14 its files have vanished"}},
		"brief errors":        {script: failDuring(syscall.EIO, 12, 14, 59, 61)},
		"intermittent errors": {script: failDuring(syscall.EIO, 12, 13, 16, 17, 20, 21), want: []string{"20 its disk returns errors (input/output error)", "30 works"}},
		"full":                {script: failDuring(cairn.ErrNoSpace, 0, end)},
		"no descriptors":      {script: failDuring(syscall.EMFILE, 0, end)},
		"slow":                {script: takes(hangTicks - 1)},
		"busy":                {script: takes(100), isWriting: true},
		"hangs":               {script: takes(end), want: []string{"23 its disk does not complete I/O"}},
		"starved":             {script: takes(end), isWriting: true, want: []string{"303 its disk does not complete I/O"}},
		"unknown writes":      {script: takes(end), hasNoStatistics: true, want: []string{"303 its disk does not complete I/O"}},
		"relapse": {script: failDuring(syscall.EROFS, 10, 20, 50, 60), want: []string{
			"14 its file system is read-only", "29 works", "52 its file system is read-only", "79 works",
		}},
		"busy zpool":           {script: takes(100), count: busyUntil(end)},
		"zpool hangs":          {script: takes(end), count: busyUntil(50), want: []string{"69 its disk does not complete I/O"}},
		"suspended zpool":      {script: takes(end), count: suspended, want: []string{"23 its disk does not complete I/O"}},
		"counter hangs":        {script: takes(100), count: hangs},
		"idle pool with tools": {script: failDuring(syscall.EROFS, 10, end), hasTools: true, want: []string{"62 its file system is read-only"}},
		"failed call":          {script: failDuring(syscall.EROFS, 10, end), hasTools: true, failedCallAt: 10, want: []string{"13 its file system is read-only"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := &scriptedDisk{start: time.Now(), script: test.script}
				var got []string
				probe := &Probe{Driver: func() drivers.Pool { return disk }, UsesTools: test.hasTools, Report: func(failure error) {
					text := "works"
					if failure != nil {
						text, _, _ = strings.Cut(DescribeFailure(failure).Message, ";")
					}
					got = append(got, fmt.Sprint(disk.second(), " ", text))
				}}
				if test.count != nil {
					probe.Driver = func() drivers.Pool { return countingDisk{disk, test.count} }
				}
				if test.isWriting {
					probe.Writes = func() uint64 { return uint64(disk.second()) }
				}
				if test.hasNoStatistics {
					unreadable := func(string) (uint64, error) { return 0, syscall.EACCES }
					probe.Writes = (&diskStats{dir: os.TempDir, readWrites: unreadable, logger: slog.New(slog.DiscardHandler)}).writes
				}
				ctx, cancel := context.WithTimeout(t.Context(), end*time.Second-time.Second/2)
				defer cancel()
				if test.failedCallAt > 0 {
					time.AfterFunc(time.Duration(test.failedCallAt)*time.Second+time.Second/2, func() {
						_, _ = calls.RunUnlocked(ctx, disk.Calls(), "", "info", func() (int, error) { return 0, syscall.EIO })
					})
				}
				probe.Run(ctx)
				if !slices.Equal(got, test.want) {
					t.Errorf("reports = %q, want %q", got, test.want)
				}
			})
		})
	}
}
