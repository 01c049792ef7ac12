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

// node is the configuration of a node.
type node struct {
	dataDir string
	pools   []Config
}

func dirPool(path string) Config {
	return Config{Name: filepath.Base(path), Driver: "dir", Path: path, Open: func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error) {
		return dir.Open(ctx, dir.Config{Path: path, PoolID: id, MustExist: used, Logger: slog.New(slog.DiscardHandler)})
	}}
}

// twoDisks is a node with a pool on each of two disks, which it has used.
func twoDisks(t *testing.T) (config node, second string) {
	t.Helper()
	root := t.TempDir()
	second = filepath.Join(root, "second")
	config = node{filepath.Join(root, "data"), []Config{dirPool(filepath.Join(root, "first")), dirPool(second)}}
	pools := openAll(t, config)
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

func openAll(t *testing.T, config node) Set {
	t.Helper()
	pools, err := Open(t.Context(), "n1", config.dataDir, config.pools, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return pools
}

// TestMissingDisk: the other pools are there, nothing is made in the empty mount point, no question about the missing pool is answered
// with "absent", and the pool comes back by itself with its disk.
func TestMissingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, disk := twoDisks(t)
		away := disk + "-away"
		check(t, errors.Join(os.Rename(disk, away), os.Mkdir(disk, 0o755)))
		pools := openAll(t, config)
		defer func() { check(t, pools.Close()) }()
		if _, err := pools[0].Driver().Stat(t.Context(), replicaID); err != nil {
			t.Errorf("the pool that is there: %v", err)
		}
		missing := pools[1].Driver().(replica.Missing) // the actor relies on this interface
		if _, err := missing.Stat(t.Context(), replicaID); !errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("a replica of the missing pool: %v", err)
		}
		time.Sleep(10 * openInterval)
		if made, err := os.ReadDir(disk); err != nil || len(made) > 0 {
			t.Errorf("in the empty mount point: %v, %v", made, err)
		}
		check(t, errors.Join(os.Remove(disk), os.Rename(away, disk)))
		time.Sleep(2 * openInterval)
		if _, err := pools[1].Driver().Stat(t.Context(), replicaID); err != nil {
			t.Errorf("when the disk is back: %v", err)
		}
	})
}

// TestReplaceDisk: an empty disk becomes the pool on an operator's word, and one that is back does not.
func TestReplaceDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, disk := twoDisks(t)
		away := disk + "-away"
		check(t, errors.Join(os.Rename(disk, away), os.Mkdir(disk, 0o755)))
		pools := openAll(t, config)
		if err := pools[0].Replace(t.Context(), false); !errors.Is(err, cairn.ErrPrecondition) {
			t.Errorf("replace a healthy pool: %v", err)
		}
		check(t, pools[1].Replace(t.Context(), false))
		if _, err := pools[1].Driver().Stat(t.Context(), replicaID); !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("what was on the old disk: %v", err)
		}
		check(t, pools.Close())

		check(t, errors.Join(os.RemoveAll(disk), os.Mkdir(disk, 0o755)))
		pools = openAll(t, config)
		defer func() { check(t, pools.Close()) }()
		check(t, errors.Join(os.Remove(disk), os.Rename(away, disk)))
		if err := pools[1].Replace(t.Context(), false); !errors.Is(err, cairn.ErrPrecondition) {
			t.Errorf("replace a disk that is there again: %v", err)
		}
		if _, err := pools[1].Driver().Stat(t.Context(), replicaID); err != nil {
			t.Errorf("what is on it: %v", err)
		}
	})
}

// TestHangingDisk: a disk that never answers holds up neither the start nor the end.
func TestHangingDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, _ := twoDisks(t)
		hangs := make(chan struct{})
		config.pools[1].Open = func(context.Context, cairn.PoolID, bool) (drivers.Pool, error) {
			<-hangs
			return nil, cairn.ErrUnavailable
		}
		began := time.Now()
		pools, err := Open(t.Context(), "n1", config.dataDir, config.pools, slog.New(slog.DiscardHandler))
		check(t, err)
		if pools[0].storage.Missing() != nil || pools[1].storage.Missing() == nil {
			t.Errorf("missing: %v and %v", pools[0].storage.Missing(), pools[1].storage.Missing())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := pools[1].storage.replace(ctx); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("replace: %v", err)
		}
		check(t, pools.Close())
		if took := time.Since(began); took > openPatience+closeTimeout+2*time.Second {
			t.Errorf("took %s", took)
		}
		close(hangs)
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
