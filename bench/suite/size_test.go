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

// lone is the only voter of a large state: the product's log, Raft, state machine and API, without leases and actors.
type lone struct {
	server.Leadership // nil: it leads, so nothing is forwarded
	engine            *consensus.Engine
	machine           *fsm.Machine
	shares            cairnv1.ShareServiceClient
	dir               string
	grown             float64   // bytes of the state as commands have built it
	restores, starts  []float64 // seconds
}

const loneID = "lone"

func (l *lone) IsLeader() bool        { return l.engine.Leading() }
func (l *lone) Machine() *fsm.Machine { return l.machine }
func (l *lone) View() *fsm.View       { return l.machine.View() }

func (l *lone) ReadView(ctx context.Context) (*fsm.View, error) {
	_, err := l.engine.ReadIndex(ctx)
	return l.View(), err
}

func (l *lone) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	return l.engine.Apply(ctx, fsm.Encode(meta, c))
}

// noPeers is the Raft port of a lone voter.
type noPeers struct{ net.Listener }

func (noPeers) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return nil, net.ErrClosed }

// startLone starts from a snapshot of so many shares.
func startLone(b *testing.B, shares int) *lone {
	l := &lone{dir: tempDir(b, "raft")}
	before, _ := memory()
	state := newState(b, shares).machine.Snapshot()
	after, _ := memory()
	l.grown = after - before
	check(b, consensus.Begin(l.dir, state, 1, raft.Server{ID: loneID, Address: "127.0.0.1:1"}, slog.New(slog.DiscardHandler)))
	for range rounds - 1 {
		l.open(b)
		check(b, l.engine.Close())
	}
	l.open(b)
	b.Cleanup(func() { check(b, l.engine.Close()) })
	api := server.New(server.Config{State: l, Leadership: l, Storage: server.Storage{PoolFree: func(cairn.PoolID) int64 { return -1 }}})
	l.shares = serveShares(b, func(creds credentials.TransportCredentials) *grpc.Server {
		g := grpc.NewServer(api.Options(creds)...)
		api.Register(g)
		return g
	})
	return l
}

// open restores the snapshot, and waits until the voter leads.
func (l *lone) open(b *testing.B) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	check(b, err)
	l.machine, l.engine = fsm.New(), nil
	debug.FreeOSMemory() // a new process has to get its memory from the kernel, too
	began := time.Now()
	l.engine, err = consensus.Open(consensus.Config{
		Dir: l.dir, ID: loneID, Machine: l.machine, Clock: lease.Boottime, Logger: slog.New(slog.DiscardHandler),
		Streams: func() raft.StreamLayer { return noPeers{port} },
	}, nil)
	check(b, err)
	l.restores = append(l.restores, time.Since(began).Seconds())
	check(b, local.Await(b.Context(), "the leader", func(ctx context.Context) (bool, error) {
		err := l.engine.Begin(ctx)
		return err == nil, err
	}))
	l.starts = append(l.starts, time.Since(began).Seconds())
}

// size measures the same calls with 1,000 shares and with each tenfold, up to a million.
func (r *report) size(b *testing.B) {
	const most = 1_000_000
	r.curves = []curve{{name: "get of any share"}, {name: "last page of 1,000 shares"}, {name: "creation with two copies"}, {name: "memory for each share"}}
	for shares := 1000; shares <= most; shares *= 10 {
		b.Run(fmt.Sprint(shares), func(b *testing.B) {
			before, _ := memory()
			l := startLone(b, shares)
			after, _ := memory()
			get, page, create := l.latencies(b, shares)
			for i, cost := range []float64{middle(get), middle(page), middle(create), (after - before) / float64(shares)} {
				r.curves[i].costs = append(r.curves[i].costs, cost)
			}
			if shares < most {
				return
			}
			for _, one := range []row{
				{what: "live heap", figures: []float64{(after - before) / (1 << 30)}, unit: "GiB", goal: atMost(1.5), detail: "each has two copies, a rule and a snapshot: 7 rows"},
				{what: "live heap without a restart", figures: []float64{l.grown / (1 << 30)}, unit: "GiB", goal: atMost(1.5), detail: "pages are less full than after a restore"},
				{what: r.curves[0].name, figures: get, unit: "ms"},
				{what: r.curves[1].name, figures: page, unit: "ms", goal: atMost(5)},
				{what: r.curves[2].name, figures: create, unit: "ms"},
				{what: "slowest change during a snapshot of the state", figures: inRounds(func() float64 { return l.stall(b) }), unit: "ms", goal: atMost(20)},
				{what: "restore of each million rows", figures: each(l.restores, func(s float64) float64 { return s / rowsPerShare }), unit: "s", goal: atMost(1)},
				{what: "from the start until the node leads", figures: l.starts, unit: "s", goal: atMost(3)},
			} {
				one.what, one.why = "a million shares: "+one.what, "large-states"
				r.result(one)
			}
		})
	}
}

// latencies are the medians of each round, in milliseconds.
func (l *lone) latencies(b *testing.B, shares int) (get, page, create []float64) {
	p50 := func(calls int, call func(context.Context, int) error) []float64 {
		return each(turns(b, 1, calls, func() {}, always(call))[0], func(s sample) float64 { return milliseconds(s.p50) })
	}
	get = p50(1000, func(ctx context.Context, _ int) error {
		_, err := l.shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: shareName(rand.N(shares))})
		return err
	})
	last := &cairnv1.ListSharesRequest{PageToken: base64.RawURLEncoding.EncodeToString([]byte("default\x00" + shareName(shares-1000)))}
	page = p50(10, func(ctx context.Context, _ int) error {
		answer, err := l.shares.ListShares(ctx, last)
		if err == nil && (len(answer.GetShares()) != 1000 || answer.GetNextPageToken() != "") {
			return fmt.Errorf("page of %d shares: is not the last one", len(answer.GetShares()))
		}
		return err
	})
	return get, page, p50(100, l.create)
}

func (l *lone) create(ctx context.Context, _ int) error {
	_, err := l.shares.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: "new-" + newID[string](), Size: 1 << 30, Type: "copies", Replicas: 2})
	return err
}

// stall changes a share again and again while the state is written to disk, and returns the longest wait in milliseconds.
func (l *lone) stall(b *testing.B) (longest float64) {
	written := make(chan error, 1)
	go func() { written <- l.engine.Raft().Snapshot().Error() }()
	for len(written) == 0 {
		began := time.Now()
		_, err := l.shares.UpdateShare(b.Context(), &cairnv1.UpdateShareRequest{Share: shareName(0), Description: new(began.String())})
		check(b, err)
		longest = max(longest, milliseconds(time.Since(began)))
	}
	check(b, <-written)
	return longest
}
