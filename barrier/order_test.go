package barrier_test

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// recordSize is the number of bytes that one record occupies on a volume.
const recordSize = 512

// workload is a group of shares with a single writer. The writer writes numbered records to the
// members in round-robin order, each only after the previous record was acknowledged.
type workload struct {
	*cluster
	memberNodes  []cairn.NodeID // Node of each member.
	urls         []string
	web          *http.Client
	volumes      []*client.Client
	acknowledged atomic.Int64
	snapshot     int
}

// newWorkload creates a group of size shares, and assigns protocols and nodes to them in
// round-robin order.
func newWorkload(c *cluster, nodes []cairn.NodeID, protocols []cairn.Protocol, size int) *workload {
	g := &workload{cluster: c, volumes: make([]*client.Client, size)}
	g.web = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.nodes[nodes[0]].identity.Roots()}}}
	var shares []cairn.ShareID
	for i := range size {
		name := fmt.Sprint("m", i)
		node := nodes[i%len(nodes)]
		g.urls = append(g.urls, c.createShare(node, name, protocols[i%len(protocols)]))
		g.memberNodes = append(g.memberNodes, node)
		shares = append(shares, cairn.ShareID("s-"+name))
	}
	c.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: shares})
	return g
}

// writeRecords writes records until ctx is cancelled. It retries a failed write, as a client does
// while its server restarts.
func (g *workload) writeRecords(ctx context.Context) {
	for n := int64(1); ctx.Err() == nil; {
		if err := g.writeRecord(ctx, n); err == nil {
			g.acknowledged.Store(n)
			n++
		}
	}
	for _, v := range g.volumes {
		if v != nil {
			_ = v.Close()
		}
	}
}

func (g *workload) writeRecord(ctx context.Context, n int64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	i, at := int(n)%len(g.urls), n/int64(len(g.urls))
	if strings.HasPrefix(g.urls[i], "nbds") {
		if g.volumes[i] == nil {
			if g.volumes[i], err = client.Dial(ctx, g.urls[i], g.nodes[g.memberNodes[i]].identity.Roots(), 5*time.Second); err != nil {
				g.volumes[i] = nil
				return err
			}
		}
		if err = g.volumes[i].Write(binary.BigEndian.AppendUint64(nil, uint64(n)), at*recordSize); err != nil {
			_ = g.volumes[i].Close()
			g.volumes[i] = nil
		}
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, g.urls[i]+fmt.Sprint(n), strings.NewReader("x"))
	if err != nil {
		return err
	}
	response, err := g.web.Do(request)
	if err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, response.Body)
	_ = response.Body.Close()
	if response.StatusCode/100 != 2 {
		return errors.New(response.Status)
	}
	return nil
}

// requestSnapshot requests a new group snapshot.
func (g *workload) requestSnapshot() cairn.GroupSnapshotID {
	g.Helper()
	g.snapshot++
	c := &fsm.CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: cairn.GroupSnapshotID(fmt.Sprint("gs", g.snapshot)), Group: "g", Name: fmt.Sprint("at-", g.snapshot)}}
	for i := range g.urls {
		c.Members = append(c.Members, fsm.MemberSnapshot{Share: cairn.ShareID(fmt.Sprint("s-m", i)), Snapshot: cairn.SnapshotID(fmt.Sprintf("snap%d-%d", g.snapshot, i))})
	}
	g.mustApply(c)
	return c.Snapshot.ID
}

// waitForSnapshot waits until the group snapshot is available or has failed, and returns it.
func (g *workload) waitForSnapshot(id cairn.GroupSnapshotID) *cairn.GroupSnapshot {
	g.Helper()
	g.waitFor("group snapshot "+string(id), func() bool {
		state := g.View().GroupSnapshot(id).State
		return state == cairn.GroupSnapshotAvailable || state == cairn.GroupSnapshotError
	})
	return g.View().GroupSnapshot(id)
}

// checkWriteOrder returns the number of records in a group snapshot. It returns an error if the
// snapshot contains a record but lacks an earlier one.
func (g *workload) checkWriteOrder(gs *cairn.GroupSnapshot) (int64, error) {
	var records []int64
	for i, snapshot := range gs.Snapshots {
		records = append(records, g.readRecords(i, snapshot)...)
	}
	return validate.InOrder(records)
}

// readRecords returns the record numbers in a snapshot of member i, read directly from the pool.
func (g *workload) readRecords(i int, id cairn.SnapshotID) (list []int64) {
	g.Helper()
	pool := g.nodes[g.memberNodes[i]].process.Load().pool
	object, err := pool.Stat(g.Context(), cairn.ReplicaID(fmt.Sprint("r-m", i)))
	mustSucceed(g, err)
	at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id && s.Ready })
	if at < 0 {
		g.Fatalf("%s has no snapshot %s: %+v", object.ID, id, object.Snapshots)
	}
	if strings.HasPrefix(g.urls[i], "nbds") {
		for data := g.readVolumeSnapshot(pool, object.ID, object.Snapshots[at]); len(data) >= recordSize; data = data[recordSize:] {
			if n := binary.BigEndian.Uint64(data); n != 0 {
				list = append(list, int64(n))
			}
		}
		return list
	}
	entries, err := os.ReadDir(object.Snapshots[at].Root)
	mustSucceed(g, err)
	for _, entry := range entries {
		var n int64
		if _, err := fmt.Sscan(entry.Name(), &n); err == nil {
			list = append(list, n)
		}
	}
	return list
}

