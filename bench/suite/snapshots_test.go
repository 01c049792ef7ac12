package suite

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// snapshotBench measures what snapshots and replication cost on one file system.
type snapshotBench struct {
	report                      *report
	fs                          fileSystem
	files, volumeMiB, snapshots int
}

// sizeFromEnv returns the value of an environment variable, or full if it is unset.
func sizeFromEnv(b *testing.B, name string, minimum, full int) int {
	b.Helper()
	if os.Getenv(name) == "" {
		return full
	}
	n, err := strconv.Atoi(os.Getenv(name))
	if err != nil || n < minimum {
		b.Fatalf("%s: want a number of at least %d", name, minimum)
	}
	return n
}

func (r *report) benchSnapshots(b *testing.B) {
	if os.Getuid() != 0 {
		b.Skip("needs root, to mount ext4 and btrfs")
	}
	for _, fs := range []fileSystem{
		// Without these options, ext4 initializes itself in the background, which counts as writes.
		{name: "ext4", driver: "dir", mkfsOptions: []string{"-E", "lazy_itable_init=0,lazy_journal_init=0"}},
		{name: "btrfs", driver: "btrfs"},
	} {
		s := snapshotBench{
			report: r, fs: fs, files: sizeFromEnv(b, "CAIRN_BENCH_FILES", 100, 100_000),
			volumeMiB: sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 100, 10<<10), snapshots: sizeFromEnv(b, "CAIRN_BENCH_SNAPSHOTS", 2*snapshotSamples, 1000),
		}
		b.Run(fs.name, func(b *testing.B) {
			b.Run("share", s.benchShare)
			b.Run("volume", s.benchVolume)
			b.Run("random", s.benchRandomIO)
			b.Run("many", s.benchManySnapshots)
		})
	}
}

// addRow names the file system in the row. The goals apply to dir pools, and btrfs is their peer,
// except for the cost of many snapshots.
func (s snapshotBench) addRow(one row) {
	if s.fs.driver != "dir" {
		one.goal = goal{}
	}
	s.addRowWithGoal(one)
}

func (s snapshotBench) addRowWithGoal(one row) {
	one.title = s.fs.name + ": " + one.title
	s.report.addRow(one)
}

func (s snapshotBench) benchShare(b *testing.B) {
	s.benchDataset(b, func(b *testing.B, divisor int) (*poolCluster, dataset) {
		c := startPoolCluster(b, s.fs, 2, int64(s.files)*16<<10)
		return c, c.createFilledShare("bench", s.files/divisor)
	})
}

func (s snapshotBench) benchVolume(b *testing.B) {
	c, d := s.benchDataset(b, func(b *testing.B, divisor int) (*poolCluster, dataset) {
		c := startPoolCluster(b, s.fs, 2, int64(s.volumeMiB)*mib)
		return c, c.createFilledVolume("bench", s.volumeMiB/divisor).dataset
	})
	c.run("promotion", func() {
		s.addRow(row{title: "longest write during a planned promotion of " + d.description, unit: "s", goal: goalAtMost(1), figures: measureRounds(func() float64 {
			c.ensureStandby(d.name)
			return c.measureLongestWrite(d, func() {
				c.awaitTask(c.api.Replicas().PromoteShare(c.b.Context(), &cairnv1.PromoteShareRequest{Share: d.name}))
			}).Seconds()
		})})
	})
}

// benchDataset runs the benchmarks that shares and volumes have in common, and returns the dataset
// of full size. create starts a cluster and fills a dataset of the full size divided by divisor.
func (s snapshotBench) benchDataset(b *testing.B, create func(b *testing.B, divisor int) (*poolCluster, dataset)) (*poolCluster, dataset) {
	var small roundCosts
	b.Run("round-small", func(b *testing.B) {
		c, d := create(b, 10)
		small = c.measureReplicationRounds(d)
	})
	c, d := create(b, 1)
	c.run("pause", func() { s.benchPause(c, d) })
	c.run("round", func() { s.addReplicationRows(small, c.measureReplicationRounds(d)) })
	return c, d
}

// measureLongestWrite writes blocks one after the other while action runs, and once more after it.
// It returns the duration of the slowest write.
func (c *poolCluster) measureLongestWrite(d dataset, action func()) (longest time.Duration) {
	c.b.Helper()
	var isDone atomic.Bool
	defer isDone.Store(true) // action may end the benchmark.
	ctx, result, block := c.b.Context(), make(chan error, 1), randomData(blockSize)
	go func() {
		var err error
		for n, isLast := 0, false; err == nil && !isLast; n++ {
			isLast = isDone.Load()
			start := time.Now()
			err = d.write(n, block)
			longest = max(longest, time.Since(start))
			local.Pause(ctx, time.Millisecond)
		}
		result <- err
	}()
	action()
	isDone.Store(true)
	c.mustSucceed(<-result)
	return longest
}

