package suite

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const pageFile = "../../docs/performance.md"

// BenchmarkCairn measures everything that has a goal. A missed goal is reported and fails nothing: what a machine can do on a bad day is not a
// property of the code. CAIRN_BENCH_PAGE=write writes the page, and =compare fails if a ratio is far below that on the page.
func BenchmarkCairn(b *testing.B) {
	r := &report{}
	b.Run("etcd", r.etcd)
	b.Run("disk", r.disk)
	b.Run("log", r.log)
	b.Run("api", r.api)
	b.Run("batch", r.batch)
	b.Run("watchers", r.watchers)
	b.Run("idle-actor", r.idleActor)
	b.Run("webdav", r.webdav)
	b.Run("nbd", r.nbd)
	b.Run("stream", r.stream)
	b.Run("failover", r.failover)
	b.Run("takeover", r.takeover)
	b.Run("fleet", r.fleet)
	b.Run("restart", r.restart)
	b.Run("zone", r.zone)
	b.Run("size", r.size)
	b.Run("soak", r.soak)
	switch mode := os.Getenv("CAIRN_BENCH_PAGE"); {
	case b.Failed():
	case mode == "write":
		check(b, os.WriteFile("../../docs/images/cost.svg", []byte(plot(r.curves)), 0o644))
		check(b, os.WriteFile(pageFile, []byte(r.page(processor(b))), 0o644))
	case mode == "compare":
		page, err := os.ReadFile(pageFile)
		check(b, err)
		for _, loss := range r.losses(string(page)) {
			b.Error(loss)
		}
	}
}

// disk is what one durable write of 512 bytes takes, without anything else.
func (r *report) disk(b *testing.B) {
	file, err := os.Create(filepath.Join(b.TempDir(), "file"))
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	block := make([]byte, 512)
	result, err := load(b.Context(), 1, 2000, func(context.Context, int) error {
		if _, err := file.Write(block); err != nil {
			return err
		}
		return unix.Fdatasync(int(file.Fd()))
	})
	if err != nil {
		b.Fatal(err)
	}
	r.result(row{what: "the disk: append of 512 bytes and fdatasync", figures: []float64{milliseconds(result.p50)}, unit: "ms"})
}

// Clients at once, and calls in all, of the measurements.
const (
	many       = 128
	writesOne  = 400
	writesMany = 4000
	readsOne   = 4000
	readsMany  = 30_000
)

// lab is everything that the measurements of the API need.
type lab struct {
	echo    cairnv1.ShareServiceClient
	raw     func(ctx context.Context, n int) error
	cluster *inProcess
	leader  *client.Client
}

// kept is a share that stays, for reads.
const kept = "kept"

func newLab(b *testing.B) *lab {
	b.Helper()
	l := &lab{cluster: newInProcess(b, tempDir(b, "cluster"))}
	l.leader = l.cluster.leader()
	made, err := l.leader.Shares().CreateShare(b.Context(), &cairnv1.CreateShareRequest{Name: kept, Size: 1 << 20, Type: shareType})
	if err != nil {
		b.Fatal(err)
	}
	l.cluster.await("the share to be available", func(ctx context.Context) (bool, error) {
		answer, err := l.leader.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: kept})
		made.Share = answer.GetShare()
		return answer.GetShare().GetStatus() == string(cairn.StatusAvailable), err
	})
	l.echo = newEcho(b, made.GetShare())
	l.raw = newRawRaft(b, tempDir(b, "raft")).applier(sampleCommand(b))
	return l
}

// sampleCommand has the size that a CreateShare has in the log.
func sampleCommand(b *testing.B) []byte {
	b.Helper()
	data := fsm.Encode(fsm.Meta{Token: "01900000-0000-7000-8000-000000000000", At: time.Now().UnixNano(), Actor: "user/admin"}, &fsm.CreateShare{
		Share: cairn.Share{
			ID: "01900000-0000-7000-8000-000000000000", Project: cairn.DefaultProject, Name: "round-1-1000",
			Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: shareType, Size: 1 << 20,
		},
		Replicas: []fsm.Placement{{ID: "01900000-0000-7000-8000-000000000000", Pool: "01900000-0000-7000-8000-000000000000/data"}},
	})
	return data
}

