package dir

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// op holds the context and the replica ID of one driver call.
type op struct {
	*Pool
	ctx context.Context
	id  cairn.ReplicaID
}

// runModifyingStep runs one step that modifies the file system. All modifications go through it. It
// returns without running the step if the context is done.
func (o *op) runModifyingStep(name string, change func() error) error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	// failpoint: before(name) make_work_directory make_pool_directory write_pool_mark replace_pool_mark make_probe probe make_replica write_mark replace_mark make_staging make_snapshots make_work make_data make_disk grow_disk sync_replica COMMIT_place_replica COMMIT_take_replica_away copy_directory copy_file copy_link copy_special_file finish_directory COMMIT_place_snapshot COMMIT_take_snapshot_away COMMIT_exchange_data COMMIT_move_data_in COMMIT_move_data_out make_removable make_directory make_link make_symbolic_link make_special_file begin_directory take_spare keep_spare link_file write_file remove_file remove_directory sync_removal sync_file_system make_layer sync_volume remove_layer_file allocate_blocks write_intent replace_intent remove_intent
	err := o.step(name, change)
	// failpoint: after(name) make_work_directory make_pool_directory write_pool_mark replace_pool_mark make_probe probe make_replica write_mark replace_mark make_staging make_snapshots make_work make_data make_disk grow_disk sync_replica COMMIT_place_replica COMMIT_take_replica_away copy_directory copy_file copy_link copy_special_file finish_directory COMMIT_place_snapshot COMMIT_take_snapshot_away COMMIT_exchange_data COMMIT_move_data_in COMMIT_move_data_out make_removable make_directory make_link make_symbolic_link make_special_file begin_directory take_spare keep_spare link_file write_file remove_file remove_directory sync_removal sync_file_system make_layer sync_volume remove_layer_file allocate_blocks write_intent replace_intent remove_intent
	return err
}

// runWithReplicaLock runs f, which may modify the replica, under the replica's lock.
func runWithReplicaLock[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, what, func() (T, error) {
		defer p.reserve.retryAllocateSpace()
		return f(&op{Pool: p, ctx: ctx, id: id})
	})
}

// runWithReplicaLockNoResult is like runWithReplicaLock for a function that returns only an error.
func runWithReplicaLockNoResult(ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) error) error {
	_, err := runWithReplicaLock(ctx, p, id, what, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// runReadOnlyCall runs the read-only function f without taking a lock. An empty ID stands for the
// pool itself.
func runReadOnlyCall[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.RunUnlocked(ctx, &p.calls, id, what, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// cleanUpAfterError calls the remove function to clean up after a call that failed with err; see
// calls.Undo.
func (o *op) cleanUpAfterError(err error, remove func() error) error {
	return calls.Undo(o.ctx, err, remove)
}

// mkdir creates a directory through runModifyingStep. An existing directory is not an error.
func (o *op) mkdir(name, path string) error {
	err := o.runModifyingStep(name, func() error { return os.Mkdir(path, 0o700) })
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	return err
}

// rename runs pooldir.Rename through runModifyingStep.
func (o *op) rename(name, from, to string) error {
	return o.runModifyingStep(name, func() error { return pooldir.Rename(from, to) })
}

// renameForRemoval runs the rename that starts a removal. On a full disk it uses the space reserve.
func (o *op) renameForRemoval(name, from, to string) error {
	return o.runModifyingStep(name, func() error { return o.reserve.retryIfFull(func() error { return pooldir.Rename(from, to) }) })
}

// runCopyWithinSpaceBudget runs a function that copies data, if the copy leaves enough free space
// for clients. The function's context is cancelled when space runs out.
func (o *op) runCopyWithinSpaceBudget(cost pooldir.Cost, run func(*op) error) error {
	return o.budget.Run(o.ctx, cost, func(ctx context.Context) error { return run(&op{Pool: o.Pool, ctx: ctx, id: o.id}) })
}

// syncFileSystem makes everything on the file system durable. One call covers a tree with any
// number of files.
func (o *op) syncFileSystem() error {
	return o.runModifyingStep("sync file system", func() error {
		if err := unix.Syncfs(int(o.dir.Fd())); err != nil {
			return fmt.Errorf("syncfs: %w", err)
		}
		return nil
	})
}
