package suite

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

const (
	mirroredSizeMiB = 512
	emptySizeMiB    = 60 << 10
	// Hosts overwrite so little of this size in one turn that no pool copies ahead.
	scatteredSizeMiB = 3 << 10
	fillOptions      = "--rw=write --bs=4m --iodepth=4 --fsync=32 --end_fsync=1"
	ageOptions       = "--rw=randwrite --bs=4k --iodepth=32 --io_size=8m --end_fsync=1"
	mirrorsAnchor    = "synchronous-volumes"
)

func (r *report) benchMirrors(b *testing.B) {
	for _, fs := range []fileSystem{ext4Disk(), xfsDisk()} {
		b.Run("ceph-"+fs.name, func(b *testing.B) { r.benchAgainstCeph(b, fs) })
		b.Run("power-cut-"+fs.name, func(b *testing.B) { r.benchPowerCut(b, fs) })
	}
	b.Run("ceph-slow", func(b *testing.B) { r.benchAgainstCeph(b, slowDisk()) })
	b.Run("ceph-disk", r.benchDiskReads)
	r.runInNamespaces(b, "network", (*report).benchSlowNetwork)
	b.Run("write-cost", r.benchWriteCost)
	b.Run("encrypted", r.benchEncryption)
	b.Run("clone", r.benchMirroredClones)
	b.Run("pause", r.benchMirrorPauses)
	b.Run("rebuild", r.benchRebuild)
	b.Run("load", r.benchMirrorsUnderLoad)
	b.Run("idle", r.benchIdleMirrors)
}

func (s *processCluster) runCLI(args ...string) []byte {
	s.b.Helper()
	out, err := s.Run(s.b.Context(), args...)
	s.mustSucceed(err)
	return out
}

// attachMirrored creates a synchronous volume with three replicas, and returns its URL.
func (s *processCluster) attachMirrored(name, typeName string, sizeMiB int) *url.URL {
	s.b.Helper()
	s.runCLI("volume", "create", name, "--type", typeName, "--size", fmt.Sprint(sizeMiB, "MiB"))
	var attachment struct {
		URLs []string `json:"urls"`
	}
	s.mustSucceed(json.Unmarshal(s.runCLI("volume", "attach", name, "--host", "bench", "-o", "json"), &attachment))
	location, err := url.Parse(attachment.URLs[0])
	s.mustSucceed(err)
	return location
}

func (r *report) benchAgainstCeph(b *testing.B, fs fileSystem) {
	c := r.startContest(b, fs, 0)
	full := func(b *testing.B, one *contestant) blockVolume { return one.fullVolume(b, "full", mirroredSizeMiB) }
	empty := func(b *testing.B, one *contestant) blockVolume {
		return one.createVolume(b, uniqueName(), emptySizeMiB)
	}
	// BlueStore caches only what it has read.
	cached := func(b *testing.B, one *contestant) blockVolume {
		volume := full(b, one)
		runFio(b, volume.fio, "--rw=read --bs=64k --iodepth=8")
		return volume
	}
	// The snapshots remain, because Ceph would delete them during another system's turn.
	withSnapshot := func(sizeMiB int) func(*testing.B, *contestant) blockVolume {
		return func(b *testing.B, one *contestant) blockVolume {
			volume := one.fullVolume(b, fmt.Sprint("snapshotted-", sizeMiB), sizeMiB)
			one.takeSnapshot(b, volume.name)
			return volume
		}
	}
	snapshotted, scattered := withSnapshot(mirroredSizeMiB), withSnapshot(scatteredSizeMiB)
	const (
		write, read = "--rw=randwrite --time_based --norandommap ", "--rw=randread --time_based --norandommap "
		// fio writes no block twice, and stops early if it has written all.
		writeOnce = "--rw=randwrite "
	)
	for _, job := range []struct {
		name, title, options string
		prepare              func(*testing.B, *contestant) blockVolume
		goal                 float64
	}{
		{"flush-1", "4 KiB write with flush, depth 1", write + "--iodepth=1 --fsync=1", full, 5},
		{"flush-32", "4 KiB write with flush, depth 32", write + "--iodepth=32 --fsync=1", full, 8},
		{"batch-32", "4 KiB write, depth 32, with a flush for each 32", write + "--iodepth=32 --fsync=32", full, 8},
		{"write-1", "4 KiB write, depth 1", write + "--iodepth=1", full, 14},
		{"write-32", "4 KiB write, depth 32", write + "--iodepth=32", full, 20},
		{"read-1", "4 KiB read from the page cache, depth 1", read + "--iodepth=1", cached, 4},
		{"read-32", "4 KiB read from the page cache, depth 32", read + "--iodepth=32", cached, 6},
		{"first-flush-1", "first 4 KiB write after a snapshot, with flush, depth 1", writeOnce + "--iodepth=1 --fsync=1", snapshotted, 2.5},
		{"first-flush-32", "first 4 KiB write after a snapshot, with flush, depth 32", writeOnce + "--iodepth=32 --fsync=1", snapshotted, 5},
		{"first-write-32", "first 4 KiB write after a snapshot, depth 32", writeOnce + "--iodepth=32", snapshotted, 4},
		{"scattered-32", "scattered first 4 KiB write after a snapshot of 3 GiB, with flush, depth 32", writeOnce + "--iodepth=32 --fsync=1", scattered, 3.5},
		{"empty-1", "4 KiB write with flush all over an empty 60 GiB, depth 1", writeOnce + "--iodepth=1 --fsync=1", empty, 4},
		{"empty-32", "4 KiB write with flush all over an empty 60 GiB, depth 32", writeOnce + "--iodepth=32 --fsync=1", empty, 5},
	} {
		if fs.isSlow && !strings.Contains(job.name, "flush") {
			continue
		}
		b.Run(job.name, func(b *testing.B) {
			c, target := c, goalAtLeast(job.goal)
			if fs.isSlow {
				target = goal{}
			}
			// At depth 1, a slow disk would need minutes to fill the log once.
			if strings.Contains(job.options, "--fsync") && (!fs.isSlow || strings.HasSuffix(job.name, "-32")) {
				c.turnMiB = turnMiBFromEnv(b)
			}
			if strings.HasPrefix(job.name, "first-") {
				c.seconds *= 3 // Both systems are slowest right after the snapshot.
			}
			c.compare(b, blockJob{
				title: job.title, goal: target, run: c.newFioRun(b, "--bs=4k "+job.options),
				prepare: func(one *contestant) blockVolume { return job.prepare(b, one) },
			})
		})
	}
	if !fs.isSlow {
		b.Run("large", c.benchLargeWrites)
		b.Run("pgbench", c.benchPostgres)
	}
}

