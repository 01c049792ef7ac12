package node

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

func TestReplayLogsWithoutPoolLockOrDataDirectory(t *testing.T) {
	disks := []string{"/dev/sdb"}
	zpool, zfsErr := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 1 << 30})
	group, lvmErr := lvmsim.New(t.TempDir(), lvmsim.Group{Name: "vg", Disks: disks, Size: 9 << 30, Pool: "pool", PoolSize: 8 << 30})
	if err := errors.Join(zfsErr, lvmErr); err != nil {
		t.Fatal(err)
	}
	open := map[string]OpenPool{
		DriverZFS: func(ctx context.Context, id cairn.PoolID, _ PoolConfig, used bool, _ *slog.Logger) (drivers.Pool, error) {
			return zfs.Open(ctx, zfs.Config{Dataset: "tank/cairn", PoolID: id, MustExist: used, Runner: zpool})
		},
		DriverLVM: func(ctx context.Context, id cairn.PoolID, _ PoolConfig, used bool, _ *slog.Logger) (drivers.Pool, error) {
			return lvm.Open(ctx, lvm.Config{Group: "vg", ThinPool: "pool", Disks: disks, PoolID: id, MustExist: used, Runner: group})
		},
	}
	for driver := range open {
		t.Run(driver, func(t *testing.T) {
			must := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			ctx, want := t.Context(), []byte("logged")
			pool, err := open[driver](ctx, "n1/data", PoolConfig{}, false, nil)
			must(err)
			_, err = pool.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: cairn.FormatBlock})
			must(err)
			store, err := volume.OpenStore(ctx, volume.Config{Pool: pool.(volume.Pool), Replica: "r1", Writers: make(chan struct{}, 1)})
			must(err)
			file, err := store.CreateLog(ctx)
			must(err)
			log := writelog.New(writelog.Config{Store: store, Filled: func() {}})
			must(log.Start(ctx, file, func(uint64) error { return nil }), log.Write(ctx, want, 0), log.Flush(ctx))

			config := Config{DataDir: t.TempDir(), Listen: "127.0.0.1:0", Pools: []PoolConfig{{Name: "data", Driver: driver}}}
			if _, failures := ReplayLogs(ctx, config, open, nil); !errors.Is(errors.Join(failures...), cairn.ErrInUse) {
				t.Errorf("ReplayLogs() of an open replica = %v, want ErrInUse", failures)
			}
			must(file.Close(), store.Close())
			done, failures := ReplayLogs(ctx, config, open, nil)
			if must(failures...); len(done) != 1 || done[0].Written != 4096 {
				t.Fatalf("ReplayLogs() = %+v, want one block of one replica", done)
			}
			if data, err := os.ReadFile(done[0].Path); !bytes.HasPrefix(data, want) {
				t.Errorf("the replica has %.6q, %v", data, err)
			}
		})
	}
}
