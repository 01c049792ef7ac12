package suite

import (
	"context"
	"encoding/base64"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/fsm"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// singleVoter is a one-node cluster with a large state. It runs the real log, Raft, state machine
// and API, but no leases or actors.
type singleVoter struct {
	server.Leadership // nil, because the only node is the leader and forwards nothing
	engine            *consensus.Engine
	machine           *fsm.Machine
	shares            cairnv1.ShareServiceClient
	dir               string
	// builtHeap is the state's heap size in bytes after it was built by applying commands, as
	// opposed to restored from a snapshot.
	builtHeap float64
	// For each start of the node, restores holds the seconds to restore the snapshot, and starts
	// the seconds to become leader.
	restores, starts []float64
}

const singleVoterID = "lone"

func (l *singleVoter) IsLeader() bool        { return l.engine.Leading() }
func (l *singleVoter) Machine() *fsm.Machine { return l.machine }
func (l *singleVoter) View() *fsm.View       { return l.machine.View() }

func (l *singleVoter) ReadView(ctx context.Context) (*fsm.View, error) {
	_, err := l.engine.ReadIndex(ctx)
	return l.View(), err
}

func (l *singleVoter) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	return l.engine.Apply(ctx, fsm.Encode(meta, c))
}

// noPeers is a Raft stream layer that cannot dial, for a cluster with one voter.
type noPeers struct{ net.Listener }

func (noPeers) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return nil, net.ErrClosed }

// startSingleVoter starts a voter from a state snapshot with the given number of shares.
func startSingleVoter(b *testing.B, shares int) *singleVoter {
	l := &singleVoter{dir: tempDir(b, "raft")}
	before, _ := measureMemory()
	state := buildState(b, shares).machine.Snapshot()
	after, _ := measureMemory()
	l.builtHeap = after - before
	mustSucceed(b, consensus.BootstrapFromSnapshot(l.dir, state, 1, raft.Server{ID: singleVoterID, Address: "127.0.0.1:1"}, slog.New(slog.DiscardHandler)))
	for range rounds - 1 {
		l.measureRestoreAndElection(b)
		mustSucceed(b, l.engine.Close())
	}
	l.measureRestoreAndElection(b)
	b.Cleanup(func() { mustSucceed(b, l.engine.Close()) })
	api := server.New(server.Config{State: l, Leadership: l, Storage: server.Storage{PoolFree: func(cairn.PoolID) int64 { return -1 }}})
	l.shares = startShareAPIServer(b, func(creds credentials.TransportCredentials) *grpc.Server {
		g := grpc.NewServer(api.Options(creds)...)
		api.Register(g)
		return g
	})
	return l
}

// measureRestoreAndElection restores the snapshot, waits until the voter is leader, and records
// both durations.
func (l *singleVoter) measureRestoreAndElection(b *testing.B) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(b, err)
	l.machine, l.engine = fsm.New(), nil
	// Return memory to the kernel, so that the measurement includes allocating it as a new process
	// would.
	debug.FreeOSMemory()
	began := time.Now()
	l.engine, err = consensus.Open(consensus.Config{
		Dir: l.dir, ID: singleVoterID, Machine: l.machine, Clock: lease.Boottime, Logger: slog.New(slog.DiscardHandler),
		Streams: func() raft.StreamLayer { return noPeers{port} },
	}, nil)
	mustSucceed(b, err)
	l.restores = append(l.restores, time.Since(began).Seconds())
	mustSucceed(b, local.Await(b.Context(), "the leader", func(ctx context.Context) (bool, error) {
		err := l.engine.BeginTerm(ctx)
		return err == nil, err
	}))
	l.starts = append(l.starts, time.Since(began).Seconds())
}

