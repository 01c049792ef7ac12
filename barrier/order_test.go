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

// slot is how much of a volume a record takes.
const slot = 512

// writing is some shares to which one writer writes records, round robin, each only after the one before was answered.
type writing struct {
	*cluster
	nodesOf  []cairn.NodeID // of each member
	urls     []string
	web      *http.Client
	volumes  []*client.Client
	answered atomic.Int64
	snapshot int
}

// newWriting makes shares of the protocols in turn, on the nodes in turn.
func newWriting(c *cluster, nodes []cairn.NodeID, protocols []cairn.Protocol, size int) *writing {
	g := &writing{cluster: c, volumes: make([]*client.Client, size)}
	g.web = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.nodes[nodes[0]].identity.Roots()}}}
	var shares []cairn.ShareID
	for i := range size {
		name := fmt.Sprint("m", i)
		node := nodes[i%len(nodes)]
		g.urls = append(g.urls, c.share(node, name, protocols[i%len(protocols)]))
		g.nodesOf = append(g.nodesOf, node)
		shares = append(shares, cairn.ShareID("s-"+name))
	}
	c.must(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: shares})
	return g
}

// write writes records until the context ends. One that fails is written again, as a client of a server that comes back does.
func (g *writing) write(ctx context.Context) {
	for n := int64(1); ctx.Err() == nil; {
		if err := g.put(ctx, n); err == nil {
			g.answered.Store(n)
			n++
		}
	}
	for _, v := range g.volumes {
		if v != nil {
			_ = v.Close()
		}
	}
}

func (g *writing) put(ctx context.Context, n int64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	i, at := int(n)%len(g.urls), n/int64(len(g.urls))
	if strings.HasPrefix(g.urls[i], "nbds") {
		if g.volumes[i] == nil {
			if g.volumes[i], err = client.Dial(ctx, g.urls[i], g.nodes[g.nodesOf[i]].identity.Roots(), 5*time.Second); err != nil {
				g.volumes[i] = nil
				return err
			}
		}
		if err = g.volumes[i].Write(binary.BigEndian.AppendUint64(nil, uint64(n)), at*slot); err != nil {
			_ = g.volumes[i].Close()
			g.volumes[i] = nil
		}
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, g.urls[i]+fmt.Sprint(n), strings.NewReader("x"))
	if err != nil {
		return err
	}
	answer, err := g.web.Do(request)
	if err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, answer.Body)
	_ = answer.Body.Close()
	if answer.StatusCode/100 != 2 {
		return errors.New(answer.Status)
	}
	return nil
}

// ask wants another snapshot of the group.
func (g *writing) ask() cairn.GroupSnapshotID {
	g.Helper()
	g.snapshot++
	c := &fsm.CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: cairn.GroupSnapshotID(fmt.Sprint("gs", g.snapshot)), Group: "g", Name: fmt.Sprint("at-", g.snapshot)}}
	for i := range g.urls {
		c.Members = append(c.Members, fsm.MemberSnapshot{Share: cairn.ShareID(fmt.Sprint("s-m", i)), Snapshot: cairn.SnapshotID(fmt.Sprintf("snap%d-%d", g.snapshot, i))})
	}
	g.must(c)
	return c.Snapshot.ID
}

// await returns what has become of it.
func (g *writing) outcome(id cairn.GroupSnapshotID) *cairn.GroupSnapshot {
	g.Helper()
	g.await("group snapshot "+string(id), func() bool {
		state := g.View().GroupSnapshot(id).State
		return state == cairn.GroupSnapshotAvailable || state == cairn.GroupSnapshotError
	})
	return g.View().GroupSnapshot(id)
}

// check returns an error if a group snapshot holds a record without all before it, and else how many records it holds.
func (g *writing) check(of *cairn.GroupSnapshot) (int64, error) {
	var records []int64
	for i, snapshot := range of.Snapshots {
		records = append(records, g.records(i, snapshot)...)
	}
	return validate.InOrder(records)
}

