package pools

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
)

// nodeConfig is the data directory and the pools of a test node.
type nodeConfig struct {
	dataDir string
	pools   []Config
}

func dirPoolConfig(path string) Config {
	return Config{Name: filepath.Base(path), Driver: "dir", Path: path, Open: func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error) {
		return dir.Open(ctx, dir.Config{Path: path, PoolID: id, MustExist: used, Logger: slog.New(slog.DiscardHandler)})
	}}
}

// newNodeWithTwoPools returns the configuration of a node with two previously used pools, and the
// path of the second one.
func newNodeWithTwoPools(t *testing.T) (config nodeConfig, second string) {
	t.Helper()
	root := t.TempDir()
	second = filepath.Join(root, "second")
	config = nodeConfig{filepath.Join(root, "data"), []Config{dirPoolConfig(filepath.Join(root, "first")), dirPoolConfig(second)}}
	pools := openPools(t, config)
	for _, p := range pools {
		if _, err := p.Driver().Create(t.Context(), drivers.CreateSpec{ID: replicaID, Epoch: 1, Size: 1 << 20}); err != nil {
			t.Fatal(err)
		}
	}
	if err := pools.Close(); err != nil {
		t.Fatal(err)
	}
	return config, second
}

const replicaID cairn.ReplicaID = "01900000-0000-7000-8000-000000000001"

func openPools(t *testing.T, config nodeConfig) Set {
	t.Helper()
	pools, err := Open(t.Context(), "n1", config.dataDir, config.pools, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return pools
}

// With one disk missing, the other pool must work, nothing may be created in the empty mount point,
// and the missing pool must never return ErrNotFound. The pool must recover automatically when its
// disk returns.
func TestMissingDiskIsUnavailableUntilItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, disk := newNodeWithTwoPools(t)
		away := disk + "-away"
		mustSucceed(t, errors.Join(os.Rename(disk, away), os.Mkdir(disk, 0o755)))
		pools := openPools(t, config)
		defer func() { mustSucceed(t, pools.Close()) }()
		if _, err := pools[0].Driver().Stat(t.Context(), replicaID); err != nil {
			t.Errorf("available pool: %v", err)
		}
		// The placeholder driver must implement replica.Missing, by which callers recognize a
		// missing disk.
		missing := pools[1].Driver().(replica.Missing)
		if _, err := missing.Stat(t.Context(), replicaID); !errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("a replica of the missing pool: %v", err)
		}
		time.Sleep(10 * openInterval)
		if made, err := os.ReadDir(disk); err != nil || len(made) > 0 {
			t.Errorf("in the empty mount point: %v, %v", made, err)
		}
		mustSucceed(t, errors.Join(os.Remove(disk), os.Rename(away, disk)))
		time.Sleep(2 * openInterval)
		if _, err := pools[1].Driver().Stat(t.Context(), replicaID); err != nil {
			t.Errorf("when the disk is back: %v", err)
		}
	})
}

// Replace must create the pool on an empty disk, but must not replace the current disk if that has
// returned.
func TestReplaceCreatesPoolOnEmptyDiskOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, disk := newNodeWithTwoPools(t)
		away := disk + "-away"
		mustSucceed(t, errors.Join(os.Rename(disk, away), os.Mkdir(disk, 0o755)))
		pools := openPools(t, config)
		if err := pools[0].Replace(t.Context(), false); !errors.Is(err, cairn.ErrPrecondition) {
			t.Errorf("replace a healthy pool: %v", err)
		}
		mustSucceed(t, pools[1].Replace(t.Context(), false))
		if _, err := pools[1].Driver().Stat(t.Context(), replicaID); !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("replica from the old disk after Replace: %v", err)
		}
		mustSucceed(t, pools.Close())

		mustSucceed(t, errors.Join(os.RemoveAll(away), os.Rename(disk, away), os.Mkdir(disk, 0o755)))
		pools = openPools(t, config)
		defer func() { mustSucceed(t, pools.Close()) }()
		mustSucceed(t, errors.Join(os.Remove(disk), os.Rename(away, disk)))
		if err := pools[1].Replace(t.Context(), false); !errors.Is(err, cairn.ErrPrecondition) {
			t.Errorf("Replace() after the current disk returned = %v", err)
		}
		if _, err := pools[1].Driver().List(t.Context()); err != nil {
			t.Errorf("the disk that has returned: %v", err)
		}
	})
}

// A disk that never responds must block neither startup nor shutdown indefinitely.
func TestHungDiskBlocksNeitherOpenNorClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, _ := newNodeWithTwoPools(t)
		hangs := make(chan struct{})
		config.pools[1].Open = func(context.Context, cairn.PoolID, bool) (drivers.Pool, error) {
			<-hangs
			return nil, cairn.ErrUnavailable
		}
		start := time.Now()
		pools, err := Open(t.Context(), "n1", config.dataDir, config.pools, slog.New(slog.DiscardHandler))
		mustSucceed(t, err)
		if pools[0].storage.Load().Missing() != nil || pools[1].storage.Load().Missing() == nil {
			t.Errorf("missing: %v and %v", pools[0].storage.Load().Missing(), pools[1].storage.Load().Missing())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := pools[1].storage.Load().recreateEmptyPool(ctx, nil); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("replace: %v", err)
		}
		mustSucceed(t, pools.Close())
		if took := time.Since(start); took > openTimeout+closeTimeout+2*time.Second {
			t.Errorf("took %s", took)
		}
		close(hangs)
	})
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
