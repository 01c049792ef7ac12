package systemtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const loadClients = 3

// loadGenerator runs several API clients that each operate on their own shares, one client that
// snapshots and clones the share "docs", and one client that writes files.
type loadGenerator struct {
	c        *cluster
	api      *client.Client
	docs     share
	stop     chan struct{}
	progress chan struct{}
	group    sync.WaitGroup

	mu        sync.Mutex
	succeeded int               // number of operations that succeeded
	rejected  int               // number of operations that the server rejected
	unknown   int               // number of operations with no response or an unknown outcome
	written   map[string]string // contents of the acknowledged files, by name
}

func startLoad(c *cluster, docs share, seed uint64) *loadGenerator {
	c.t.Helper()
	cfg, err := c.ClientConfig(c.Servers()...)
	c.mustSucceed(err)
	api, err := client.Dial(cfg)
	c.mustSucceed(err)
	l := &loadGenerator{c: c, api: api, docs: docs, stop: make(chan struct{}), progress: make(chan struct{}), written: map[string]string{}}
	for i := range loadClients {
		random := rand.New(rand.NewPCG(seed, uint64(i+1)))
		l.group.Go(func() {
			l.repeatUntilStopped(func(n int) { l.runShareLifecycle(fmt.Sprintf("client%d-%d", i, n), random) })
		})
	}
	random := rand.New(rand.NewPCG(seed, loadClients+1))
	l.group.Go(func() { l.repeatUntilStopped(func(n int) { l.snapshotAndCloneBusyShare(n, random) }) })
	l.group.Go(func() { l.repeatUntilStopped(l.writeFile) })
	c.t.Cleanup(func() { _ = api.Close() })
	return l
}

func (l *loadGenerator) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("%d operations succeeded, %d rejected, %d with an unknown outcome, %d files written", l.succeeded, l.rejected, l.unknown, len(l.written))
}

func (l *loadGenerator) repeatUntilStopped(do func(n int)) {
	for n := 0; ; n++ {
		select {
		case <-l.stop:
			return
		default:
			do(n)
		}
	}
}

// awaitOperations waits until the given number of further operations have finished.
func (l *loadGenerator) awaitOperations(operations int) {
	for range operations {
		<-l.progress
	}
}

// stopAndWait stops the clients and returns the acknowledged files.
func (l *loadGenerator) stopAndWait() map[string]string {
	close(l.stop)
	l.group.Wait()
	return l.written
}

// runShareLifecycle creates a share, applies random operations to it, and usually deletes it.
func (l *loadGenerator) runShareLifecycle(name string, random *rand.Rand) {
	mebibytes := func() int64 { return int64(1+random.IntN(8)) << 20 }
	shares, snapshots := l.api.Shares(), l.api.Snapshots()
	l.runAndCountAPICall(func(ctx context.Context) error {
		_, err := shares.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: name, Size: mebibytes()})
		return err
	})
	for range random.IntN(4) {
		l.runAndCountAPICall(func(ctx context.Context) error {
			var err error
			switch target := (&cairnv1.AccessTarget{Share: name}); random.IntN(4) {
			case 0:
				_, err = l.api.Access().AllowAccess(ctx, &cairnv1.AllowAccessRequest{Target: target, Kind: "ip", Who: "127.0.0.0/8", Level: "rw"})
			case 1:
				_, err = l.api.Access().DenyAccess(ctx, &cairnv1.DenyAccessRequest{Target: target, Kind: "ip", Who: "127.0.0.0/8"})
			case 2:
				_, err = shares.ResizeShare(ctx, &cairnv1.ResizeShareRequest{Share: name, Size: mebibytes() + 8<<20})
			case 3:
				_, err = snapshots.CreateSnapshot(ctx, &cairnv1.CreateSnapshotRequest{Share: name, Name: "s"})
			}
			return err
		})
	}
	if random.IntN(8) == 0 {
		return // Skip the deletion for one share in eight.
	}
	l.runAndCountAPICall(func(ctx context.Context) error {
		_, err := snapshots.DeleteSnapshot(ctx, &cairnv1.DeleteSnapshotRequest{Share: name, Snapshot: "s"})
		return err
	})
	l.runAndCountAPICall(func(ctx context.Context) error {
		_, err := shares.DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: name})
		return err
	})
}

