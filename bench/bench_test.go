package bench

import (
	"context"
	"fmt"
	"os"
	"os/exec"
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

// BenchmarkCairn measures everything that has a target, each beside its limit, and prints a table. A target that is missed is
// reported and fails nothing: what a machine can do on a bad day is no property of the code.
func BenchmarkCairn(b *testing.B) {
	r := &report{}
	b.Run("disk", r.disk)
	b.Run("api", r.api)
	b.Run("idle-actor", r.idleActor)
	b.Run("failover", r.failover)
	b.Run("takeover", r.takeover)
	b.Run("upload", r.upload)
	b.Run("fleet", r.fleet)
	b.Run("soak", r.soak)
	r.print(os.Stdout)
}

// once tells the framework that the benchmark has done its work: what counts is in the metrics.
func once(b *testing.B, metrics map[string]float64) {
	b.ReportMetric(0, "ns/op")
	for name, value := range metrics {
		b.ReportMetric(value, name)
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
	r.probe("append 512 B and fdatasync", result.String())
	once(b, map[string]float64{"syncs/s": result.perSecond})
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
	limits := make([]sample, rounds)
	for i := range limits {
		limits[i].p50 = samples[0][i].p50 + samples[1][i].p50
	}
	ratio := ratioOf(samples[2], limits, func(s sample) float64 { return float64(s.p50) })
	result := median(samples[2])
	r.probe("gRPC echo over mTLS, clients: 1", median(samples[0]).String())
	r.probe("raw Raft Apply on 3 members, clients: 1", median(samples[1]).String())
	r.result(row{
		what: "committed CreateShare, clients: 1", value: result.String(), limit: fmt.Sprintf("echo + Apply: p50 %v", median(limits).p50.Round(time.Microsecond)),
		ratio: fmt.Sprintf("%.2fx", ratio), target: "at most 2x", met: ratio <= 2,
	})
	once(b, map[string]float64{"p50-us": float64(result.p50.Microseconds()), "of-limit": ratio})
}

func (r *report) createMany(b *testing.B, l *lab) {
	calls := min(writesMany, mostShares(b))
	samples := turns(b, many, calls, func() { l.cluster.clear(kept) },
		always(l.raw), func(round int) func(context.Context, int) error {
			return create(l.leader, fmt.Sprintf("many%d", round))
		})
	ratio := ratioOf(samples[1], samples[0], rate)
	limit, result := median(samples[0]), median(samples[1])
	r.probe(fmt.Sprintf("raw Raft Apply on 3 members, clients: %d", many), limit.String())
	r.result(row{
		what: fmt.Sprintf("committed CreateShare, clients: %d", many), value: result.String(), limit: fmt.Sprintf("Apply: %.0f/s", limit.perSecond),
		ratio: fmt.Sprintf("%.2fx", ratio), target: "at least 0.5x", met: ratio >= 0.5,
	})
	once(b, map[string]float64{"creates/s": result.perSecond, "of-limit": ratio})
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
	limit := median(samples[0])
	r.probe(fmt.Sprintf("gRPC echo over mTLS, clients: %d", clients), limit.String())
	metrics := map[string]float64{}
	for i, which := range []string{"leader", "any-server"} {
		ratio := ratioOf(samples[i+1], samples[0], rate)
		one := row{
			what: fmt.Sprintf("linearizable GetShare of %s, clients: %d", which, clients), value: median(samples[i+1]).String(),
			limit: fmt.Sprintf("echo: %.0f/s", limit.perSecond), ratio: fmt.Sprintf("%.2fx", ratio),
		}
		if clients > 1 || which == "leader" { // README.md says why one client of any server has no target
			one.target, one.met = "at least 0.5x", ratio >= 0.5
		}
		r.result(one)
		metrics[which+"-of-limit"] = ratio
	}
	once(b, metrics)
}

// getAfterWrite changes a share through the leader and reads it through a follower, which has to hear of the commit first.
func (r *report) getAfterWrite(b *testing.B, l *lab) {
	follower := l.cluster.follower()
	var reads []time.Duration
	result, err := load(b.Context(), 1, writesOne, func(ctx context.Context, n int) error {
		_, err := l.leader.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: kept, SetMetadata: map[string]string{"n": strconv.Itoa(n)}})
		if err != nil {
			return err
		}
		began := time.Now()
		answer, err := follower.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: kept})
		reads = append(reads, time.Since(began))
		if err == nil && answer.GetShare().GetMetadata()["n"] != strconv.Itoa(n) {
			return fmt.Errorf("stale read: %v, want n=%d", answer.GetShare().GetMetadata(), n)
		}
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	slices.Sort(reads)
	read := reads[len(reads)/2]
	r.result(row{what: "UpdateShare of leader, then GetShare of a follower, clients: 1", value: result.String()})
	r.result(row{what: "that GetShare alone", value: "p50 " + read.Round(time.Microsecond).String()})
	once(b, map[string]float64{"p50-us": float64(result.p50.Microseconds()), "read-p50-us": float64(read.Microseconds())})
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
	r.result(row{
		what: fmt.Sprintf("idle actor, of %d", idleActors), value: fmt.Sprintf("%.0f B", bytes), target: "less than 200 B", met: bytes < 200,
	})
	r.result(row{
		what: fmt.Sprintf("goroutines of %d idle actors", idleActors), value: fmt.Sprintf("%.0f", more), target: "none of their own", met: more <= 1,
	})
	once(b, map[string]float64{"B/actor": bytes, "goroutines": more})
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
	dir := b.TempDir()
	binary := filepath.Join(dir, "cairn")
	if out, err := exec.Command("go", "build", "-o", binary, "../cmd/cairn").CombinedOutput(); err != nil {
		b.Fatalf("build of cairn: %v\n%s", err, out)
	}
	c, err := local.New(local.Config{Dir: dir, Executable: binary, PoolSize: "10GiB"})
	if err != nil {
		b.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			b.Error(err)
		}
	}()
	ctx := b.Context()
	if err := c.Start(ctx, 3); err != nil {
		b.Fatal(err)
	}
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
	slices.Sort(took)
	middle := (took[kills/2-1] + took[kills/2]) / 2
	r.result(row{
		what:  fmt.Sprintf("kill -9 of the leader to the next committed write, median of %d", kills),
		value: fmt.Sprintf("%v (%v to %v)", middle.Round(time.Millisecond), took[0].Round(time.Millisecond), took[kills-1].Round(time.Millisecond)),
		limit: "heartbeat time-out: " + consensusHeartbeat().String(), target: "less than 1 s", met: middle < time.Second,
	})
	once(b, map[string]float64{"ms": float64(middle.Milliseconds())})
}
