//go:build lab

package pools_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestLabSlowDiskOfZpoolMirror(t *testing.T) {
	disks := newDelayedDisks(t)
	disktest.Run(t, "zpool", "create", "tank", "mirror", disks[0], disks[1])
	checkSlowDisk(t, "/tank/file", func(ctx context.Context, id cairn.PoolID, _ bool) (drivers.Pool, error) {
		return zfs.Open(ctx, zfs.Config{Dataset: "tank/cairn", PoolID: id})
	})
}

func TestLabSlowDiskOfVolumeGroup(t *testing.T) {
	disks := newDelayedDisks(t)
	only := "--devices=" + strings.Join(disks, ",")
	disktest.Run(t, "vgcreate", only, "data", disks[0], disks[1])
	disktest.Run(t, "lvcreate", only, "-L", "4M", "-n", "written", "data", disks[0])
	checkSlowDisk(t, "/dev/data/written", func(ctx context.Context, id cairn.PoolID, _ bool) (drivers.Pool, error) {
		return lvm.OpenThick(ctx, lvm.Config{Group: "data", Disks: disks, PoolID: id})
	})
}

const diskSectors = 1 << 18

// newDelayedDisks returns the paths of two disks. setDelay changes the first one.
func newDelayedDisks(t *testing.T) (paths []string) {
	for _, name := range []string{"delayed", "plain"} {
		loop := disktest.Run(t, "losetup", "-f", "--show", labdisk.New(t, diskSectors*512))
		disktest.Run(t, "dmsetup", "create", name, "--table", fmt.Sprintf("0 %d linear %s 0", diskSectors, loop))
		paths = append(paths, "/dev/mapper/"+name)
	}
	return paths
}

func setDelay(t *testing.T, delay time.Duration) {
	disktest.Run(t, "dmsetup", "reload", "delayed", "--table", fmt.Sprintf("0 %d delay /dev/loop0 0 %d", diskSectors, delay.Milliseconds()))
	disktest.Run(t, "dmsetup", "resume", "--nolockfs", "delayed")
}

// checkSlowDisk follows the latency of a pool while a client writes to a file on its disks.
func checkSlowDisk(t *testing.T, file string, open func(context.Context, cairn.PoolID, bool) (drivers.Pool, error)) {
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	set, err := pools.Open(t.Context(), "n1", t.TempDir(), []pools.Config{{Name: "data", Open: open}}, logger)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { set.RunProbes(ctx, 1, func() { t.Errorf("the pool has failed: %v", set[0].Fault()) }, logger) })
	await := func(what string, isReached func(cairn.DiskLatency) bool) {
		t.Helper()
		for ticks := time.Tick(time.Second); !isReached(set.Latency(set[0].ID)); <-ticks {
			if err := errors.Join(ctx.Err(), writeAndSync(file)); err != nil {
				t.Fatalf("wait until the pool is %s: %v; latency %+v", what, err, set.Latency(set[0].ID))
			}
		}
	}
	isFast := func(l cairn.DiskLatency) bool { return 0 < l.Typical && l.Typical < cairn.SlowDiskLatency }
	await("fast", isFast)
	setDelay(t, 500*time.Millisecond)
	await("slow", func(l cairn.DiskLatency) bool { return l.Sustained >= cairn.SlowDiskLatency })
	setDelay(t, 0)
	await("fast again", isFast)
}

func writeAndSync(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(make([]byte, 4096))
	return errors.Join(err, file.Close())
}