func (g *workload) readVolumeSnapshot(pool drivers.Pool, id cairn.ReplicaID, snap drivers.SnapshotObject) []byte {
	g.Helper()
	layered, ok := pool.(drivers.LayeredPool)
	if !ok {
		data, err := os.ReadFile(snap.Root)
		mustSucceed(g, err)
		return data
	}
	volume, err := layered.OpenVolumeSnapshot(g.Context(), id, snap.ID)
	mustSucceed(g, err)
	defer volume.Close()
	data, err := io.ReadAll(io.NewSectionReader(volume, 0, volume.Size()))
	mustSucceed(g, err)
	return data
}

// waitForWrites waits until the given number of additional records has been acknowledged.
func (g *workload) waitForWrites(more int64) {
	g.Helper()
	until := g.acknowledged.Load() + more
	g.waitFor("records", func() bool { return g.acknowledged.Load() >= until })
}

func dirPoolOpener(t *testing.T) func(string, cairn.PoolID) drivers.Pool {
	return func(path string, id cairn.PoolID) drivers.Pool {
		pool, err := dir.Open(context.Background(), dir.Config{Path: path, PoolID: id, Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		return pool
	}
}

var (
	oneNode       = []cairn.NodeID{"n1"}
	threeNodes    = []cairn.NodeID{"n1", "n2", "n3"}
	bothProtocols = []cairn.Protocol{cairn.ProtocolWebDAV, cairn.ProtocolNBD}
)

// runDuringWrites runs body while the workload writes records.
func runDuringWrites(g *workload, body func()) {
	ctx, cancel := context.WithCancel(g.Context())
	ended := make(chan struct{})
	go func() { defer close(ended); g.writeRecords(ctx) }()
	defer func() { cancel(); <-ended }()
	g.waitForWrites(10)
	body()
}

// TestGroupSnapshotPreservesWriteOrder checks that a group snapshot never contains a record without
// all earlier records.
func TestGroupSnapshotPreservesWriteOrder(t *testing.T) {
	for name, c := range map[string]struct {
		nodes     []cairn.NodeID
		protocols []cairn.Protocol
	}{
		"webdav on one node":            {oneNode, bothProtocols[:1]},
		"nbd on one node":               {oneNode, bothProtocols[1:]},
		"both protocols on one node":    {oneNode, bothProtocols},
		"both protocols on three nodes": {threeNodes, bothProtocols},
		"webdav on three nodes":         {threeNodes, bothProtocols[:1]},
	} {
		t.Run(name, func(t *testing.T) { testWriteOrder(t, c.nodes, c.protocols, dirPoolOpener(t)) })
	}
}

func testWriteOrder(t *testing.T, nodes []cairn.NodeID, protocols []cairn.Protocol, open func(string, cairn.PoolID) drivers.Pool) {
	g := newWorkload(newCluster(t, nodes, open, nil), nodes, protocols, 4)
	runDuringWrites(g, func() {
		var longest time.Duration
		for good := 0; good < 6; g.waitForWrites(1) {
			gs := g.waitForSnapshot(g.requestSnapshot())
			if gs.Fault.Code == cairn.FaultTimeout { // The test machine is overloaded, so try again.
				t.Log(gs.Fault.Message)
				continue
			}
			if records, err := g.checkWriteOrder(gs); err != nil || records == 0 {
				t.Fatalf("%+v: %d records: %v", gs, records, err)
			}
			good++
			longest = max(longest, time.Duration(gs.Held))
		}
		t.Logf("%d records, writes were quiesced for at most %s", g.acknowledged.Load(), longest)
	})
}

// TestOrderCheckDetectsSequentialSnapshots verifies the checker: it must fail if the members are
// snapshotted one by one without quiescing writes.
func TestOrderCheckDetectsSequentialSnapshots(t *testing.T) {
	var g *workload
	g = newWorkload(newCluster(t, threeNodes, dirPoolOpener(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		for _, m := range members {
			ctx, leave := context.WithCancel(ctx)
			defer leave()
			visit, err := g.nodes[m.Node].process.Load().visitor.Lock(ctx, []drivers.SnapshotRequest{{Replica: m.Replica, Epoch: m.Epoch, Snapshot: m.Snapshot}})
			if err == nil {
				err = visit.Cut(ctx)
			}
			if err != nil {
				return 0, err
			}
			g.waitForWrites(2 * int64(len(members)))
		}
		return 0, nil
	}), threeNodes, bothProtocols, 3)
	runDuringWrites(g, func() {
		gs := g.waitForSnapshot(g.requestSnapshot())
		if _, err := g.checkWriteOrder(gs); err == nil {
			t.Fatalf("checkWriteOrder() = nil for sequential snapshots, want an error: %+v", gs)
		} else {
			t.Log(err)
		}
	})
}

// TestGroupSnapshotStaysConsistentIfNodesFail kills random nodes, including the coordinator, during
// group snapshots. Every available snapshot must be consistent, and writes must resume after every
// failed one.
func TestGroupSnapshotStaysConsistentIfNodesFail(t *testing.T) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	g := newWorkload(newCluster(t, threeNodes, dirPoolOpener(t), nil), threeNodes, bothProtocols, 5)
	runDuringWrites(g, func() {
		good, failed := 0, 0
		for range 15 {
			victim := g.nodes[threeNodes[random.IntN(3)]]
			after, dead := time.Duration(random.Int64N(int64(200*time.Millisecond))), make(chan struct{})
			id := g.requestSnapshot()
			time.AfterFunc(after, func() { defer close(dead); victim.kill() })
			<-dead
			victim.start()
			if gs := g.waitForSnapshot(id); gs.State == cairn.GroupSnapshotError {
				failed++
			} else if records, err := g.checkWriteOrder(gs); err != nil || records == 0 {
				t.Fatalf("%s died after %s: %d records: %v", victim.id, after, records, err)
			} else {
				good++
			}
			g.waitForWrites(int64(len(g.urls)))
		}
		t.Logf("%d good, %d failed", good, failed)
	})
}

// TestWritesResumeIfCoordinatorStalls checks that a node resumes writes by itself when the quiesce
// limit expires, and that the group snapshot then fails.
func TestWritesResumeIfCoordinatorStalls(t *testing.T) {
	const quiesceLimit = 100 * time.Millisecond
	var g *workload
	g = newWorkload(newCluster(t, threeNodes[:2], dirPoolOpener(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		stream, err := peerv1.NewBarrierServiceClient(g.nodes["n1"].dial("n2")).TakePart(ctx)
		if err != nil {
			return 0, err
		}
		m, began := members[1], time.Now()
		for _, step := range []peerv1.BarrierStep{peerv1.BarrierStep_BARRIER_STEP_ENTER, peerv1.BarrierStep_BARRIER_STEP_HOLD, peerv1.BarrierStep_BARRIER_STEP_CUT, peerv1.BarrierStep_BARRIER_STEP_RELEASE} {
			if step == peerv1.BarrierStep_BARRIER_STEP_RELEASE {
				g.waitForWrites(4)
			}
			err := stream.Send(&peerv1.TakePartRequest{
				Step: step, Cuts: []*peerv1.BarrierCut{{Replica: string(m.Replica), Epoch: m.Epoch, Snapshot: string(m.Snapshot)}}, MostNanos: int64(quiesceLimit),
			})
			if err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
			if _, err := stream.Recv(); err != nil {
				return time.Since(began), errs.FromStatus(err)
			}
		}
		return 0, nil
	}), threeNodes[:2], bothProtocols, 2)
	runDuringWrites(g, func() {
		if gs := g.waitForSnapshot(g.requestSnapshot()); gs.Fault.Code != cairn.FaultTimeout {
			t.Errorf("group snapshot after the quiesce limit expired = %+v, want a timeout fault", gs)
		}
	})
}

// TestBarrierRejectsInvalidMembers checks that the barrier rejects a wrong epoch, an unknown
// replica, an unknown snapshot and a snapshot that already exists.
func TestBarrierRejectsInvalidMembers(t *testing.T) {
	results := make(chan error, 5)
	var g *workload
	g = newWorkload(newCluster(t, oneNode, dirPoolOpener(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		coordinator := &barrier.Coordinator{Self: "n1", Storage: replicaStorage{g.nodes["n1"].process.Load().visitor}}
		try := func(edit func(*group.Member)) {
			m := members[0]
			edit(&m)
			_, err := coordinator.Cut(ctx, []group.Member{m, members[1]})
			results <- err
		}
		try(func(m *group.Member) { m.Epoch++ })
		try(func(m *group.Member) { m.Replica = "r-nobody" })
		try(func(m *group.Member) { m.Snapshot = "nobody" })
		try(func(*group.Member) {})
		try(func(*group.Member) {})
		return 0, nil
	}), oneNode, bothProtocols, 2)
	g.waitForSnapshot(g.requestSnapshot())
	for i, want := range []error{cairn.ErrStale, cairn.ErrStale, cairn.ErrStale, nil, cairn.ErrExists} {
		if err := <-results; !errors.Is(err, want) {
			t.Errorf("try %d: %v, want %v", i+1, err, want)
		}
	}
}
