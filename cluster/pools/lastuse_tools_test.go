package pools

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

type opener = func(context.Context, cairn.PoolID, bool) (drivers.Pool, error)

func simulateLVM(t *testing.T, thinPool string) opener {
	group := lvmsim.Group{Name: "data", Disks: []string{"/dev/sdb"}, Size: 1 << 30}
	if thinPool != "" {
		group.Pool, group.PoolSize = thinPool, 1<<29
	}
	tools, err := lvmsim.New(t.TempDir(), group)
	if err != nil {
		t.Fatal(err)
	}
	return func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error) {
		cfg := lvm.Config{Group: group.Name, ThinPool: thinPool, Disks: group.Disks, PoolID: id, MustExist: used, Runner: tools, Logger: slog.New(slog.DiscardHandler)}
		if thinPool == "" {
			return lvm.OpenThick(ctx, cfg)
		}
		return lvm.Open(ctx, cfg)
	}
}

func simulateZFS(t *testing.T) opener {
	tools, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	return func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error) {
		return zfs.Open(ctx, zfs.Config{Dataset: "tank/cairn", PoolID: id, MustExist: used, Runner: tools})
	}
}

// The simulators cannot copy a disk, so "attach" gives the disk the time that it had at "copy".
func TestOutdatedDiskOfZFSOrLVMIsNotUsed(t *testing.T) {
	for driver, simulate := range map[string]func(*testing.T) opener{
		"zfs":   simulateZFS,
		"thin":  func(t *testing.T) opener { return simulateLVM(t, "thin") },
		"thick": func(t *testing.T) opener { return simulateLVM(t, "") },
	} {
		for steps, isOutdated := range map[string]bool{
			"start wait crash start stop start":               false,
			"start stop copy attach start":                    false,
			"start copy stop attach start":                    true,
			"start copy wait crash attach start":              true,
			"start copy wait attach wait":                     true,
			"start copy stop attach start replace stop start": false,
		} {
			t.Run(driver+": "+steps, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					open := simulate(t)
					b := &diskBench{t: t, dataDir: t.TempDir(), config: &Config{Name: "disk", Open: open}}
					var copied string
					for step := range strings.FieldsSeq(steps) {
						switch step {
						case "copy", "attach":
							disk, err := open(t.Context(), b.pool.ID, true)
							if b.must(err); step == "copy" {
								copied, err = disk.(lastUseStore).ReadLastUse(t.Context())
							} else {
								err = disk.(lastUseStore).WriteLastUse(t.Context(), copied)
							}
							b.must(err)
						case "wait":
							<-time.After(toolLastUseInterval)
							synctest.Wait()
						default:
							b.do(step)
						}
					}
					defer b.stop()
					err := b.pool.MissingDiskError()
					if fault := b.pool.Fault(); !fault.Healthy() {
						err = errors.New(fault.Message)
					}
					if (err != nil) != isOutdated || err != nil && !strings.Contains(err.Error(), "the pool has an outdated copy of the disk, from 2000-") {
						t.Errorf("got %v; want outdated: %t", err, isOutdated)
					}
				})
			})
		}
	}
}