// benchPause measures how long a writer waits for a snapshot, including the dataset's first.
func (s snapshotBench) benchPause(c *poolCluster, d dataset) {
	c.flushedMiB(c.getShare(d.name).GetReplicas()[0]) // Exclude the writeback of the set-up.
	var stalls, baseline, durations []float64
	for round := range rounds {
		baseline = append(baseline, toMilliseconds(c.measureLongestWrite(d, func() { local.Pause(c.b.Context(), 200*time.Millisecond) })))
		stalls = append(stalls, toMilliseconds(c.measureLongestWrite(d, func() {
			durations = append(durations, toMilliseconds(c.takeSnapshot(d.name, fmt.Sprint("s", round))))
		})))
	}
	s.addRow(row{
		title: "longest write during a snapshot of " + d.description, figures: stalls, unit: "ms", goal: goalAtMost(50), missAnchor: "snapshots",
		detail: fmt.Sprintf("without a snapshot: %s ms; the first snapshot takes %s ms, a later one %s ms",
			formatMeasurement(median(baseline)), formatMeasurement(durations[0]), formatMeasurement(median(durations[1:]))),
	})
	if pauses := c.loggedPauses(); len(pauses) > 0 {
		s.addRow(row{title: "pause that the server logs for a snapshot of " + d.description, figures: pauses, unit: "ms", goal: goalAtMost(50)})
	}
	for round := range rounds {
		c.awaitTask(c.api.Snapshots().DeleteSnapshot(c.b.Context(), &cairnv1.DeleteSnapshotRequest{Share: d.name, Snapshot: fmt.Sprint("s", round)}))
	}
}

// roundCosts holds the figures of each replication round.
type roundCosts struct {
	description           string
	activeMiB, standbyMiB []float64
	ms, cpuMs             []float64
}

// measureReplicationRounds repeatedly changes 1 MiB and waits until the standby has the change.
// Bytes and CPU time cover everything from one change to the next, so they include the change
// itself and the deletion of an old sync point.
func (c *poolCluster) measureReplicationRounds(d dataset) roundCosts {
	c.b.Helper()
	const warmUp = 4 // rounds until each one also deletes a sync point
	active, standby := c.ensureStandby(d.name)
	costs := roundCosts{description: d.description}
	activeMiB, standbyMiB, cpu := 0.0, 0.0, time.Duration(0)
	for round := range warmUp + rounds {
		before := c.newestSyncPoint(active)
		c.mustSucceed(d.write(round, randomData(mib)))
		point := c.newestSyncPoint(standby)
		for deadline := time.Now().Add(5 * time.Minute); point.Seq <= before.Seq; point = c.newestSyncPoint(standby) {
			if local.Pause(c.b.Context(), time.Millisecond); time.Now().After(deadline) {
				c.b.Fatalf("standby: has no sync point after %s", before.ID())
			}
		}
		took := time.Since(point.At)
		local.Pause(c.b.Context(), 300*time.Millisecond) // The standby deletes its old sync point.
		lastActive, lastStandby, lastCPU := activeMiB, standbyMiB, cpu
		activeMiB, standbyMiB, cpu = c.flushedMiB(active), c.flushedMiB(standby), c.serverCPUTime()
		if round >= warmUp {
			costs.activeMiB, costs.standbyMiB = append(costs.activeMiB, activeMiB-lastActive), append(costs.standbyMiB, standbyMiB-lastStandby)
			costs.ms, costs.cpuMs = append(costs.ms, toMilliseconds(took)), append(costs.cpuMs, toMilliseconds(cpu-lastCPU))
		}
	}
	return costs
}

func (s snapshotBench) addReplicationRows(small, large roundCosts) {
	what := "replication round after 1 MiB changed in " + large.description
	s.addRow(row{title: what + ": written on the active node", figures: large.activeMiB, unit: "MiB", goal: goalAtMost(4), detail: "includes the change itself"})
	s.addRow(row{title: what + ": written on the standby", figures: large.standbyMiB, unit: "MiB", goal: goalAtMost(4)})
	if small.ms == nil { // The pattern of -bench has excluded round-small.
		return
	}
	s.addRow(row{
		title: what + ": time against " + small.description, figures: divideBy(large.ms, median(small.ms)), unit: "×", goal: goalAtMost(1.5), missAnchor: "snapshots",
		detail: formatMedians("%s ms against %s ms; processor time of both servers: %s ms against %s ms", large.ms, small.ms, large.cpuMs, small.cpuMs),
	})
}

func divideBy(figures []float64, divisor float64) []float64 {
	return mapToFloats(figures, func(figure float64) float64 { return figure / divisor })
}

