package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/dav"
)

// traffic is a set of clients that continuously read and write the share. Every read is verified,
// and the first error stops all clients.
type traffic struct {
	files     *dav.Client
	group     *errgroup.Group
	stop      chan struct{}
	failed    <-chan struct{} // closed when a client has failed
	completed chan struct{}   // signals a completed operation to waitForOperations

	mu      sync.Mutex
	reads   int
	writes  int
	slowest time.Duration // duration of the slowest operation
	written manifest
}

const (
	trafficReaders = 2
	trafficWriters = 2
)

// startTraffic starts clients that read the files listed in the content manifest and write new
// files below dir. The manifest must not change while they run.
func startTraffic(ctx context.Context, files *dav.Client, content manifest, dir string) (*traffic, error) {
	if err := files.Mkdir(ctx, dir); err != nil {
		return nil, err
	}
	group, ctx := errgroup.WithContext(ctx)
	t := &traffic{files: files, group: group, stop: make(chan struct{}), failed: ctx.Done(), completed: make(chan struct{}), written: manifest{}}
	names := slices.Sorted(maps.Keys(content))
	for i := range trafficReaders {
		group.Go(func() error {
			return t.repeatUntilStopped(ctx, func(n int) error {
				// A prime stride spreads the reads over the whole tree.
				name := names[(n*trafficReaders+i)*7919%len(names)]
				return t.readAndVerify(ctx, name, content[name])
			})
		})
	}
	for i := range trafficWriters {
		group.Go(func() error {
			return t.repeatUntilStopped(ctx, func(n int) error { return t.writeAndVerify(ctx, fmt.Sprintf("%s/%d-%d", dir, i, n)) })
		})
	}
	return t, nil
}

func (t *traffic) repeatUntilStopped(ctx context.Context, do func(n int) error) error {
	for n := 0; ; n++ {
		select {
		case <-t.stop:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		default:
		}
		began := time.Now()
		if err := do(n); err != nil {
			return err
		}
		t.mu.Lock()
		t.slowest = max(t.slowest, time.Since(began))
		t.mu.Unlock()
		select {
		case t.completed <- struct{}{}:
		default:
		}
	}
}

func (t *traffic) readAndVerify(ctx context.Context, name string, want sum) error {
	got, _, err := downloadFile(ctx, t.files, name)
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("mismatch: %q was read with another content", name)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reads++
	return nil
}

// writeAndVerify writes a file and reads it back.
func (t *traffic) writeAndVerify(ctx context.Context, name string) error {
	content := []byte("written under traffic: " + name + " " + strconv.FormatInt(time.Now().UnixNano(), 10))
	if err := t.files.Put(ctx, name, bytes.NewReader(content), int64(len(content))); err != nil {
		return err
	}
	want := sum(sha256.Sum256(content))
	t.mu.Lock()
	t.written[name] = want
	t.writes++
	t.mu.Unlock()
	return t.readAndVerify(ctx, name, want)
}

// waitForOperations waits until the clients have completed the given number of operations. If a
// client fails, it returns early and stopAndWait returns the error.
func (t *traffic) waitForOperations(operations int) {
	for range operations {
		select {
		case <-t.completed:
		case <-t.failed:
			return
		}
	}
}

// stopAndWait stops the clients and returns their first error.
func (t *traffic) stopAndWait() error {
	close(t.stop)
	return t.group.Wait()
}
