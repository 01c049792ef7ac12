package pools

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A rename stands for mounting and unmounting the disk.
func TestClosedDiskWaitsForTheOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, disk := newNodeWithTwoPools(t)
		away := disk + "-away"
		mustSucceed(t, os.Rename(disk, away))
		config.pools[1].Mount = func(context.Context) error { return os.Rename(away, disk) }
		pools := openPools(t, config)
		defer func() { mustSucceed(t, pools.Close()) }()
		p := pools[1]
		mustSucceed(t, p.MissingDiskError())

		p.failure.Store(new(error(syscall.EIO)))
		mustSucceed(t, os.Rename(disk, away))
		mustSucceed(t, p.CloseFailedDisk(t.Context(), func(context.Context) error { return nil }))
		synctest.Wait()
		var changes atomic.Int32
		go p.WatchMissingDisk(t.Context(), func() { changes.Add(1) })
		time.Sleep(10 * reasonInterval)
		if p.MissingDiskError() == nil || changes.Load() != 0 {
			t.Fatalf("the disk is %v after %d changes, want it to stay missing", p.MissingDiskError(), changes.Load())
		}

		// The repair has lost a file, so the disk is rejected.
		mustSucceed(t, errors.Join(os.Remove(filepath.Join(away, lastUseFile)), os.Rename(away, disk)))
		time.Sleep(10 * reasonInterval)
		if message := p.Fault().Message; !strings.Contains(message, "if it is the current disk") || changes.Load() != 1 {
			t.Errorf("the fault is %q after %d changes, want the reason for the rejection after one", message, changes.Load())
		}
	})
}
