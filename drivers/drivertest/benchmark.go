package drivertest

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// BenchmarkRounds measures one replication round after a 1 MiB write to a 10 GiB volume: taking a
// snapshot, sending it, and receiving it on the same pool. The metric "x16MiB" is the time for a
// volume with dataSize bytes of data relative to one with 16 MiB. Ideally that ratio is 1.
func BenchmarkRounds(b *testing.B, p drivers.Pool, dataSize int64) {
	var baseline time.Duration
	for i, size := range []int64{16 << 20, dataSize} {
		b.Run(cairn.FormatSize(size), func(b *testing.B) {
			r := newReplicationBench(b, p, i, size)
			var spent time.Duration
			for b.Loop() {
				spent += r.timeReplicationRound()
			}
			each := spent / time.Duration(b.N)
			if i == 0 {
				baseline = each
			}
			b.ReportMetric(float64(each.Microseconds())/1000, "round-ms")
			b.ReportMetric(float64(each)/float64(baseline), "x16MiB")
			b.ReportMetric(float64(r.sent)/float64(b.N)/(1<<20), "sent-MiB")
		})
	}
}

// replicationBench holds the source and destination volumes of BenchmarkRounds.
type replicationBench struct {
	*testing.B
	p         drivers.Pool
	from, to  cairn.ReplicaID
	root      string
	snapshots int // number of snapshots taken so far
	sent      int64
	random    *rand.ChaCha8
}

func newReplicationBench(b *testing.B, p drivers.Pool, n int, size int64) *replicationBench {
	r := &replicationBench{B: b, p: p, from: cairn.ReplicaID(fmt.Sprint("from", n)), to: cairn.ReplicaID(fmt.Sprint("to", n)), random: rand.NewChaCha8([32]byte{byte(n)})}
	object, err := p.Create(b.Context(), r.createSpec(r.from))
	failOnError(r, err)
	r.root = object.Root
	b.Cleanup(r.deleteVolumes)
	r.writeRandom(0, size)
	r.snapshotAndSend("")
	return r
}

func (r *replicationBench) createSpec(id cairn.ReplicaID) drivers.CreateSpec {
	return drivers.CreateSpec{ID: id, Epoch: 1, Size: 10 * gib, Format: cairn.FormatBlock}
}

func (r *replicationBench) writeRandom(at, size int64) {
	f, err := os.OpenFile(r.root, os.O_WRONLY, 0)
	failOnError(r, err)
	_, err = io.CopyN(io.NewOffsetWriter(f, at), r.random, size)
	failOnError(r, err)
	failOnError(r, f.Sync())
	failOnError(r, f.Close())
}

func nthSnapshotID(n int) cairn.SnapshotID { return cairn.SnapshotID(fmt.Sprint("s", n)) }

// timeReplicationRound writes 1 MiB to the source volume and returns how long replicating the
// change takes.
func (r *replicationBench) timeReplicationRound() time.Duration {
	r.writeRandom(int64(r.snapshots%16)<<20, 1<<20)
	base, started := nthSnapshotID(r.snapshots), time.Now()
	r.snapshotAndSend(base)
	took := time.Since(started)
	for _, id := range []cairn.ReplicaID{r.from, r.to} {
		failOnError(r, r.p.(drivers.Snapshotter).DeleteSnapshot(r.Context(), id, 1, base))
	}
	return took
}

// snapshotAndSend takes a snapshot of the source volume and sends it to the destination.
func (r *replicationBench) snapshotAndSend(base cairn.SnapshotID) {
	r.snapshots++
	snap := nthSnapshotID(r.snapshots)
	_, err := r.p.(drivers.Snapshotter).CreateSnapshot(r.Context(), r.from, 1, snap)
	failOnError(r, err)
	in, out := io.Pipe()
	failed := make(chan error, 1)
	go func() {
		err := r.p.(drivers.Sender).Send(r.Context(), r.from, drivers.SendSpec{Snapshot: snap, Base: base, Version: drivers.StreamVersion(r.p)}, countingWriter{out, &r.sent})
		failed <- out.CloseWithError(err)
	}()
	failOnError(r, r.p.(drivers.Receiver).Receive(r.Context(), drivers.ReceiveSpec{CreateSpec: r.createSpec(r.to), Snapshot: snap, Base: base}, in))
	failOnError(r, <-failed)
	if base == "" {
		r.sent = 0
	}
}

func (r *replicationBench) deleteVolumes() {
	ctx := context.WithoutCancel(r.Context())
	for _, id := range []cairn.ReplicaID{r.from, r.to} {
		failOnError(r, r.p.(drivers.Snapshotter).DeleteSnapshot(ctx, id, 1, nthSnapshotID(r.snapshots)))
		failOnError(r, r.p.Delete(ctx, id, 1))
	}
}

// countingWriter adds the number of bytes written to *n.
type countingWriter struct {
	io.Writer
	n *int64
}

func (c countingWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	*c.n += int64(n)
	return n, err
}