// formatMedians formats the median of each series with one %s of the format.
func formatMedians(format string, series ...[]float64) string {
	var medians []any
	for _, figures := range series {
		medians = append(medians, formatMeasurement(median(figures)))
	}
	return fmt.Sprintf(format, medians...)
}

// benchRandomIO compares a volume that has snapshots with one that has none, in the same pool.
func (s snapshotBench) benchRandomIO(b *testing.B) {
	const snapshots, depth = 50, 32
	c := startPoolCluster(b, s.fs, 1, int64(s.volumeMiB)*mib)
	plain, snapped := c.createFilledVolume("plain", s.volumeMiB/10), c.createFilledVolume("snapped", s.volumeMiB/10)
	blocks, random := plain.size/blockSize, rand.New(rand.NewPCG(1, 1))
	randomOffsets := func(count int64) (offsets []int64) {
		for range count {
			offsets = append(offsets, random.Int64N(blocks)*blockSize)
		}
		return offsets
	}
	run := func(h *volumeHost, command uint16, offsets []int64) float64 {
		rate, err := h.runRequests(command, blockSize, depth, offsets)
		c.mustSucceed(err)
		return rate
	}
	for n := range snapshots {
		c.takeSnapshot(snapped.name, fmt.Sprint("s", n))
		run(snapped, nbd.Write, randomOffsets(blocks/1000))
	}
	compare := func(what string, target goal, command uint16, prepare func(round int) []int64) {
		var ours, theirs, ratios []float64
		for round := range rounds {
			offsets := prepare(round)
			theirs, ours = append(theirs, run(plain, command, offsets)), append(ours, run(snapped, command, offsets))
			ratios = append(ratios, ours[round]/theirs[round])
		}
		s.addRow(row{title: what + ": rate against a volume without snapshots", figures: ratios, unit: "×", goal: target, detail: formatMedians("%s/s against %s/s", ours, theirs)})
	}
	anywhere := func(int) []int64 { return randomOffsets(min(blocks, 30_000)) }
	c.run("read", func() { compare("4 KiB random reads with 50 snapshots", goalAtLeast(0.9), nbd.Read, anywhere) })
	c.run("rewrite", func() {
		c.mustSucceed(plain.overwriteAll())
		c.mustSucceed(snapped.overwriteAll())
		compare("4 KiB random writes to blocks that have been copied", goalAtLeast(0.9), nbd.Write, anywhere)
	})
	c.run("first-write", func() {
		compare("4 KiB first writes after a snapshot", goal{}, nbd.Write, func(round int) []int64 {
			c.takeSnapshot(snapped.name, fmt.Sprint("first", round))
			// Write once to each MiB, so that no write finds its block copied by an earlier one.
			var offsets []int64
			for _, n := range random.Perm(int(plain.size / mib)) {
				offsets = append(offsets, int64(n)*mib)
			}
			return offsets
		})
	})
}

// snapshotSamples is the number of first snapshots, and of last ones, that benchManySnapshots
// compares.
const snapshotSamples = 21

// benchManySnapshots compares the last snapshots of one share with the first snapshots of new
// shares. Those are in another cluster, so that the many snapshots cannot slow them down.
func (s snapshotBench) benchManySnapshots(b *testing.B) {
	crowded, fresh := startPoolCluster(b, s.fs, 1, 0), startPoolCluster(b, s.fs, 1, 0)
	crowded.createFilledShare("bench", 1)
	for n := range snapshotSamples {
		fresh.createFilledShare(fmt.Sprint("bench", n), 1)
	}
	for n := range s.snapshots - snapshotSamples/2 - 1 {
		crowded.takeSnapshot("bench", fmt.Sprint("s", n))
	}
	var ms, cpuMs [2][]float64
	for n := range snapshotSamples {
		for i, c := range []*poolCluster{crowded, fresh} {
			cpu := c.serverCPUTime()
			ms[i] = append(ms[i], toMilliseconds(c.takeSnapshot([]string{"bench", fmt.Sprint("bench", n)}[i], fmt.Sprint("measured", n))))
			local.Pause(b.Context(), 50*time.Millisecond) // The actor checks the replica once more.
			cpuMs[i] = append(cpuMs[i], toMilliseconds(c.serverCPUTime()-cpu))
		}
	}
	s.addRowWithGoal(row{
		title: fmt.Sprintf("snapshot number %d of a share: time against the first", s.snapshots), figures: divideBy(ms[0], median(ms[1])), unit: "×", goal: goalAtMost(1.5), missAnchor: "snapshots",
		detail: formatMedians("%s ms against %s ms; processor time of the server: %s ms against %s ms", ms[0], ms[1], cpuMs[0], cpuMs[1]),
	})
}
