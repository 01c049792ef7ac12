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

const resultsFile = "../results.md"

// BenchmarkCairn runs all benchmarks. A missed goal is reported but does not fail the run, because
// results depend on the machine and its load. CAIRN_BENCH_PAGE=write writes results.md.
// CAIRN_BENCH_PAGE=update replaces only the measured rows, each as soon as it is complete.
// CAIRN_BENCH_PAGE=compare fails if a ratio is far below the one on that page.
// CAIRN_BENCH_PAGE=key writes the key figures, which this run must all have measured.
func BenchmarkCairn(b *testing.B) {
	r, processor := &report{}, cpuModelName(b)
	if os.Getenv("CAIRN_BENCH_PAGE") == "update" {
		r.onRow = func(one row) {
			page, err := os.ReadFile(resultsFile)
			if err == nil && !slices.Contains(keyTitles(), one.title) {
				err = os.WriteFile(resultsFile, []byte(updateResults(string(page), one, processor)), 0o644)
			}
			if err != nil {
				b.Error(err)
			}
		}
	}
	b.Run("etcd", r.benchAgainstEtcd)
	b.Run("disk", r.benchDisk)
	b.Run("log", r.benchRaftLog)
	b.Run("api", r.benchAPI)
	b.Run("manila", r.benchManila)
	b.Run("batch", r.benchBatchCreate)
	b.Run("watchers", r.benchWatchers)
	b.Run("idle-actor", r.benchIdleActors)
	b.Run("webdav", r.benchWebDAV)
	b.Run("nbd", r.benchNBD)
	b.Run("nvme", r.benchNVMe)
	b.Run("mirrors", r.benchMirrors)
	b.Run("mirrored-share", r.benchMirroredShares)
	b.Run("stream", r.benchReplicationStream)
	b.Run("snapshots", r.benchSnapshots)
	b.Run("failover", r.benchLeaderFailover)
	b.Run("takeover", r.benchTakeover)
	b.Run("fleet", r.benchManySharesFailover)
	b.Run("restart", r.benchRestart)
	b.Run("zone", r.benchZoneFailure)
	b.Run("size", r.benchStateSize)
	b.Run("soak", r.benchSoak)
	switch mode := os.Getenv("CAIRN_BENCH_PAGE"); {
	case b.Failed():
	case mode == "write":
		mustSucceed(b, os.WriteFile("../cost.svg", []byte(plotSVG(r.curves)), 0o644))
		mustSucceed(b, os.WriteFile(resultsFile, []byte(r.renderResults(processor)), 0o644))
	case mode == "key":
		page, err := r.renderKeyFigures(processor)
		mustSucceed(b, err)
		mustSucceed(b, os.WriteFile(keyFiguresFile, []byte(page), 0o644))
	case mode == "compare":
		page, err := os.ReadFile(resultsFile)
		mustSucceed(b, err)
		for _, regression := range r.findRegressions(string(page)) {
			b.Error(regression)
		}
	}
}

// benchDisk measures one durable 512-byte append to a plain file, as a baseline.
func (r *report) benchDisk(b *testing.B) {
	file, err := os.Create(filepath.Join(b.TempDir(), "file"))
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	block := make([]byte, 512)
	result, err := runLoad(b.Context(), 1, 2000, func(context.Context, int) error {
		if _, err := file.Write(block); err != nil {
			return err
		}
		return unix.Fdatasync(int(file.Fd()))
	})
	if err != nil {
		b.Fatal(err)
	}
	r.addRow(row{title: "the disk: append of 512 bytes and fdatasync", figures: []float64{toMilliseconds(result.p50)}, unit: "ms"})
}

// The number of concurrent clients, and the total number of calls in each measurement.
const (
	manyClients = 128
	writesOne   = 400
	writesMany  = 4000
	readsOne    = 4000
	readsMany   = 30_000
)

// apiFixture holds the cluster and the baselines for the API benchmarks.
type apiFixture struct {
	echo         cairnv1.ShareServiceClient
	rawRaftApply func(ctx context.Context, n int) error
	cluster      *inProcessCluster
	leader       *client.Client
}

// keptShare is the name of the share that read benchmarks use. It survives the cleanup between
// rounds.
const keptShare = "kept"

