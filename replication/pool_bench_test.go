package replication

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
)

// poolPair is the source and destination pool of a replication benchmark.
type poolPair struct {
	from, to pool
	// pipe returns a shell command that transfers the snapshot at root with the native tools alone,
	// and flushes it. cleanup returns a command that deletes that copy.
	pipe, cleanup func(root string) string
}

type pool interface {
	drivers.Pool
	drivers.Snapshotter
	drivers.Sender
	drivers.Receiver
}

// benchmarkTransfer measures the complete transfer of a snapshot: the sending driver, the stream
// with mutual TLS and checksums, and the receiving driver. Each round also runs the drivers alone,
// and the native tools through a local pipe. The metrics are:
//
//   - ratio: throughput relative to the pipe. It is the median of the per-round ratios, so that
//     noise within a round affects both sides.
//   - drivers-ratio: the same for the drivers alone.
//   - cpu-s/GiB and tools-cpu-s/GiB: CPU time of this process (both nodes) and of the tools.
//   - idle-ms: the time that the drivers need to find that nothing has changed.
func (d *poolPair) benchmarkTransfer(b *testing.B, size int) {
	ctx := b.Context()
	object, err := d.from.Create(ctx, drivers.CreateSpec{ID: "s1-n1", Epoch: 1, Size: 1 << 30})
	must(b, err)
	must(b, os.WriteFile(filepath.Join(object.Root, "large"), randomBytes(size/2), 0o644))
	for n := range size / 2 / (64 << 10) {
		must(b, os.WriteFile(filepath.Join(object.Root, fmt.Sprint("small-", n)), randomBytes(64<<10), 0o644))
	}
	snap, err := d.from.CreateSnapshot(ctx, "s1-n1", 1, "snap")
	must(b, err)
	unix.Sync()
	send := func(ctx context.Context, w io.Writer) error {
		return d.from.Send(ctx, "s1-n1", drivers.SendSpec{Snapshot: "snap"}, w)
	}
	receive := func(r io.Reader) error {
		return d.to.Receive(ctx, drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "s1-n2", Epoch: 1, Size: 1 << 30}, Snapshot: "snap"}, r)
	}
	l := newTestCluster(b)
	client := l.newClient("n2", "n1", l.startServer("n1", newSourceFromSendFunc(send)))
	var stream, pipe, idle, own, tools time.Duration
	var ratios, alone []float64
	for b.Loop() {
		busy, children := cpuTime(b, unix.RUSAGE_SELF), cpuTime(b, unix.RUSAGE_CHILDREN)
		streamed := measureDuration(b, func() error {
			_, err := client.Pull(ctx, "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error { return receive(r) })
			return err
		})
		own += cpuTime(b, unix.RUSAGE_SELF) - busy
		tools += cpuTime(b, unix.RUSAGE_CHILDREN) - children
		idle += measureDuration(b, func() error { return d.simulateNoChangePull(ctx) })
		d.deleteReceivedReplica(b)
		driven := measureDuration(b, func() error {
			r, w := io.Pipe()
			go func() { w.CloseWithError(send(ctx, w)) }()
			return receive(r)
		})
		d.deleteReceivedReplica(b)
		piped := measureDuration(b, func() error { return runCommand("sh", "-c", d.pipe(snap.Root)) })
		must(b, runCommand("sh", "-c", d.cleanup(snap.Root)))
		stream, pipe = stream+streamed, pipe+piped
		ratios, alone = append(ratios, piped.Seconds()/streamed.Seconds()), append(alone, piped.Seconds()/driven.Seconds())
	}
	total := float64(b.N) * float64(size) / (1 << 20)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(total/stream.Seconds(), "MiB/s")
	b.ReportMetric(total/pipe.Seconds(), "pipe-MiB/s")
	slices.Sort(ratios)
	slices.Sort(alone)
	b.Logf("ratios: %.2f, of the drivers alone: %.2f", ratios, alone)
	b.ReportMetric(ratios[len(ratios)/2], "ratio")
	b.ReportMetric(alone[len(alone)/2], "drivers-ratio")
	b.ReportMetric(own.Seconds()/total*1024, "cpu-s/GiB")
	b.ReportMetric(tools.Seconds()/total*1024, "tools-cpu-s/GiB")
	b.ReportMetric(idle.Seconds()*1000/float64(b.N), "idle-ms")
}

// simulateNoChangePull performs the driver calls that both nodes make for a pull that finds no
// changes.
func (d *poolPair) simulateNoChangePull(ctx context.Context) error {
	if _, err := d.from.Stat(ctx, "s1-n1"); err != nil {
		return err
	}
	if _, err := d.to.Stat(ctx, "s1-n2"); err != nil {
		return err
	}
	changed, err := d.from.Changed(ctx, "s1-n1", "snap")
	if err == nil && changed != 0 {
		err = fmt.Errorf("%d bytes changed in an untouched replica", changed)
	}
	if err == nil {
		_, err = d.to.Changed(ctx, "s1-n2", "snap")
	}
	return err
}

// deleteReceivedReplica deletes the received snapshot and its replica.
func (d *poolPair) deleteReceivedReplica(b *testing.B) {
	b.Helper()
	must(b, d.to.DeleteSnapshot(b.Context(), "s1-n2", 1, "snap"))
	must(b, d.to.Delete(b.Context(), "s1-n2", 1))
}

func measureDuration(b *testing.B, do func() error) time.Duration {
	b.Helper()
	start := time.Now()
	must(b, do())
	return time.Since(start)
}

func runCommand(command ...string) error {
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command[0], err, strings.TrimSpace(string(out)))
	}
	return nil
}
