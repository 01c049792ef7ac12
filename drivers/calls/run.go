package calls

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Change runs f, which may modify the replica, under the replica's lock.
func Change[T any](ctx context.Context, c *Calls, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	if id == "" { // An empty ID is invalid here, although Inspect accepts it for the pool.
		var none T
		return none, cairn.CheckName("replica", "")
	}
	return runWithLockAndMetrics(ctx, c, string(id), id, op, f)
}

// Inspect runs the read-only function f. Only one Inspect runs at a time per ID, so that hung calls
// do not pile up. The empty ID stands for the pool itself.
func Inspect[T any](ctx context.Context, c *Calls, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	return runWithLockAndMetrics(ctx, c, "look "+string(id), id, op, f)
}

// Stat is Inspect for a function that returns the replica's state. It accounts for a Change that is
// still running after its caller has stopped waiting. That Change may yet create the replica, so
// Stat waits for it before it returns cairn.ErrNotFound. An existing replica is returned at once
// with Busy set, so that its access rules can be changed while the Change hangs.
func Stat(ctx context.Context, c *Calls, id cairn.ReplicaID, f func() (drivers.Object, error)) (drivers.Object, error) {
	// Check before f runs, because the Change may finish just after f has read the old state.
	finished := c.abandonedCall(string(id))
	object, err := Inspect(ctx, c, id, "stat", f)
	if finished == nil || !errors.Is(err, cairn.ErrNotFound) {
		object.Busy = finished != nil && err == nil
		return object, err
	}
	select {
	case <-finished:
		return Stat(ctx, c, id, f)
	case <-ctx.Done():
		return drivers.Object{}, fmt.Errorf("replica %s: stat: wait for an earlier call: %w", id, Classify(ctx.Err()))
	}
}

// RunUnlocked runs the read-only function f without a lock, concurrently with any other call. The
// empty ID stands for the pool itself.
func RunUnlocked[T any](ctx context.Context, c *Calls, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	return runWithLockAndMetrics(ctx, c, "", id, op, f)
}

// Measure runs f, which reads the whole pool and may be slow. Only one Measure runs at a time.
func Measure[T any](ctx context.Context, c *Calls, f func() (T, error)) (T, error) {
	return runWithLockAndMetrics(ctx, c, "measure", "", "measure", f)
}

// Send runs f, which writes a stream to w. It takes no lock, because a send can take hours. Nothing
// is written to w after Send returns, even by a tool that could not be killed.
func Send(ctx context.Context, c *Calls, id cairn.ReplicaID, op string, w io.Writer, f func(w io.Writer) error) error {
	guarded := &closableWriter{w: w}
	defer guarded.close()
	_, err := RunUnlocked(ctx, c, id, op, func() (struct{}, error) { return struct{}{}, f(guarded) })
	return err
}

func runWithLockAndMetrics[T any](ctx context.Context, c *Calls, key string, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	var none T
	subject := "pool " + string(c.Pool)
	if id != "" {
		if err := cairn.CheckName("replica", string(id)); err != nil {
			return none, err
		}
		subject = "replica " + string(id)
	}
	started := time.Now()
	_, span := trace.SpanFromContext(ctx).TracerProvider().Tracer("github.com/cairn-storage/cairn").Start(ctx, "driver "+op, trace.WithAttributes(attribute.String("pool", string(c.Pool))))
	defer span.End()
	value, err := Do(ctx, c, key, f)
	err = Classify(err)
	c.counts.recordCall(op, time.Since(started), err)
	if err != nil {
		span.SetStatus(codes.Error, err.Error())
		return none, fmt.Errorf("%s: %s: %w", subject, op, err)
	}
	return value, nil
}

// Classify wraps operating system and context errors with the matching cairn sentinel. It returns
// other errors unchanged.
func Classify(err error) error {
	switch {
	case errors.Is(err, cairn.ErrTimeout), errors.Is(err, cairn.ErrUnknownOutcome), errors.Is(err, cairn.ErrUnavailable):
		return err
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("outcome unknown, check before trying again: %w: %w", cairn.ErrTimeout, err)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%w: %w", cairn.ErrUnknownOutcome, err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %w", cairn.ErrNoSpace, err)
	case errors.Is(err, syscall.EFBIG):
		return fmt.Errorf("%w: %w", err, cairn.ErrNotSupported)
	case errors.Is(err, syscall.EBUSY):
		return fmt.Errorf("%w: %w", cairn.ErrInUse, err)
	}
	return err
}

// Undo cleans up after a driver call that failed with err, by calling the remove function. This
// frees the space of partial data, so that a full disk does not stay full. The cleanup is best
// effort and does not run after a crash. The next call for the same ID removes whatever remains.
func Undo(ctx context.Context, err error, remove func() error) error {
	if ctx.Err() != nil {
		return err // Skip the cleanup, because the caller has stopped waiting.
	}
	if removeErr := remove(); removeErr != nil {
		return fmt.Errorf("%w (and the cleanup failed: %v)", err, removeErr)
	}
	return err
}

// closableWriter is a Writer that stops forwarding writes once it is closed.
type closableWriter struct {
	mu     sync.Mutex
	w      io.Writer
	closed bool
}

// Write implements io.Writer.
func (g *closableWriter) Write(data []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return 0, io.ErrClosedPipe
	}
	return g.w.Write(data)
}

func (g *closableWriter) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}