// snapshotAndCloneBusyShare snapshots the share that is being written and creates a share from the
// snapshot. Both operations copy all files, so kills are likely to interrupt them.
func (l *loadGenerator) snapshotAndCloneBusyShare(n int, random *rand.Rand) {
	snapshot, clone := fmt.Sprintf("snapshot-%d", n), fmt.Sprintf("clone-%d", n)
	var id string
	l.runAndCountAPICall(func(ctx context.Context) error {
		response, err := l.api.Snapshots().CreateSnapshot(ctx, &cairnv1.CreateSnapshotRequest{Share: l.docs.GetId(), Name: snapshot})
		id = response.GetSnapshot().GetId()
		return err
	})
	sleepContext(l.c.t.Context(), time.Duration(random.IntN(300))*time.Millisecond)
	l.runAndCountAPICall(func(ctx context.Context) error {
		_, err := l.api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: clone, SourceSnapshot: id})
		return err
	})
	sleepContext(l.c.t.Context(), time.Duration(random.IntN(300))*time.Millisecond)
	l.runAndCountAPICall(func(ctx context.Context) error {
		_, err := l.api.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: clone})
		return err
	})
	if random.IntN(8) > 0 {
		l.runAndCountAPICall(func(ctx context.Context) error {
			_, err := l.api.Snapshots().DeleteSnapshot(ctx, &cairnv1.DeleteSnapshotRequest{Snapshot: id})
			return err
		})
	}
}

// writeFile writes a file under a unique name, so that an unacknowledged write cannot be mistaken
// for another write.
func (l *loadGenerator) writeFile(n int) {
	name := fmt.Sprintf("file-%d", n)
	content := strings.Repeat(name+" ", 100)
	ctx, cancel := context.WithTimeout(l.c.t.Context(), 5*time.Second)
	defer cancel()
	if err := l.docs.files.Put(ctx, name, strings.NewReader(content), int64(len(content))); err != nil {
		return // The share's server is down or starting.
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written[name] = content
}

// expectedErrors are the errors that a client can legitimately get if it does not wait for its
// earlier tasks.
var expectedErrors = []error{
	cairn.ErrNotFound, cairn.ErrExists, cairn.ErrBusy, cairn.ErrPrecondition, cairn.ErrInUse, cairn.ErrInvalid,
}

// runAndCountAPICall runs one API call with a timeout and records its result.
func (l *loadGenerator) runAndCountAPICall(do func(ctx context.Context) error) {
	ctx, cancel := context.WithTimeout(l.c.t.Context(), 20*time.Second)
	defer cancel()
	err := do(ctx)
	l.countOperationResult(err)
	select {
	case l.progress <- struct{}{}:
	default:
	}
}

func (l *loadGenerator) countOperationResult(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil:
		l.succeeded++
	case errors.Is(err, cairn.ErrUnavailable), errors.Is(err, cairn.ErrUnknownOutcome), errors.Is(err, cairn.ErrTimeout):
		l.unknown++
	default:
		l.rejected++
		for _, good := range expectedErrors {
			if errors.Is(err, good) {
				return
			}
		}
		l.c.t.Errorf("a client got an unexpected error: %v", err)
	}
}

// expectedPoolObjects returns the objects that each server's pool must contain: replicas, and their
// snapshots as REPLICA/snapshots/SNAPSHOT. It returns an error if a share or snapshot is not
// available and healthy.
func (c *cluster) expectedPoolObjects(ctx context.Context) (map[string][]string, error) {
	api, err := c.API(c.Servers()[0])
	if err != nil {
		return nil, err
	}
	shares, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
	if err != nil {
		return nil, err
	}
	snapshots, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Project: "*"})
	if err != nil {
		return nil, err
	}
	want := map[string][]string{}
	activeReplicas := map[string]*cairnv1.Replica{} // keyed by share ID
	for _, s := range shares.GetShares() {
		if s.GetManilaStatus() != "available" || s.GetFault() != nil || len(s.GetReplicas()) != 1 || !s.GetReplicas()[0].GetSettled() {
			return nil, fmt.Errorf("share %s is %s (%v)", s.GetName(), s.GetManilaStatus(), s.GetFault())
		}
		replica := s.GetReplicas()[0]
		activeReplicas[s.GetId()] = replica
		want[replica.GetNode()] = append(want[replica.GetNode()], replica.GetId())
	}
	for _, s := range snapshots.GetSnapshots() {
		active, ok := activeReplicas[s.GetShare()]
		if s.GetStatus() != "available" || s.GetFault() != nil || !ok {
			return nil, fmt.Errorf("snapshot %s/%s is %s (%v)", s.GetShareName(), s.GetName(), s.GetStatus(), s.GetFault())
		}
		want[active.GetNode()] = append(want[active.GetNode()], path.Join(active.GetId(), "snapshots", s.GetId()))
	}
	return want, nil
}