// records reads a snapshot from the pool.
func (g *writing) records(i int, id cairn.SnapshotID) (list []int64) {
	g.Helper()
	object, err := g.nodes[g.nodesOf[i]].process.Load().pool.Stat(g.Context(), cairn.ReplicaID(fmt.Sprint("r-m", i)))
	ok(g, err)
	at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id && s.Ready })
	if at < 0 {
		g.Fatalf("%s has no snapshot %s: %+v", object.ID, id, object.Snapshots)
	}
	root := object.Snapshots[at].Root
	if strings.HasPrefix(g.urls[i], "nbds") {
		data, err := os.ReadFile(root)
		ok(g, err)
		for ; len(data) >= slot; data = data[slot:] {
			if n := binary.BigEndian.Uint64(data); n != 0 {
				list = append(list, int64(n))
			}
		}
		return list
	}
	entries, err := os.ReadDir(root)
	ok(g, err)
	for _, entry := range entries {
		var n int64
		if _, err := fmt.Sscan(entry.Name(), &n); err == nil {
			list = append(list, n)
		}
	}
	return list
}

// written waits until the writer has had answers to so many more records.
func (g *writing) written(more int64) {
	g.Helper()
	until := g.answered.Load() + more
	g.await("records", func() bool { return g.answered.Load() >= until })
}

func onDir(t *testing.T) func(string, cairn.PoolID) drivers.Pool {
	return func(path string, id cairn.PoolID) drivers.Pool {
		pool, err := dir.Open(context.Background(), dir.Config{Path: path, PoolID: id, Logger: slog.New(slog.DiscardHandler)})
		ok(t, err)
		return pool
	}
}

var (
	one   = []cairn.NodeID{"n1"}
	three = []cairn.NodeID{"n1", "n2", "n3"}
	both  = []cairn.Protocol{cairn.ProtocolWebDAV, cairn.ProtocolNBD}
)

// underWrites runs body while the writer writes.
func underWrites(g *writing, body func()) {
	ctx, cancel := context.WithCancel(g.Context())
	ended := make(chan struct{})
	go func() { defer close(ended); g.write(ctx) }()
	defer func() { cancel(); <-ended }()
	g.written(10)
	body()
}

// TestOneMoment: no group snapshot holds a record without all before it.
func TestOneMoment(t *testing.T) {
	for name, c := range map[string]struct {
		nodes     []cairn.NodeID
		protocols []cairn.Protocol
	}{
		"webdav on one node":  {one, both[:1]},
		"nbd on one node":     {one, both[1:]},
		"both on one node":    {one, both},
		"both on three nodes": {three, both},
		"webdav on three":     {three, both[:1]},
	} {
		t.Run(name, func(t *testing.T) { oneMoment(t, c.nodes, c.protocols, onDir(t)) })
	}
}

func oneMoment(t *testing.T, nodes []cairn.NodeID, protocols []cairn.Protocol, open func(string, cairn.PoolID) drivers.Pool) {
	g := newWriting(newCluster(t, nodes, open, nil), nodes, protocols, 4)
	underWrites(g, func() {
		var longest time.Duration
		for good := 0; good < 6; g.written(1) {
			of := g.outcome(g.ask())
			if of.Fault.Code == cairn.FaultTimeout { // the machine does something else
				t.Log(of.Fault.Message)
				continue
			}
			if records, err := g.check(of); err != nil || records == 0 {
				t.Fatalf("%+v: %d records: %v", of, records, err)
			}
			good++
			longest = max(longest, time.Duration(of.Held))
		}
		t.Logf("%d records, clients were held for %s at most", g.answered.Load(), longest)
	})
}

// TestOneAfterTheOther: the check finds out when members are cut one after the other while nobody is held.
func TestOneAfterTheOther(t *testing.T) {
	var g *writing
	g = newWriting(newCluster(t, three, onDir(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		for _, m := range members {
			ctx, leave := context.WithCancel(ctx)
			defer leave()
			visit, err := g.nodes[m.Node].process.Load().visitor.Enter(ctx, []drivers.Cut{{Replica: m.Replica, Epoch: m.Epoch, Snapshot: m.Snapshot}})
			if err == nil {
				err = visit.Cut(ctx)
			}
			if err != nil {
				return 0, err
			}
			g.written(2 * int64(len(members)))
		}
		return 0, nil
	}), three, both, 3)
	underWrites(g, func() {
		of := g.outcome(g.ask())
		if _, err := g.check(of); err == nil {
			t.Fatalf("the check finds nothing: %+v", of)
		} else {
			t.Log(err)
		}
	})
}

