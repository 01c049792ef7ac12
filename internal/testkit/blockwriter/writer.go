// Package blockwriter writes to a volume through the relay of an attached disk, and checks every
// block against its history. The demo and the system tests use it.
package blockwriter

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/rpc/client"
)

const (
	// Each lane changes its own blocks, one at a time.
	lanes = 4
	// stride is a prime, so a lane visits all its blocks, spread over the volume.
	stride = 7919
	// flushInterval is the number of a lane's changes for each flush.
	flushInterval = 16
	// pace leaves processor time for the servers.
	pace = 5 * time.Millisecond
)

// Config names an attachment of an empty volume.
type Config struct {
	API                *client.Client
	CA                 []byte
	Volume, Attachment string
}

// Writer changes blocks until it is closed or finds a fault. It reads each block before it changes
// it, so a later write never hides a lost one.
type Writer struct {
	device *device
	done   <-chan struct{}
	err    func() error
	stop   context.CancelCauseFunc
	group  sync.WaitGroup

	mu          sync.Mutex
	history     History
	changes     int
	running     int // lanes with a change in progress
	pauses      int
	longestWait time.Duration
}

// Start connects to the volume and starts writing.
func Start(ctx context.Context, cfg Config) (*Writer, error) {
	d, err := openDevice(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("volume %s: %w", cfg.Volume, err)
	}
	ctx, stop := context.WithCancelCause(ctx)
	w := &Writer{device: d, done: ctx.Done(), err: func() error { return context.Cause(ctx) }, stop: stop, history: History{}}
	run := func(part func() error) {
		w.group.Go(func() {
			if err := part(); err != nil {
				stop(fmt.Errorf("volume %s: %w", cfg.Volume, err))
			}
		})
	}
	run(func() error { return d.relay.Run(ctx) })
	run(d.readReplies)
	for lane := range int64(lanes) {
		run(func() error { return w.runLane(ctx, lane) })
	}
	return w, nil
}

// Close stops the writer, and returns the fault that stopped it earlier, if any.
func (w *Writer) Close() error {
	w.stop(nil)
	w.group.Wait()
	if err := w.err(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func (w *Writer) runLane(ctx context.Context, lane int64) error {
	for n := int64(0); ctx.Err() == nil; sleep(ctx, pace) {
		block := n*stride%(w.Size()/BlockSize/lanes)*lanes + lane
		w.mu.Lock()
		version, isPaused := w.history[block], w.pauses > 0
		if !isPaused {
			w.running++
		}
		w.mu.Unlock()
		if isPaused {
			continue
		}
		n++
		start := time.Now()
		if err := w.changeBlock(ctx, block, version, n%flushInterval == 0); err != nil {
			return fmt.Errorf("block %d: %w", block, err)
		}
		w.mu.Lock()
		w.history[block]++
		w.changes++
		w.running--
		w.longestWait = max(w.longestWait, time.Since(start))
		w.mu.Unlock()
	}
	return nil
}

func (w *Writer) changeBlock(ctx context.Context, block int64, version int, shouldFlush bool) error {
	q, data := nbd.Request{Command: nbd.Read, Offset: uint64(block * BlockSize), Length: BlockSize}, make([]byte, BlockSize)
	if err := w.device.do(ctx, q, data); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	if err := checkBlock(data, block, version, version); err != nil {
		return err
	}
	if q.Command, data = nbd.Write, content(block, version+1); isTrim(block, version+1) {
		q.Command, data = nbd.Trim, nil
	}
	if err := w.device.do(ctx, q, data); err != nil || !shouldFlush {
		return err
	}
	return w.device.do(ctx, nbd.Request{Command: nbd.Flush}, nil)
}

// await polls a condition, which runs with w.mu held.
func (w *Writer) await(ctx context.Context, what string, condition func() bool) error {
	for {
		w.mu.Lock()
		isTrue := condition()
		w.mu.Unlock()
		if isTrue {
			return nil
		}
		select {
		case <-time.After(pace):
		case <-w.done:
			return w.err()
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		}
	}
}

// AwaitChanges waits for at least n changes that start after the call.
func (w *Writer) AwaitChanges(ctx context.Context, n int) error {
	target := w.Changes() + lanes + n
	return w.await(ctx, "writes", func() bool { return w.changes >= target })
}

// AwaitSize reconnects, and waits until the writer uses a volume of the given size.
func (w *Writer) AwaitSize(ctx context.Context, size int64) error {
	w.device.relay.Reconnect()
	return w.await(ctx, "the new size", func() bool { return w.Size() == size })
}

// WhilePaused calls do while no change is in progress, with the history up to then.
func (w *Writer) WhilePaused(ctx context.Context, do func(History) error) error {
	addPause := func(n int) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.pauses += n
	}
	addPause(1)
	defer addPause(-1)
	if err := w.await(ctx, "the last writes", func() bool { return w.running == 0 }); err != nil {
		return err
	}
	w.mu.Lock()
	history := maps.Clone(w.history)
	w.mu.Unlock()
	return do(history)
}

// Verify reads the whole volume and checks every block. It also fails if a server has announced a
// loss, because the relay has then repaired the damage.
func (w *Writer) Verify(ctx context.Context) error {
	const chunkSize = 1 << 20
	return w.WhilePaused(ctx, func(history History) error {
		image := make([]byte, w.Size())
		for offset := 0; offset < len(image); offset += chunkSize {
			chunk := image[offset:min(offset+chunkSize, len(image))]
			if err := w.device.do(ctx, nbd.Request{Command: nbd.Read, Offset: uint64(offset), Length: uint32(len(chunk))}, chunk); err != nil {
				return fmt.Errorf("read at %d: %w", offset, errors.Join(err, w.err()))
			}
		}
		if n := w.device.losses.Load(); n > 0 {
			return fmt.Errorf("the relay had to repeat acknowledged writes after %d reconnects", n)
		}
		return history.Check(image, history)
	})
}

// TakeReplays returns after how many reconnects the relay has repeated acknowledged writes, and
// resets that count. Verify fails unless it is 0.
func (w *Writer) TakeReplays() int64 { return w.device.losses.Swap(0) }

// Size returns the size of the volume as the writer knows it.
func (w *Writer) Size() int64 { return w.device.size.Load() }

// Changes returns the number of acknowledged changes.
func (w *Writer) Changes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changes
}

// TakeLongestWait returns the duration of the slowest change since the last call.
func (w *Writer) TakeLongestWait() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	longest := w.longestWait
	w.longestWait = 0
	return longest
}
