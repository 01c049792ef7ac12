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
	Key     cairn.VolumeKeyID  // empty unless the file or device has ciphertext
}

// ReplayLogs applies the write logs in the pools of a stopped node. It continues after a pool or
// replica has failed, and returns those errors too. forced has the IDs of the replicas that may lose
// their damaged records.
func ReplayLogs(ctx context.Context, config Config, open map[string]OpenPool, forced []string) (done []ReplayedReplica, failures []error) {
	failures = visitOfflinePools(ctx, config, open, func(pool volume.Pool, c PoolConfig) []error {
		objects, errs := listSynchronousReplicas(ctx, pool, c.Path)
		for _, object := range objects {
			r, err := replayReplica(ctx, pool, object, slices.Contains(forced, string(object.ID)))
			if err != nil {
				errs = append(errs, fmt.Errorf("replica %s: %w", object.ID, err))
			}
			if err == nil || r.Loss != nil { // No later replay could list the loss.
				done = append(done, r)
			}
		}
		return errs
	})
	return done, failures
}

// visitOfflinePools calls visit with each pool of a stopped node that can have synchronous replicas.
// It continues after errors, and returns them all.
func visitOfflinePools(ctx context.Context, config Config, open map[string]OpenPool, visit func(volume.Pool, PoolConfig) []error) (failures []error) {
	// ZFS and LVM pools have no lock. The address reveals a server, and keeps one from starting.
	// Other errors are harmless, because the disks may be in another machine by now.
	if listener, err := listen("listen", config.Listen); err == nil {
		defer listener.Close()
	} else if errors.Is(err, cairn.ErrInUse) {
		return []error{fmt.Errorf("a server listens on %s: %w", config.Listen, cairn.ErrInUse)}
	}
	config, err := config.WithAddedPools()
	if err != nil {
		failures = append(failures, err)
	}
	for _, c := range config.Pools {
		anyPool, err := openOffline(ctx, config.DataDir, c, open[c.Driver])
		errs := []error{err}
		if err == nil {
			if pool, canMirror := anyPool.(volume.Pool); canMirror {
				errs = visit(pool, c)
			}
			if closer, ok := anyPool.(io.Closer); ok {
				errs = append(errs, closer.Close())
			}
		}
		for _, err := range errs {
			if err != nil {
				failures = append(failures, fmt.Errorf("pool %q: %w", c.Name, err))
			}
		}
	}
	return failures
}

// openOffline opens an existing pool. Without the node's identity, it trusts the ownership tag.
func openOffline(ctx context.Context, dataDir string, c PoolConfig, open OpenPool) (drivers.Pool, error) {
	logger := slog.New(slog.DiscardHandler)
	if id, err := cluster.DescribeIdentity(dataDir); err == nil {
		return open(ctx, cairn.MakePoolID(id.Node, c.Name), c, true, logger)
	}
	pool, err := open(ctx, cairn.MakePoolID("unknown", c.Name), c, true, logger)
	if owner, ok := errors.AsType[drivers.OwnerError](err); ok {
		return open(ctx, cairn.PoolID(owner), c, true, logger)
	}
	return pool, err
}

// listSynchronousReplicas returns the complete replicas that have side objects, sorted by ID.
func listSynchronousReplicas(ctx context.Context, pool drivers.Pool, path string) (replicas []drivers.Object, failures []error) {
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
		switch object, err := pool.Stat(ctx, id); {
		case errors.Is(err, cairn.ErrNotFound), err == nil && !object.Ready: // It was being created or deleted.
		case err != nil:
			failures = append(failures, fmt.Errorf("replica %s: %w", id, err))
		default:
			replicas = append(replicas, object)
		}
	}
	return replicas, failures
}

// replayReplica may return a loss together with an error.
func replayReplica(ctx context.Context, pool volume.Pool, object drivers.Object, isForced bool) (ReplayedReplica, error) {
	r := ReplayedReplica{Name: replica.ParseLabel(object.Label).Name, Path: object.Root}
	if err := checkNotOpen(object.Root); err != nil {
		return r, err
	}
	record, err := replica.ReadKeyRecord(ctx, pool, object)
	if err != nil {
		return r, err
	}
	r.Key = record.Key
	result, err := volume.ReplayLog(ctx, pool, object.ID, mirror.ReplayOptions{KeepLog: true})
	isDamaged := errors.Is(err, mirror.ErrLogDamaged) || errors.Is(err, unix.EIO)
	if isDamaged && isForced {
		result, err = volume.ReplayLog(ctx, pool, object.ID, mirror.ReplayOptions{KeepLog: true, Force: true})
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
	return r, err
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
