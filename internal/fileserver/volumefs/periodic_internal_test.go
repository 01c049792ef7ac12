package volumefs

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

func TestFailedSyncIsReportedForAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed, failures, reports := make(chan struct{}), make(chan error, 1), make(chan error, 1)
		go repeatSync(closed, func() (err error) {
			select {
			case err = <-failures:
			default:
			}
			return err
		}, func(err error) { reports <- err })
		expect := func(want error, after time.Duration) {
			t.Helper()
			start := time.Now()
			if got := <-reports; !errors.Is(got, want) || time.Since(start).Truncate(time.Minute) != after {
				t.Fatalf("got %v after %v, want %v after %v", got, time.Since(start), want, after)
			}
		}
		failures <- unix.EIO
		expect(unix.EIO, 0)
		expect(nil, time.Minute)
		failures <- unix.EIO
		expect(unix.EIO, 0)
		close(closed)
		expect(nil, 0)
	})
}