func newAPIFixture(b *testing.B) *apiFixture {
	b.Helper()
	l := &apiFixture{cluster: newInProcessCluster(b, tempDir(b, "cluster"))}
	l.leader = l.cluster.leaderClient()
	created, err := l.leader.Shares().CreateShare(b.Context(), &cairnv1.CreateShareRequest{Name: keptShare, Size: 1 << 20, Type: shareType})
	if err != nil {
		b.Fatal(err)
	}
	l.cluster.waitUntil("the share to be available", func(ctx context.Context) (bool, error) {
		response, err := l.leader.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: keptShare})
		created.Share = response.GetShare()
		return response.GetShare().GetStatus() == string(cairn.StatusAvailable), err
	})
	l.echo = startEchoServer(b, created.GetShare())
	l.rawRaftApply = newRawRaft(b, tempDir(b, "raft")).newApplyCall(sampleCommand(b))
	return l
}

// sampleCommand returns an encoded CreateShare command with a realistic log entry size.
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

// measureInterleaved measures each workload once per round, in order, and returns the samples of
// each workload.
func measureInterleaved(b *testing.B, clients, calls int, prepare func(), workloads ...workload) [][]sample {
	b.Helper()
	samples := make([][]sample, len(workloads))
	for round := range rounds {
		prepare()
		for i, newCall := range workloads {
			call := newCall(round)
			runtime.GC() // Do not charge this workload for the previous one's garbage.
			if _, err := runLoad(b.Context(), clients, calls/10, func(ctx context.Context, n int) error { return call(ctx, -n) }); err != nil {
				b.Fatal(err)
			}
			result, err := runLoad(b.Context(), clients, calls, func(ctx context.Context, n int) error { return call(ctx, n+1) })
			if err != nil {
				b.Fatal(err)
			}
			samples[i] = append(samples[i], result)
		}
	}
	return samples
}

// workload returns the function to benchmark in the given repetition (round). That function's
// argument n numbers the calls: n <= 0 during warm-up, and n > 0 while measuring.
type workload func(round int) func(ctx context.Context, n int) error

// newConstantWorkload returns a workload that makes the same call in every round.
func newConstantWorkload(call func(ctx context.Context, n int) error) workload {
	return func(int) func(ctx context.Context, n int) error { return call }
}

func (r *report) benchAPI(b *testing.B) {
	l := newAPIFixture(b)
	b.Run("create-1-client", func(b *testing.B) { r.benchCreateOneClient(b, l) })
	b.Run("create-128-clients", func(b *testing.B) { r.benchCreateManyClients(b, l) })
	b.Run("get-1-client", func(b *testing.B) { r.benchGetShare(b, l, 1, readsOne) })
	b.Run("get-128-clients", func(b *testing.B) { r.benchGetShare(b, l, manyClients, readsMany) })
	b.Run("get-after-write", func(b *testing.B) { r.benchGetAfterWrite(b, l) })
}

// benchCreateOneClient compares the latency of a committed CreateShare with the sum of a gRPC echo
// and a raw Raft commit.
func (r *report) benchCreateOneClient(b *testing.B, l *apiFixture) {
	echo := func(ctx context.Context, _ int) error {
		_, err := l.echo.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: "round-1-1000", Size: 1 << 20, Type: shareType})
		return err
	}
	samples := measureInterleaved(b, 1, writesOne, func() { l.cluster.deleteSharesExcept(keptShare) },
		newConstantWorkload(echo), newConstantWorkload(l.rawRaftApply), func(round int) func(context.Context, int) error {
			return newCreateShareCall(l.leader, fmt.Sprintf("one%d", round))
		})
	one := row{
		title: "committed creation, 1 client: time against an echo plus raw Raft", unit: "×", goal: goalAtMost(1.25), missAnchor: "changes-with-one-client",
		detail: fmt.Sprintf("%v; echo: %v; raw Raft: %v", medianSample(samples[2]), medianSample(samples[0]), medianSample(samples[1])),
	}
	for i := range rounds {
		one.figures = append(one.figures, float64(samples[2][i].p50)/float64(samples[0][i].p50+samples[1][i].p50))
	}
	r.addRow(one)
}

func (r *report) benchCreateManyClients(b *testing.B, l *apiFixture) {
	calls := min(writesMany, maxShares(b))
	samples := measureInterleaved(b, manyClients, calls, func() { l.cluster.deleteSharesExcept(keptShare) },
		newConstantWorkload(l.rawRaftApply), func(round int) func(context.Context, int) error {
			return newCreateShareCall(l.leader, fmt.Sprintf("many%d", round))
		})
	r.addRow(compareRates("committed creation, "+formatClientCount(manyClients), samples[1], "raw Raft", samples[0]))
}

