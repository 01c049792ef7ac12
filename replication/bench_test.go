package replication

import (
	"context"
	"crypto/sha256"
	"io"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// writeSize is the size of a driver's writes. The output of a command such as zfs send arrives in
// pieces of the pipe buffer's size.
const writeSize = 64 << 10

func newZeroSource(size int64) fakeSource {
	return newSourceFromSendFunc(func(_ context.Context, w io.Writer) error { return writeZeros(w, size) })
}

func writeZeros(w io.Writer, size int64) error {
	for piece := make([]byte, writeSize); size > 0; size -= int64(len(piece)) {
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	return nil
}

// BenchmarkStream measures a stream between two nodes in this process, over mutual TLS on loopback.
// The baseline is a pipe between two goroutines with one SHA-256 pass.
func BenchmarkStream(b *testing.B) {
	const size = 256 << 20
	l := newTestCluster(b)
	client := l.newClient("n2", "n1", l.startServer("n1", newZeroSource(size)))
	var local, remote, cpu time.Duration
	for b.Loop() {
		start := time.Now()
		r, w := io.Pipe()
		go func() { w.CloseWithError(writeZeros(w, size)) }()
		_, err := io.CopyBuffer(struct{ io.Writer }{sha256.New()}, r, make([]byte, writeSize))
		must(b, err)
		local += time.Since(start)

		start, busy := time.Now(), cpuTime(b, unix.RUSAGE_SELF)
		_, err = client.Pull(b.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
			_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, r, make([]byte, writeSize))
			return err
		})
		must(b, err)
		remote += time.Since(start)
		cpu += cpuTime(b, unix.RUSAGE_SELF) - busy
	}
	total := float64(size) * float64(b.N) / (1 << 20)
	b.ReportMetric(total/remote.Seconds(), "MiB/s")
	b.ReportMetric(total/local.Seconds(), "pipe-MiB/s")
	b.ReportMetric(local.Seconds()/remote.Seconds(), "ratio")
	// CPU time covers sender and receiver, and is independent of other processes.
	b.ReportMetric(cpu.Seconds()/total*1024, "cpu-s/GiB")
	b.ReportMetric(0, "ns/op")
}

// cpuTime returns the CPU time of this process (RUSAGE_SELF) or of its terminated children
// (RUSAGE_CHILDREN).
func cpuTime(b *testing.B, who int) time.Duration {
	var usage unix.Rusage
	must(b, unix.Getrusage(who, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkCallLatencyDuringStream measures the latency of a small call during a stream, on a
// separate connection and on the stream's connection.
func BenchmarkCallLatencyDuringStream(b *testing.B) {
	l := newTestCluster(b)
	served := newZeroSource(1 << 50)
	served.states = func([]cairn.ReplicaID) []replica.SyncState { return nil }
	h := l.startServer("n1", served)
	for name, shared := range map[string]bool{"own": false, "shared": true} {
		b.Run(name, func(b *testing.B) {
			streams := l.newDialer("n2", map[cairn.NodeID]*testServer{"n1": h})
			calls := streams
			if !shared {
				calls = l.newDialer("n2", map[cairn.NodeID]*testServer{"n1": h})
			}
			conn, err := calls(b.Context(), "n1")
			must(b, err)
			ctx, cancel := context.WithCancel(b.Context())
			var pulling sync.WaitGroup
			defer pulling.Wait()
			defer cancel()
			running := make(chan struct{})
			pulling.Go(func() {
				_, _ = NewClient(streams, 0).Pull(ctx, "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
					close(running)
					_, err := io.Copy(io.Discard, r)
					return err
				})
			})
			receiveOrFail(b, "the stream begins", running)
			ask := peerv1.NewReplicationServiceClient(conn)
			var worst time.Duration
			for b.Loop() {
				start := time.Now()
				_, err := ask.GetSyncStates(ctx, &peerv1.GetSyncStatesRequest{}, grpc.WaitForReady(true))
				must(b, err)
				worst = max(worst, time.Since(start))
			}
			b.ReportMetric(float64(worst.Microseconds()), "worst-µs")
		})
	}
}

// liveHeapBytes returns the heap size after a garbage collection.
func liveHeapBytes() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