// benchStateSize measures the same calls at 1,000, 10,000, 100,000 and 1,000,000 shares.
func (r *report) benchStateSize(b *testing.B) {
	const largest = 1_000_000
	r.curves = []curve{{name: "get of any share"}, {name: "last page of 1,000 shares"}, {name: "creation with two copies"}, {name: "memory for each share"}}
	for shares := 1000; shares <= largest; shares *= 10 {
		b.Run(fmt.Sprint(shares), func(b *testing.B) {
			before, _ := measureMemory()
			l := startSingleVoter(b, shares)
			after, _ := measureMemory()
			get, page, create := l.measureLatencies(b, shares)
			for i, cost := range []float64{median(get), median(page), median(create), (after - before) / float64(shares)} {
				r.curves[i].costs = append(r.curves[i].costs, cost)
			}
			if shares < largest {
				return
			}
			for _, one := range []row{
				{title: "live heap", figures: []float64{(after - before) / (1 << 30)}, unit: "GiB", goal: goalAtMost(1.5), detail: "each has two copies, a rule and a snapshot: 7 rows"},
				{title: "live heap without a restart", figures: []float64{l.builtHeap / (1 << 30)}, unit: "GiB", goal: goalAtMost(1.5), detail: "pages are less full than after a restore"},
				{title: r.curves[0].name, figures: get, unit: "ms"},
				{title: r.curves[1].name, figures: page, unit: "ms", goal: goalAtMost(5)},
				{title: r.curves[2].name, figures: create, unit: "ms"},
				{title: "slowest change during a snapshot of the state", figures: measureRounds(func() float64 { return l.measureLatencyDuringSnapshot(b) }), unit: "ms", goal: goalAtMost(20)},
				{title: "restore of each million rows", figures: mapToFloats(l.restores, func(s float64) float64 { return s / rowsPerShare }), unit: "s", goal: goalAtMost(1)},
				{title: "from the start until the node leads", figures: l.starts, unit: "s", goal: goalAtMost(3)},
			} {
				one.title, one.missAnchor = "a million shares: "+one.title, "large-states"
				r.addRow(one)
			}
		})
	}
}

// measureLatencies returns the median latency of get, list and create calls in each round, in
// milliseconds.
func (l *singleVoter) measureLatencies(b *testing.B, shares int) (get, page, create []float64) {
	p50 := func(calls int, call func(context.Context, int) error) []float64 {
		return mapToFloats(measureInterleaved(b, 1, calls, func() {}, newConstantWorkload(call))[0], func(s sample) float64 { return toMilliseconds(s.p50) })
	}
	get = p50(1000, func(ctx context.Context, _ int) error {
		_, err := l.shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: shareName(rand.N(shares))})
		return err
	})
	last := &cairnv1.ListSharesRequest{PageToken: base64.RawURLEncoding.EncodeToString([]byte("default\x00" + shareName(shares-1000)))}
	page = p50(10, func(ctx context.Context, _ int) error {
		response, err := l.shares.ListShares(ctx, last)
		if err == nil && (len(response.GetShares()) != 1000 || response.GetNextPageToken() != "") {
			return fmt.Errorf("page of %d shares: is not the last one", len(response.GetShares()))
		}
		return err
	})
	return get, page, p50(100, l.createShare)
}

func (l *singleVoter) createShare(ctx context.Context, _ int) error {
	_, err := l.shares.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: "new-" + newID[string](), Size: 1 << 30, Type: "copies", Replicas: 2})
	return err
}

// measureLatencyDuringSnapshot updates a share repeatedly while a state snapshot is written to
// disk, and returns the longest latency in milliseconds.
func (l *singleVoter) measureLatencyDuringSnapshot(b *testing.B) (longest float64) {
	written := make(chan error, 1)
	go func() { written <- l.engine.Raft().Snapshot().Error() }()
	for len(written) == 0 {
		began := time.Now()
		_, err := l.shares.UpdateShare(b.Context(), &cairnv1.UpdateShareRequest{Share: shareName(0), Description: new(began.String())})
		mustSucceed(b, err)
		longest = max(longest, toMilliseconds(time.Since(began)))
	}
	mustSucceed(b, <-written)
	return longest
}
