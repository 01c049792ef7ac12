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
	mirrorsAnchor   = "synchronous-volumes"
)

func (r *report) benchMirrors(b *testing.B) {
	b.Run("ceph", r.benchAgainstCeph)
	b.Run("pause", r.benchMirrorPauses)
	b.Run("idle", r.benchIdleMirrors)
}

func (s *processCluster) runCLI(args ...string) []byte {
	s.b.Helper()
	out, err := s.Run(s.b.Context(), args...)
	s.mustSucceed(err)
	return out
}

// attachMirrored creates a synchronous volume with three replicas, and returns its URL.
func (s *processCluster) attachMirrored(name string, sizeMiB int) *url.URL {
	s.b.Helper()
	s.runCLI("volume", "create", name, "--type", cairn.MirroredType, "--size", fmt.Sprint(sizeMiB, "MiB"))
	var attachment struct {
		URLs []string `json:"urls"`
	}
	s.mustSucceed(json.Unmarshal(s.runCLI("volume", "attach", name, "--host", "bench", "-o", "json"), &attachment))
	location, err := url.Parse(attachment.URLs[0])
	s.mustSucceed(err)
	return location
}

func (r *report) benchAgainstCeph(b *testing.B) {
	ceph := startCeph(b, mirroredSizeMiB)
	s := startServers(b, 3, "10GiB", dirPools)
	// fio accepts no path to the CA.
	ours := []string{"--ioengine=nbd", "--uri=" + s.attachMirrored("bench", mirroredSizeMiB).String() + "?tls-verify-peer=false"}
	s.awaitReplicasInSync("volume/bench")
	for _, target := range [][]string{ours, ceph} {
		runFio(b, target, "--rw=write --bs=4m --iodepth=4 --end_fsync=1")
	}
	for _, job := range []struct {
		name, title, options string
		goal                 float64
	}{
		{"flush-1", "4 KiB write with flush, depth 1", "--rw=randwrite --iodepth=1 --fsync=1", 4},
		{"flush-32", "4 KiB write with flush, depth 32", "--rw=randwrite --iodepth=32 --fsync=1", 8},
		{"write-1", "4 KiB write, depth 1", "--rw=randwrite --iodepth=1", 14},
		{"write-32", "4 KiB write, depth 32", "--rw=randwrite --iodepth=32", 20},
		{"read-1", "4 KiB read, depth 1", "--rw=randread --iodepth=1", 4},
		{"read-32", "4 KiB read, depth 32", "--rw=randread --iodepth=32", 4},
		{"large", "1 MiB write, depth 4, with a flush at the end", "--rw=write --bs=1m --iodepth=4 --end_fsync=1", 2},
	} {
		b.Run(job.name, func(b *testing.B) {
			var samples [2][]sample
			for range rounds {
				for i, target := range [][]string{ours, ceph} {
					samples[i] = append(samples[i], runFio(b, target, "--time_based --runtime=2 --randrepeat=0 --norandommap --bs=4k "+job.options))
					syscall.Sync() // The other system must not wait for this one's dirty pages.
				}
			}
			one := compareRates("synchronous volume, "+job.title, samples[0], "Ceph RBD", samples[1])
			one.goal, one.missAnchor = goalAtLeast(job.goal), mirrorsAnchor
			r.addRow(one)
		})
	}
}

// runFio runs one job, and returns the rate and latency of its reads or writes.
func runFio(b *testing.B, target []string, options string) sample {
	b.Helper()
	args := slices.Concat([]string{"--output-format=json", "--name=job", fmt.Sprint("--size=", mirroredSizeMiB, "m")}, target, strings.Fields(options))
	out, err := exec.CommandContext(b.Context(), "fio", args...).Output()
	if err != nil {
		b.Fatalf("fio %s: %v\n%s", options, err, out)
	}
	type direction struct {
		IOPS    float64 `json:"iops"`
		Latency struct {
			Percentile map[string]float64 `json:"percentile"`
		} `json:"clat_ns"`
	}
	var result struct {
		Jobs []struct {
			Read  direction `json:"read"`
			Write direction `json:"write"`
		} `json:"jobs"`
	}
	mustSucceed(b, json.Unmarshal(out[bytes.IndexByte(out, '{'):], &result))
	d := result.Jobs[0].Write
	if d.IOPS == 0 {
		d = result.Jobs[0].Read
	}
	return sample{perSecond: d.IOPS, p50: time.Duration(d.Latency.Percentile["50.000000"])}
}

// benchMirrorPauses measures the longest write of a host while one node fails. The host connects
// through a node that does not fail.
func (r *report) benchMirrorPauses(b *testing.B) {
	s := startServers(b, 3, "10GiB", dirPools)
	location := s.attachMirrored("bench", mirroredSizeMiB)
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
		host, err := s.newVolumeDialer(s.attachMirrored(fmt.Sprint("idle-", i), 256).String())()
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
