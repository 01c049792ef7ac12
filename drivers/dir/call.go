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

// op is one call on the pool: its context, and the replica that it is about.
type op struct {
	*Pool
	ctx context.Context
	id  cairn.ReplicaID
}

// do is the only way to change the file system. A call whose context has ended takes no further step.
func (o *op) do(name string, change func() error) error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	// failpoint: before(name) make_work_directory make_pool_directory write_pool_mark replace_pool_mark make_probe probe make_replica write_mark replace_mark make_staging make_snapshots make_work make_data make_disk grow_disk sync_replica COMMIT_place_replica COMMIT_take_replica_away copy_directory copy_file copy_link copy_special_file finish_directory COMMIT_place_snapshot COMMIT_take_snapshot_away COMMIT_exchange_data COMMIT_move_data_in COMMIT_move_data_out make_removable make_directory make_link make_symbolic_link make_special_file link_directory link_file write_file remove_file remove_directory sync_removal sync_file_system
	err := o.step(name, change)
	// failpoint: after(name) make_work_directory make_pool_directory write_pool_mark replace_pool_mark make_probe probe make_replica write_mark replace_mark make_staging make_snapshots make_work make_data make_disk grow_disk sync_replica COMMIT_place_replica COMMIT_take_replica_away copy_directory copy_file copy_link copy_special_file finish_directory COMMIT_place_snapshot COMMIT_take_snapshot_away COMMIT_exchange_data COMMIT_move_data_in COMMIT_move_data_out make_removable make_directory make_link make_symbolic_link make_special_file link_directory link_file write_file remove_file remove_directory sync_removal sync_file_system
	return err
}

// call runs f, which may change the replica.
func call[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, what, func() (T, error) {
		defer p.reserve.refill()
		return f(&op{Pool: p, ctx: ctx, id: id})
	})
}

// change is call for what returns no value.
func change(ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) error) error {
	_, err := call(ctx, p, id, what, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// look runs f, which only looks, and takes no lock. The ID "" is the pool itself.
func look[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, what string, f func(*op) (T, error)) (T, error) {
	return calls.Beside(ctx, &p.calls, id, what, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// undo is calls.Undo.
func (o *op) undo(err error, remove func() error) error { return calls.Undo(o.ctx, err, remove) }

// mkdir makes a directory, or finds it there.
func (o *op) mkdir(name, path string) error {
	err := o.do(name, func() error { return os.Mkdir(path, 0o700) })
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	return err
}

// rename is pooldir.Rename as a step.
func (o *op) rename(name, from, to string) error {
	return o.do(name, func() error { return pooldir.Rename(from, to) })
}

// takeAway is the rename that starts a removal. It may use the reserve.
func (o *op) takeAway(name, from, to string) error {
	return o.do(name, func() error { return o.reserve.use(func() error { return pooldir.Rename(from, to) }) })
}

// budgeted runs a copy within the pool's budget, as an op that is cancelled when space runs out.
func (o *op) budgeted(cost pooldir.Cost, run func(*op) error) error {
	return o.budget.Run(o.ctx, cost, func(ctx context.Context) error { return run(&op{Pool: o.Pool, ctx: ctx, id: o.id}) })
}

// syncAll makes everything on the file system durable: one call for a tree of any number of files.
func (o *op) syncAll() error {
	return o.do("sync file system", func() error {
		if err := unix.Syncfs(int(o.dir.Fd())); err != nil {
			return fmt.Errorf("syncfs: %w", err)
		}
		return nil
	})
}