func (c contest) benchLargeWrites(b *testing.B) {
	const copies = 3
	// Without the flushes, the page cache would absorb all passes over the volume but the last.
	run := c.newFioRun(b, "--rw=write --time_based --bs=1m --iodepth=4 --fsync=256 --end_fsync=1")
	var dirs []string
	for range copies {
		dirs = append(dirs, c.fs.mountTempDir(b))
	}
	files := blockVolume{fio: []string{
		"--ioengine=libaio", "--direct=1", "--directory=" + strings.Join(dirs, ":"), fmt.Sprint("--numjobs=", copies), "--group_reporting", fioSize(mirroredSizeMiB),
	}}
	runFio(b, files.fio, fillOptions)
	c.compare(b, blockJob{
		title: "1 MiB write, depth 4", goal: goalAtLeast(0.9), run: run,
		prepare: func(one *contestant) blockVolume { return one.fullVolume(b, "full", mirroredSizeMiB) },
		probeDisk: func() blockSample {
			result := run(nil, files)
			result.perSecond /= copies
			return result
		},
	})
}

// benchDiskReads has servers of its own, because a cgroup does not count the memory that a process
// had before it joined.
func (r *report) benchDiskReads(b *testing.B) {
	if os.Getuid() != 0 {
		b.Skip("needs root, to create cgroups")
	}
	b.Run("disk-read", func(b *testing.B) {
		memoryMiB := sizeFromEnv(b, "CAIRN_BENCH_MEMORY_MIB", 256, 1024)
		sizeMiB := sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 100, 4*memoryMiB)
		c := r.startContest(b, ext4Disk(), memoryMiB)
		c.compare(b, blockJob{
			title: "4 KiB read from the disk, depth 32", goal: goalAtLeast(3), note: fmt.Sprintf("; volume of %d MiB, memory of %d MiB", sizeMiB, memoryMiB),
			run: c.newFioRun(b, "--rw=randread --time_based --norandommap --bs=4k --iodepth=32"),
			prepare: func(one *contestant) blockVolume {
				volume := one.fullVolume(b, "large", sizeMiB)
				one.memory.setLimit(b, memoryMiB)
				return volume
			},
		})
	})
}

func (c contest) newFioRun(b *testing.B, options string) func(*contestant, blockVolume) blockSample {
	return func(_ *contestant, volume blockVolume) blockSample {
		limit := fmt.Sprint("--runtime=", c.seconds)
		if isCairn := volume.location != nil; isCairn && c.turnMiB > 0 {
			limit = fmt.Sprintf("--time_based=0 --io_size=%dm", c.turnMiB)
		} else if !isCairn && strings.HasSuffix(options, "--iodepth=32 --fsync=1") {
			// Flushes should take half of the queue, but with RBD they can displace almost all
			// writes. Those are durable without them.
			limit += " --iodepth=16 --fsync=0"
		}
		return runFio(b, volume.fio, options+" --randrepeat=0 "+limit)
	}
}

func fioSize(sizeMiB int) string { return fmt.Sprint("--size=", sizeMiB, "m") }

// runFio runs one job, and returns the rate and latency of its reads or writes.
func runFio(b *testing.B, target []string, options string) blockSample {
	b.Helper()
	result, err := tryFio(b.Context(), target, options)
	mustSucceed(b, err)
	return result
}

