package btrfs

import (
	"context"
	"io"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// op holds the context and the replica ID of one call on the pool.
type op struct {
	*Pool
	ctx context.Context
	id  cairn.ReplicaID
	// skipsListing leaves observation.snapshots empty, for a call that only uses findSnapshot.
	skipsListing bool
}

// runModifyingStep performs a change to the file system; every change must go through it. It does
// nothing once the call's context is done.
func (o *op) runModifyingStep(name string, change func() error) error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	return o.step(name, change)
}

// runWithReplicaLock runs f, which may modify the replica, under the replica's lock.
func runWithReplicaLock[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) (T, error)) (T, error) {
	return calls.Change(ctx, &p.calls, id, action, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// runWithReplicaLockNoResult is like runWithReplicaLock for a function that returns only an error.
func runWithReplicaLockNoResult(ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) error) error {
	_, err := runWithReplicaLock(ctx, p, id, action, func(o *op) (struct{}, error) { return struct{}{}, f(o) })
	return err
}

// runReadOnlyCall runs f, which does not modify the replica. An empty id refers to the pool itself.
func runReadOnlyCall[T any](ctx context.Context, p *Pool, id cairn.ReplicaID, action string, f func(*op) (T, error)) (T, error) {
	return calls.Inspect(ctx, &p.calls, id, action, func() (T, error) { return f(&op{Pool: p, ctx: ctx, id: id}) })
}

// undoAfterError calls remove to clean up after a call that failed with err; see calls.Undo.
func (o *op) undoAfterError(err error, remove func() error) error {
	return calls.Undo(o.ctx, err, remove)
}

// runTool runs an external tool through runModifyingStep, so that tests can inject a crash around
// it.
func (o *op) runTool(step, name string, args ...string) error {
	return o.runModifyingStep(step, func() error {
		_, err := o.runner.Run(o.ctx, tool.Cmd{Name: name, Args: args})
		return messages.Diagnose(err)
	})
}

// runBtrfsWithStreams runs the btrfs tool with the given input and output, either of which may be
// nil.
func (o *op) runBtrfsWithStreams(stdin io.Reader, stdout io.Writer, args ...string) error {
	_, err := o.runner.Stream(o.ctx, tool.Cmd{Name: "btrfs", Args: args}, stdin, stdout)
	return messages.Diagnose(err)
}