// TestNodeDies in the middle of cuts, the coordinator's too: what counts as good is, and after the others clients go on.
func TestNodeDies(t *testing.T) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	g := newWriting(newCluster(t, three, onDir(t), nil), three, both, 5)
	underWrites(g, func() {
		good, failed := 0, 0
		for range 15 {
			victim := g.nodes[three[random.IntN(3)]]
			after, dead := time.Duration(random.Int64N(int64(200*time.Millisecond))), make(chan struct{})
			id := g.ask()
			time.AfterFunc(after, func() { defer close(dead); victim.kill() })
			<-dead
			victim.start()
			if of := g.outcome(id); of.State == cairn.GroupSnapshotError {
				failed++
			} else if records, err := g.check(of); err != nil || records == 0 {
				t.Fatalf("%s died after %s: %d records: %v", victim.id, after, records, err)
			} else {
				good++
			}
			g.written(int64(len(g.urls)))
		}
		t.Logf("%d good, %d failed", good, failed)
	})
}

// TestSilentCoordinator: clients go on when their time is over, whoever has forgotten them, and nothing counts that was cut later.
func TestSilentCoordinator(t *testing.T) {
	const most = 100 * time.Millisecond
	var g *writing
	g = newWriting(newCluster(t, three[:2], onDir(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		stream, err := peerv1.NewBarrierServiceClient(g.nodes["n1"].dial("n2")).TakePart(ctx)
		if err != nil {
			return 0, err
		}
		m, began := members[1], time.Now()
		for _, step := range []peerv1.BarrierStep{peerv1.BarrierStep_BARRIER_STEP_ENTER, peerv1.BarrierStep_BARRIER_STEP_HOLD, peerv1.BarrierStep_BARRIER_STEP_CUT, peerv1.BarrierStep_BARRIER_STEP_RELEASE} {
			if step == peerv1.BarrierStep_BARRIER_STEP_RELEASE {
				g.written(4)
			}
			err := stream.Send(&peerv1.TakePartRequest{
				Step: step, Cuts: []*peerv1.BarrierCut{{Replica: string(m.Replica), Epoch: m.Epoch, Snapshot: string(m.Snapshot)}}, MostNanos: int64(most),
			})
			if err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
			if _, err := stream.Recv(); err != nil {
				return time.Since(began), errs.FromStatus(err)
			}
		}
		return 0, nil
	}), three[:2], both, 2)
	underWrites(g, func() {
		if of := g.outcome(g.ask()); of.Fault.Code != cairn.FaultTimeout {
			t.Errorf("what was released too late is %+v", of)
		}
	})
}

// TestRefused: nothing is cut that would be of another moment, by another writer, or nobody's.
func TestRefused(t *testing.T) {
	answers := make(chan error, 5)
	var g *writing
	g = newWriting(newCluster(t, one, onDir(t), func(ctx context.Context, members []group.Member) (time.Duration, error) {
		coordinator := &barrier.Coordinator{Self: "n1", Storage: visits{g.nodes["n1"].process.Load().visitor}}
		try := func(edit func(*group.Member)) {
			m := members[0]
			edit(&m)
			_, err := coordinator.Cut(ctx, []group.Member{m, members[1]})
			answers <- err
		}
		try(func(m *group.Member) { m.Epoch++ })
		try(func(m *group.Member) { m.Replica = "r-nobody" })
		try(func(m *group.Member) { m.Snapshot = "nobody" })
		try(func(*group.Member) {})
		try(func(*group.Member) {})
		return 0, nil
	}), one, both, 2)
	g.outcome(g.ask())
	for i, want := range []error{cairn.ErrStale, cairn.ErrStale, cairn.ErrStale, nil, cairn.ErrExists} {
		if err := <-answers; !errors.Is(err, want) {
			t.Errorf("try %d: %v, want %v", i+1, err, want)
		}
	}
}