// turns measures several things, one after the other, in every round, and returns the samples of each.
func turns(b *testing.B, clients, calls int, prepare func(), things ...thing) [][]sample {
	b.Helper()
	samples := make([][]sample, len(things))
	for round := range rounds {
		prepare()
		for i, thing := range things {
			call := thing(round)
			runtime.GC() // what an earlier turn left behind is not this one's to clear away
			if _, err := load(b.Context(), clients, calls/10, func(ctx context.Context, n int) error { return call(ctx, -n) }); err != nil {
				b.Fatal(err)
			}
			result, err := load(b.Context(), clients, calls, func(ctx context.Context, n int) error { return call(ctx, n+1) })
			if err != nil {
				b.Fatal(err)
			}
			samples[i] = append(samples[i], result)
		}
	}
	return samples
}

// thing is what is measured: the call of a round. The numbers of warm-up calls are 0 and less, the others more than 0.
type thing func(round int) func(ctx context.Context, n int) error

// always is a thing that is the same in every round.
func always(call func(ctx context.Context, n int) error) thing {
	return func(int) func(ctx context.Context, n int) error { return call }
}

func (r *report) api(b *testing.B) {
	l := newLab(b)
	b.Run("create-1-client", func(b *testing.B) { r.createOne(b, l) })
	b.Run("create-128-clients", func(b *testing.B) { r.createMany(b, l) })
	b.Run("get-1-client", func(b *testing.B) { r.get(b, l, 1, readsOne) })
	b.Run("get-128-clients", func(b *testing.B) { r.get(b, l, many, readsMany) })
	b.Run("get-after-write", func(b *testing.B) { r.getAfterWrite(b, l) })
}

// createOne compares the latency of a committed CreateShare with the sum of what it is made of.
func (r *report) createOne(b *testing.B, l *lab) {
	echo := func(ctx context.Context, _ int) error {
		_, err := l.echo.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: "round-1-1000", Size: 1 << 20, Type: shareType})
		return err
	}
	samples := turns(b, 1, writesOne, func() { l.cluster.clear(kept) },
		always(echo), always(l.raw), func(round int) func(context.Context, int) error { return create(l.leader, fmt.Sprintf("one%d", round)) })
	one := row{
		what: "committed creation, 1 client: time against an echo plus raw Raft", unit: "×", goal: atMost(1.25), why: "changes-with-one-client",
		detail: fmt.Sprintf("%v; echo: %v; raw Raft: %v", median(samples[2]), median(samples[0]), median(samples[1])),
	}
	for i := range rounds {
		one.figures = append(one.figures, float64(samples[2][i].p50)/float64(samples[0][i].p50+samples[1][i].p50))
	}
	r.result(one)
}

func (r *report) createMany(b *testing.B, l *lab) {
	calls := min(writesMany, mostShares(b))
	samples := turns(b, many, calls, func() { l.cluster.clear(kept) },
		always(l.raw), func(round int) func(context.Context, int) error {
			return create(l.leader, fmt.Sprintf("many%d", round))
		})
	r.result(versus("committed creation, "+clientsText(many), samples[1], "raw Raft", samples[0]))
}

// get compares a linearizable read, of the leader and of any server, with an echo of the same answer.
func (r *report) get(b *testing.B, l *lab, clients, calls int) {
	read := func(shares cairnv1.ShareServiceClient) func(ctx context.Context, _ int) error {
		return func(ctx context.Context, _ int) error {
			_, err := shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: kept})
			return err
		}
	}
	samples := turns(b, clients, calls, func() {}, always(read(l.echo)), always(read(l.leader.Shares())), always(read(l.cluster.all.Shares())))
	for i, where := range []string{"the leader", "any node"} {
		one := versus(fmt.Sprintf("linearizable get at %s, %s", where, clientsText(clients)), samples[i+1], "an echo", samples[0])
		if clients == 1 {
			one.goal, one.why = atLeast([]float64{0.6, 0.4}[i]), "reads-with-one-client"
		}
		r.result(one)
	}
}

