package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// ReplayedReplica is a synchronous replica whose file or device needs no write log.
type ReplayedReplica struct {
	Name    string // PROJECT/NAME when the replica was created
	Path    string
	Written int64  // the bytes that the log had
	Flush   uint64 // orders the last flushes within the term of History
	History cairn.ReplicaHistory
	Loss    *mirror.ReplayLoss // nil unless a forced replay has lost writes
}

// ReplayLogs applies the write logs in the pools of a stopped node. It continues after a pool or
// replica has failed, and returns those errors too. forced has the IDs of the replicas that may lose
// their damaged records.
func ReplayLogs(ctx context.Context, config Config, open map[string]OpenPool, forced []string) (done []ReplayedReplica, failures []error) {
	// ZFS and LVM pools have no lock. The address reveals a server, and keeps one from starting.
	// Other errors are harmless, because the disks may be in another machine by now.
	if listener, err := listen("listen", config.Listen); err == nil {
		defer listener.Close()
	} else if errors.Is(err, cairn.ErrInUse) {
		return nil, []error{fmt.Errorf("a server listens on %s: %w", config.Listen, cairn.ErrInUse)}
	}
	config, err := config.WithAddedPools()
	if err != nil {
		failures = append(failures, err)
	}
	for _, c := range config.Pools {
		pool, err := openOffline(ctx, config.DataDir, c, open[c.Driver])
		errs := []error{err}
		if err == nil {
			var replayed []ReplayedReplica
			replayed, errs = replayPool(ctx, pool, c.Path, forced)
			done = append(done, replayed...)
			if closer, ok := pool.(io.Closer); ok {
				errs = append(errs, closer.Close())
			}
		}
		for _, err := range errs {
			if err != nil {
				failures = append(failures, fmt.Errorf("pool %q: %w", c.Name, err))
			}
		}
	}
	return done, failures
}

// openOffline opens an existing pool. Without the node's identity, it trusts the ownership tag.
func openOffline(ctx context.Context, dataDir string, c PoolConfig, open OpenPool) (drivers.Pool, error) {
	logger := slog.New(slog.DiscardHandler)
	if id, err := cluster.LoadIdentity(dataDir); err == nil {
		return open(ctx, cairn.MakePoolID(id.Node, c.Name), c, true, logger)
	}
	pool, err := open(ctx, cairn.MakePoolID("unknown", c.Name), c, true, logger)
	if owner, ok := errors.AsType[drivers.OwnerError](err); ok {
		return open(ctx, cairn.PoolID(owner), c, true, logger)
	}
	return pool, err
}

func replayPool(ctx context.Context, anyPool drivers.Pool, path string, forced []string) (done []ReplayedReplica, failures []error) {
	pool, canMirror := anyPool.(volume.Pool)
	if !canMirror {
		return nil, nil
	}
	objects, err := listObjects(ctx, pool, path)
	if err != nil {
		return nil, []error{err}
	}
	var owners []cairn.ReplicaID
	for _, object := range objects {
		if owner, ok := volume.OwnerOf(object.ID); ok && cairn.CheckName("replica", string(owner)) == nil {
			owners = append(owners, owner)
		}
	}
	slices.Sort(owners)
	for _, id := range slices.Compact(owners) {
		object, err := pool.Stat(ctx, id)
		if errors.Is(err, cairn.ErrNotFound) || err == nil && !object.Ready {
			continue // The replica was being created or deleted.
		}
		r := ReplayedReplica{Name: replica.ParseLabel(object.Label).Name, Path: object.Root}
		if err == nil {
			err = checkNotOpen(object.Root)
		}
		var result mirror.Replayed
		if err == nil {
			result, err = volume.ReplayLog(ctx, pool, id, mirror.ReplayOptions{KeepLog: true})
		}
		isDamaged := errors.Is(err, mirror.ErrLogDamaged) || errors.Is(err, unix.EIO)
		if isDamaged && slices.Contains(forced, string(id)) {
			result, err = volume.ReplayLog(ctx, pool, id, mirror.ReplayOptions{KeepLog: true, Force: true})
		}
		if err == nil {
			r.History, _, err = volume.ReadHistory(ctx, pool, object)
			r.History.IsPartial = r.History.IsPartial || isDamaged
		}
		if r.Written = result.Written; result.FlushTerm == r.History.Term {
			r.Flush = result.Flush
		}
		if result.Loss.HasUnknown || len(result.Loss.Blocks) > 0 {
			r.Loss = &result.Loss
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("replica %s: %w", id, err))
		}
		if err == nil || r.Loss != nil { // No later replay could list the loss.
			done = append(done, r)
		}
	}
	return done, failures
}

// listObjects reads a pool's directory if it has one, because one damaged object fails List there.
func listObjects(ctx context.Context, pool drivers.Pool, path string) (objects []drivers.Object, _ error) {
	if path == "" {
		return pool.List(ctx)
	}
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		objects = append(objects, drivers.Object{ID: cairn.ReplicaID(entry.Name())})
	}
	return objects, err
}

// checkNotOpen detects a server with another configuration: Linux grants a write lease only to a
// file's sole user. A device needs no check, because it admits only one writer.
func checkNotOpen(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_WRLCK); errors.Is(err, unix.EAGAIN) {
		return fmt.Errorf("%s is open in another process: %w", path, cairn.ErrInUse)
	}
	return nil
}