func tryFio(ctx context.Context, target []string, options string) (blockSample, error) {
	cmd := exec.CommandContext(ctx, "fio", slices.Concat([]string{"--output-format=json", "--name=job", "--lat_percentiles=1"}, target, strings.Fields(options))...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return blockSample{}, fmt.Errorf("fio %s: %w\n%s", options, err, out)
	}
	type direction struct {
		IOPS    float64 `json:"iops"`
		Latency struct {
			Percentile struct {
				P99 time.Duration `json:"99.000000"`
			} `json:"percentile"`
		} `json:"lat_ns"`
	}
	var result struct {
		Jobs []struct {
			Read  direction `json:"read"`
			Write direction `json:"write"`
			Sync  direction `json:"sync"`
		} `json:"jobs"`
	}
	if err := json.Unmarshal(out[bytes.IndexByte(out, '{'):], &result); err != nil {
		return blockSample{}, fmt.Errorf("fio %s: %w", options, err)
	}
	d := result.Jobs[0].Write
	if d.IOPS == 0 {
		d = result.Jobs[0].Read
	}
	if d.IOPS == 0 {
		return blockSample{}, fmt.Errorf("fio %s: did no I/O", options)
	}
	return blockSample{sample{perSecond: d.IOPS, p99: d.Latency.Percentile.P99}, result.Jobs[0].Sync.Latency.Percentile.P99}, nil
}

// benchMirrorPauses measures the longest write of a host while one node fails. The host connects
// through a node that does not fail.
func (r *report) benchMirrorPauses(b *testing.B) {
	s := startServers(b, 3, "10GiB", ext4Disk().mountPool)
	location := s.attachMirrored("bench", cairn.MirroredType, mirroredSizeMiB)
	for _, fault := range []struct {
		title     string
		isPrimary bool
		signal    syscall.Signal
		goal      float64
	}{
		{"a mirror is killed", false, syscall.SIGKILL, 0.3},
		{"a mirror hangs", false, syscall.SIGSTOP, 1.5},
		{"the primary is killed", true, syscall.SIGKILL, 4},
	} {
		one := row{title: "synchronous volume, longest write while " + fault.title, unit: "s", goal: goalAtMost(fault.goal), missAnchor: mirrorsAnchor}
		leaders := 0
		one.figures = measureRounds(func() float64 {
			survivor, victim := s.awaitReplicasInSync("volume/bench")
			if fault.isPrimary {
				survivor, victim = victim, survivor
			}
			if leader, err := s.Leader(b.Context()); err == nil && leader == victim {
				leaders++
			}
			location.Host = net.JoinHostPort(survivor.Host, location.Port())
			longest := s.longestWrite(location, func() { s.mustSucceed(victim.Signal(fault.signal)) })
			s.mustSucceed(victim.Kill())
			s.mustSucceed(s.Revive(b.Context(), victim))
			return longest.Seconds()
		})
		one.detail = fmt.Sprintf("the node was also the leader in %d of %d rounds", leaders, rounds)
		r.addRow(one)
	}
}

// longestWrite writes durably before and after a fault, and returns the time of the slowest write.
func (s *processCluster) longestWrite(location *url.URL, inject func()) (longest time.Duration) {
	s.b.Helper()
	h := &volumeHost{size: mirroredSizeMiB * mib, dial: s.newVolumeDialer(location.String())}
	var err error
	h.client, err = h.dial()
	s.mustSucceed(err)
	defer func() { _ = h.client.Close() }() // All writes are durable already.
	for n := range 200 {
		if n == 100 {
			inject()
		}
		start := time.Now()
		s.mustSucceed(h.writeOrReconnect(n, randomData(4096)))
		longest = max(longest, time.Since(start))
	}
	return longest
}

// benchIdleMirrors measures what attached synchronous volumes without requests add to a node.
func (r *report) benchIdleMirrors(b *testing.B) {
	const volumes = 200
	s := startServers(b, 3, "100GiB", dirPools)
	server := s.Servers()[0]
	memoryBefore, cpuBefore := residentMiB(b, server), measureIdleCPU(b, server, 10*time.Second)
	for i := range volumes {
		host, err := s.newVolumeDialer(s.attachMirrored(fmt.Sprint("idle-", i), cairn.MirroredType, 256).String())()
		s.mustSucceed(err)
		b.Cleanup(func() { _ = host.Close() }) // Its write is durable already.
		s.mustSucceed(host.Write(randomData(4096), 0))
	}
	local.Pause(context.Background(), 35*time.Second) // The last era ends meanwhile.
	cpu := measureIdleCPU(b, server, time.Minute)
	title := fmt.Sprintf("%d idle synchronous volumes of 256 MiB, each attached and with a replica on the node: ", volumes)
	r.addRow(row{title: title + "added memory", figures: []float64{residentMiB(b, server) - memoryBefore}, unit: "MiB", goal: goalAtMost(200)})
	r.addRow(row{title: title + "added processor time", figures: []float64{cpu - cpuBefore}, unit: "% of a core", goal: goalAtMost(2)})
}

func residentMiB(b *testing.B, server *local.Server) float64 {
	b.Helper()
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", server.Pid()))
	mustSucceed(b, err)
	pages, err := strconv.ParseFloat(strings.Fields(string(statm))[1], 64)
	mustSucceed(b, err)
	return pages * float64(os.Getpagesize()) / mib
}