// getAfterWrite changes a share through the leader and reads it through a follower, which has to hear of the commit first.
func (r *report) getAfterWrite(b *testing.B, l *lab) {
	follower := l.cluster.follower()
	var reads []float64
	result, err := load(b.Context(), 1, rounds*writesOne, func(ctx context.Context, n int) error {
		_, err := l.leader.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: kept, SetMetadata: map[string]string{"n": strconv.Itoa(n)}})
		if err != nil {
			return err
		}
		began := time.Now()
		answer, err := follower.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: kept})
		reads = append(reads, milliseconds(time.Since(began)))
		if err == nil && answer.GetShare().GetMetadata()["n"] != strconv.Itoa(n) {
			return fmt.Errorf("stale read: %v, want n=%d", answer.GetShare().GetMetadata(), n)
		}
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	r.result(row{
		what: "get at a follower right after a change", figures: each(slices.Collect(slices.Chunk(reads, writesOne)), middle), unit: "ms", goal: atMost(1),
		detail: "both calls: " + result.String(),
	})
}

// idleActors is how many actors there are that have nothing to do.
const idleActors = 100_000

// sleeper is an actor that has nothing to do for an hour.
type sleeper struct{ passes *atomic.Int64 }

// Reconcile implements actors.Actor.
func (s sleeper) Reconcile(context.Context, string) (actors.Outcome, error) {
	s.passes.Add(1)
	return actors.Outcome{Again: time.Hour}, nil
}

func (r *report) idleActor(b *testing.B) {
	var passes atomic.Int64
	runtime := actors.New(actors.Config{})
	runtime.Handle(cairn.KindReplica, sleeper{&passes})
	heap, goroutines := memory()
	for i := range idleActors {
		runtime.Wake(actors.Key{Kind: cairn.KindReplica, ID: fmt.Sprintf("01900000-0000-7000-8000-%012x", i)})
	}
	err := local.Await(b.Context(), "idle actors", func(context.Context) (bool, error) {
		stats := runtime.Stats()
		return passes.Load() == idleActors && stats.Running == 0 && stats.Queued == 0, nil
	})
	if err != nil {
		b.Fatal(err)
	}
	heapAfter, goroutinesAfter := memory()
	bytes, more := (heapAfter-heap)/idleActors, goroutinesAfter-goroutines
	r.result(row{what: "idle actor", figures: []float64{bytes}, unit: "bytes", goal: atMost(200), detail: fmt.Sprintf("%d of them add %.0f goroutines", idleActors, max(0, more))})
	if err := runtime.Close(b.Context()); err != nil {
		b.Fatal(err)
	}
}

// memory is the live heap in bytes, and the number of goroutines.
func memory() (heap, goroutines float64) {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc), float64(runtime.NumGoroutine())
}

// kills is how many leaders are killed.
const kills = 10

// failover kills the leader of three real server processes with SIGKILL, and takes the time until the first write that began
// after it is committed.
func (r *report) failover(b *testing.B) {
	c, ctx := newServers(b, "10GiB"), b.Context()
	if _, err := c.Run(ctx, "share", "create", "bench", "--size", "1GiB"); err != nil {
		b.Fatal(err)
	}
	var took []time.Duration
	for range kills {
		f, err := c.KillLeader(ctx, "bench")
		if err != nil {
			b.Fatal(err)
		}
		took = append(took, f.Took)
		if err := c.Revive(ctx, f.Old); err != nil {
			b.Fatal(err)
		}
	}
	r.result(row{
		what: "kill -9 of the leader to the next committed change", figures: each(took, time.Duration.Seconds), unit: "s", goal: atMost(1),
		detail: "heartbeat time-out: " + consensusHeartbeat().String(),
	})
}
