// Package transfers lets a node be the client of imports and exports. The credentials of such a
// client exist only in the node's memory, so no other node can continue: if this one dies, the
// task's lease expires, and the task fails.
package transfers

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	maxClients    = 500
	maxDuration   = 24 * time.Hour
	reportTimeout = 5 * time.Second
)

// Host runs the clients of a node. The zero value is ready.
type Host struct {
	mu       sync.Mutex
	clients  map[string]func(reason string) // function that fails the task, by its ID
	isClosed bool
	running  sync.WaitGroup
}

// CheckCanRun returns an error if the node should not start another task.
func (h *Host) CheckCanRun() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isClosed || len(h.clients) >= maxClients {
		return fmt.Errorf("node: is stopping, or already copies %d images; try again later: %w", maxClients, cairn.ErrUnavailable)
	}
	return nil
}

// Go runs the client of a task that has started. After Close, the task's lease expires instead.
func (h *Host) Go(ctx context.Context, volumes pb.VolumeServiceClient, task string, client func(context.Context)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isClosed {
		return
	}
	ctx, interrupt := context.WithCancel(context.WithoutCancel(ctx))
	// The report comes first, because an interrupted client cancels its task without a reason.
	fail := func(reason string) {
		defer interrupt()
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		_, _ = volumes.RenewLease(ctx, &pb.RenewLeaseRequest{Id: task, Failure: reason}) // Otherwise the lease expires.
	}
	if h.clients == nil {
		h.clients = map[string]func(string){}
	}
	h.clients[task] = fail
	h.running.Go(func() {
		defer interrupt()
		defer time.AfterFunc(maxDuration, func() { fail("the copy took more than a day") }).Stop()
		client(ctx)
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.clients, task)
	})
}

// Close fails the tasks, and waits for their clients until ctx ends.
func (h *Host) Close(ctx context.Context) {
	h.mu.Lock()
	h.isClosed = true
	for _, fail := range h.clients {
		h.running.Go(func() { fail("the copy was interrupted: a node has stopped") })
	}
	h.mu.Unlock()
	done := make(chan struct{})
	go func() { h.running.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
	}
}
