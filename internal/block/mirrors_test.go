package block_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// mirroredStack is a synchronous volume with a replica in each pool. It needs virtual time.
func mirroredStack(t *testing.T, pools ...volume.Pool) *stack {
	s := &stack{}
	c := &cluster{t: t, replicas: map[cairn.ReplicaID]*mirror.Replica{}, active: "0", set: mirror.Set{MinCopies: 2}}
	for i, pool := range pools {
		id := cairn.ReplicaID(fmt.Sprint(i))
		replica, disk := createReplica(t, pool)
		c.replicas[id], s.disks = replica, append(s.disks, disk)
		if id != c.active {
			c.set.Peers = append(c.set.Peers, mirror.Peer{Replica: id, IsReady: true, IsAdmissible: true})
		}
	}
	c.tasks.Go(c.lead)
	t.Cleanup(c.tasks.Wait)
	s.Device = c.awaitAllMembers()
	s.resume = func(drivers.Range) { s.Device = c.awaitAllMembers() }
	s.snapshot = func(id cairn.SnapshotID) []block.Snapshot { return c.snapshot(s.Device.(*mirror.Primary), id) }
	return s
}

func limitedStack(t *testing.T) *stack {
	s := mirroredStack(t, openDir(t), openDir(t))
	resume, snapshot := s.resume, s.snapshot
	limit := func() { s.Device = space.NewLimiter(s.Device.(*mirror.Primary), blockfile.Snapshotted{}, nil) }
	limit()
	s.resume = func(r drivers.Range) { resume(r); limit() }
	s.snapshot = func(id cairn.SnapshotID) []block.Snapshot {
		s.Device = s.Device.(*space.Limiter).Primary
		defer limit()
		return snapshot(id)
	}
	return s
}

func createReplica(t *testing.T, pool volume.Pool) (*mirror.Replica, *faultyDisk) {
	must(t, volume.ResetMetadata(t.Context(), pool, testReplica))
	metadata, err := volume.OpenMetadata(t.Context(), pool, testReplica)
	must(t, err)
	closeLater(t, metadata)
	store := createStore(t, pool)
	sums, err := store.CreateSums(t.Context())
	must(t, err)
	closeLater(t, sums)
	disk := &faultyDisk{Device: store, t: t, file: store.Device}
	replica, err := mirror.Open(mirror.Config{
		Store: faultyStore{store, disk}, Metadata: metadata, SumCache: checksum.NewCache(blockSize), Boot: "first",
		// Without this, repairs from the mirrors would hide wrong sums.
		Report: func(f mirror.Finding) { t.Errorf("a replica reports damage: %+v", f) },
	})
	must(t, err)
	t.Cleanup(func() { must(t, replica.Close(context.Background())) })
	must(t, replica.EnableChecksums(t.Context(), sums))
	return replica, disk
}

type faultyStore struct {
	*volume.Store
	disk *faultyDisk
}

func (s faultyStore) Write(ctx context.Context, p []byte, offset int64) error {
	return s.disk.Write(ctx, p, offset)
}

func (s faultyStore) Flush(ctx context.Context) error { return s.disk.Flush(ctx) }

// cluster implements mirror.Cluster for nodes that stay up. The simulation in package mirror covers
// the failures of nodes and networks.
type cluster struct {
	t        *testing.T
	replicas map[cairn.ReplicaID]*mirror.Replica
	tasks    sync.WaitGroup

	mu      sync.Mutex
	set     mirror.Set
	active  cairn.ReplicaID
	primary *mirror.Primary
}

// lead starts a new term whenever the last one has ended.
func (c *cluster) lead() {
	for ; c.t.Context().Err() == nil; time.Sleep(time.Second) {
		c.mu.Lock()
		active := c.active
		c.mu.Unlock()
		err := c.replicas[active].Lead(c.t.Context(), c, func(p *mirror.Primary) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.primary = p
		})
		c.t.Logf("the term of replica %s has ended: %v", active, err)
	}
}

// awaitAllMembers lets the longest delay of a readmission pass, and returns the primary.
func (c *cluster) awaitAllMembers() *mirror.Primary {
	time.Sleep(time.Minute)
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.ContainsFunc(c.set.Peers, func(p mirror.Peer) bool { return !p.IsMember }) {
		c.t.Fatalf("a replica has not caught up: %+v", c.set)
	}
	return c.primary
}

// snapshot takes a snapshot, and opens it through the primary and on each replica.
func (c *cluster) snapshot(primary *mirror.Primary, id cairn.SnapshotID) (copies []block.Snapshot) {
	must(c.t, primary.Snapshot(c.t.Context(), id))
	c.mu.Lock()
	c.set.Snapshots = append(c.set.Snapshots, id)
	c.mu.Unlock()
	add := func(snapshot block.Snapshot, err error) {
		must(c.t, err)
		copies = append(copies, snapshot)
	}
	add(c.awaitAllMembers().OpenSnapshot(c.t.Context(), id))
	for _, replica := range slices.Sorted(maps.Keys(c.replicas)) {
		add(c.replicas[replica].OpenSnapshot(c.t.Context(), id))
	}
	return copies
}

func (c *cluster) Claim(context.Context) (mirror.Set, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set.Term++
	c.set.Version++
	return c.set, nil
}

func (c *cluster) Change(_ context.Context, change mirror.Change) (mirror.Set, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if change.Version != c.set.Version {
		return c.set, nil
	}
	if change.IsLoss {
		c.t.Errorf("one failed disk has lost acknowledged writes: %+v", change)
	}
	c.set.Version++
	c.set.Peers = slices.Clone(c.set.Peers)
	for i, peer := range c.set.Peers {
		switch change.Successor {
		case "":
			c.set.Peers[i].IsMember = slices.Contains(change.Mirrors, peer.Replica)
		case peer.Replica:
			c.set.Peers[i].Replica, c.active = c.active, peer.Replica
			c.set.Term++
		}
	}
	return c.set, nil
}

func (c *cluster) ChooseSuccessor([]cairn.ReplicaID, bool) cairn.ReplicaID { return "" }

func (c *cluster) Dial(context.Context, mirror.Peer) (net.Conn, error) {
	near, far := net.Pipe()
	c.tasks.Go(func() { _ = mirror.Accept(c.t.Context(), far, c) }) // The primary gets the error too.
	return near, nil
}

func (c *cluster) FindMirror(id cairn.ReplicaID) *mirror.Replica { return c.replicas[id] }