// benchGetShare compares linearizable reads, at the leader and at any server, with a gRPC echo of
// the same response.
func (r *report) benchGetShare(b *testing.B, l *apiFixture, clients, calls int) {
	read := func(shares cairnv1.ShareServiceClient) func(ctx context.Context, _ int) error {
		return func(ctx context.Context, _ int) error {
			_, err := shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: keptShare})
			return err
		}
	}
	samples := measureInterleaved(b, clients, calls, func() {}, newConstantWorkload(read(l.echo)), newConstantWorkload(read(l.leader.Shares())), newConstantWorkload(read(l.cluster.anyServer.Shares())))
	for i, where := range []string{"the leader", "any node"} {
		one := compareRates(fmt.Sprintf("linearizable get at %s, %s", where, formatClientCount(clients)), samples[i+1], "an echo", samples[0])
		if clients == 1 {
			one.goal, one.missAnchor = goalAtLeast([]float64{0.6, 0.4}[i]), "reads-with-one-client"
		}
		r.addRow(one)
	}
}

// benchGetAfterWrite updates a share through the leader and reads it through a follower, which must
// learn of the commit first.
func (r *report) benchGetAfterWrite(b *testing.B, l *apiFixture) {
	follower := l.cluster.followerClient()
	var reads []float64
	result, err := runLoad(b.Context(), 1, rounds*writesOne, func(ctx context.Context, n int) error {
		_, err := l.leader.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: keptShare, SetMetadata: map[string]string{"n": strconv.Itoa(n)}})
		if err != nil {
			return err
		}
		began := time.Now()
		response, err := follower.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: keptShare})
		reads = append(reads, toMilliseconds(time.Since(began)))
		if err == nil && response.GetShare().GetMetadata()["n"] != strconv.Itoa(n) {
			return fmt.Errorf("stale read: %v, want n=%d", response.GetShare().GetMetadata(), n)
		}
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	r.addRow(row{
		title: "get at a follower right after a change", figures: mapToFloats(slices.Collect(slices.Chunk(reads, writesOne)), median), unit: "ms", goal: goalAtMost(1),
		detail: "both calls: " + result.String(),
	})
}

// idleActors is the number of actors that benchIdleActors creates.
const idleActors = 100_000

// idleActor is an actor that does no work and asks to run again in an hour.
type idleActor struct{ passes *atomic.Int64 }

// Reconcile implements actors.Actor.
func (s idleActor) Reconcile(context.Context, string) (actors.Outcome, error) {
	s.passes.Add(1)
	return actors.Outcome{Again: time.Hour}, nil
}

func (r *report) benchIdleActors(b *testing.B) {
	var passes atomic.Int64
	runtime := actors.New(actors.Config{})
	runtime.Handle(cairn.KindReplica, idleActor{&passes})
	heap, goroutines := measureMemory()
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
	heapAfter, goroutinesAfter := measureMemory()
	bytes, more := (heapAfter-heap)/idleActors, goroutinesAfter-goroutines
	r.addRow(row{title: "idle actor", figures: []float64{bytes}, unit: "bytes", goal: goalAtMost(200), detail: fmt.Sprintf("%d of them add %.0f goroutines", idleActors, max(0, more))})
	if err := runtime.Close(b.Context()); err != nil {
		b.Fatal(err)
	}
}

// measureMemory returns the live heap in bytes and the number of goroutines.
func measureMemory() (heap, goroutines float64) {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc), float64(runtime.NumGoroutine())
}

// leaderKills is the number of times that benchLeaderFailover kills the leader.
const leaderKills = 10

// benchLeaderFailover kills the leader of three server processes with SIGKILL, and measures the
// time until a write that started after the kill commits.
func (r *report) benchLeaderFailover(b *testing.B) {
	c, ctx := startFailoverCluster(b, "10GiB"), b.Context()
	if _, err := c.Run(ctx, "share", "create", "bench", "--size", "1GiB"); err != nil {
		b.Fatal(err)
	}
	var took []time.Duration
	for range leaderKills {
		f, err := c.KillLeader(ctx, "bench")
		if err != nil {
			b.Fatal(err)
		}
		took = append(took, f.Took)
		if err := c.Revive(ctx, f.Old); err != nil {
			b.Fatal(err)
		}
	}
	r.addRow(row{
		title: "kill -9 of the leader to the next committed change", figures: mapToFloats(took, time.Duration.Seconds), unit: "s", goal: goalAtMost(1),
		detail: "heartbeat time-out: " + heartbeatTimeout().String(),
	})
}
