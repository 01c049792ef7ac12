package suite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
)

const nvmeSizeMiB = 64

// benchNVMe compares the NVMe target with the NBD server, and measures the pauses of its hosts.
func (r *report) benchNVMe(b *testing.B) {
	s := startConfiguredServers(b, 3, local.Config{Executable: cairnBinary(b), ServesNVMe: true, OverSubscriptionPercent: 10_000}, dirPools)
	b.Run("cost", func(b *testing.B) { r.benchNVMeCost(&processCluster{Cluster: s.Cluster, b: b}) })
	b.Run("large", func(b *testing.B) { r.benchLargeNVMeVolume(&processCluster{Cluster: s.Cluster, b: b}) })
	b.Run("pause", func(b *testing.B) { r.benchNVMePauses(&processCluster{Cluster: s.Cluster, b: b}) })
}

// attachOverNVMe returns the host's configuration and portals, of which the first is the primary's.
func (s *processCluster) attachOverNVMe(name string, sizeMiB int64) (initiator.Config, []string) {
	s.runCLI("volume", "create", name, "--type", cairn.MirroredType, "--proto", "nvme", "--size", fmt.Sprint(sizeMiB, "MiB"))
	var attachment struct {
		Connection struct {
			Data struct {
				Subsystem string   `json:"target_nqn"`
				Portals   []string `json:"target_portals"`
				Key       string   `json:"dhchap_secret"`
			}
		}
	}
	s.mustSucceed(json.Unmarshal(s.runCLI("volume", "attach", name, "--host", "bench", "--initiator", "nqn.bench", "-o", "json"), &attachment))
	data := attachment.Connection.Data
	key, err := cairn.ParseDHCHAPKey(data.Key)
	s.mustSucceed(err)
	return initiator.Config{Host: "nqn.bench", Subsystem: data.Subsystem, Keys: cairn.DHCHAP{HostKey: key}}, data.Portals
}

// batchingConn sends commands in batches, as the client of NBD does. A server's cost depends on that.
type batchingConn struct {
	net.Conn
	depth   *int
	waiting int
	batch   []byte
}

func (c *batchingConn) Write(pdu []byte) (_ int, err error) {
	if c.batch, c.waiting = append(c.batch, pdu...), c.waiting+1; c.waiting >= *c.depth {
		_, err = c.Conn.Write(c.batch)
		c.batch, c.waiting = c.batch[:0], 0
	}
	return len(pdu), err
}

func (r *report) benchNVMeCost(s *processCluster) {
	b, depth := s.b, 1
	config, portals := s.attachOverNVMe("nvme", nvmeSizeMiB)
	config.Dial = func(ctx context.Context) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", portals[0])
		return &batchingConn{Conn: conn, depth: &depth}, err
	}
	host, err := initiator.Connect(b.Context(), config)
	s.mustSucceed(err)
	defer host.Close()
	client, err := s.newVolumeDialer(s.attachMirrored("nbd", cairn.MirroredType, nvmeSizeMiB).String())()
	s.mustSucceed(err)
	defer func() { s.mustSucceed(client.Close()) }()
	other := &volumeHost{client: client}
	// costOf returns the processor time of the volume's primary, in which the protocols differ.
	costOf := func(volume string, run func() error) float64 {
		primary, _ := s.awaitReplicasInSync("volume/" + volume)
		before := cpuTime(b, primary.Pid())
		s.mustSucceed(run())
		return float64(cpuTime(b, primary.Pid()) - before)
	}
	for _, job := range []struct {
		title              string
		command            uint16
		size, depth, count int // count is a multiple of depth
	}{
		{"256 KiB write, depth 4", nbd.Write, 256 << 10, 4, 1000}, // It also fills the volumes.
		{"256 KiB read, depth 4", nbd.Read, 256 << 10, 4, 2000},
		{"4 KiB read, depth 1", nbd.Read, 4096, 1, 20_000},
		{"4 KiB read, depth 32", nbd.Read, 4096, 32, 51_200},
		{"4 KiB write, depth 1", nbd.Write, 4096, 1, 5000},
		{"4 KiB write, depth 32", nbd.Write, 4096, 32, 10_240},
	} {
		offsets := make([]int64, job.count)
		for i := range offsets {
			offsets[i] = int64(rand.IntN(nvmeSizeMiB*mib/job.size) * job.size)
		}
		var costs []float64
		one := row{title: "NVMe/TCP, " + job.title + ": processor time of the primary against NBD", unit: "×", goal: goalAtMost(1)}
		one.figures = measureRounds(func() float64 {
			cost := costOf("nvme", func() error {
				depth = job.depth
				err := runNVMeRequests(b.Context(), host, job.command == nbd.Write, job.size, job.depth, offsets)
				depth = 1
				return errors.Join(err, host.Flush(b.Context()))
			})
			costs = append(costs, cost/float64(job.count)/float64(time.Microsecond))
			return cost / costOf("nbd", func() error { _, err := other.runRequests(job.command, job.size, job.depth, offsets); return err })
		})
		one.detail = fmt.Sprintf("%.3g µs for a request", median(costs))
		r.addRow(one)
	}
}

func runNVMeRequests(ctx context.Context, c *initiator.Controller, isWrite bool, size, depth int, offsets []int64) error {
	var next atomic.Int64
	var group errgroup.Group
	for range depth {
		group.Go(func() (err error) {
			data := randomData(size)
			for i := next.Add(1) - 1; i < int64(len(offsets)) && err == nil; i = next.Add(1) - 1 {
				if isWrite {
					err = c.Write(ctx, data, offsets[i], false)
				} else {
					err = c.Read(ctx, data, offsets[i])
				}
			}
			return err
		})
	}
	return group.Wait()
}

func (r *report) benchNVMePauses(s *processCluster) {
	ctx, host := s.b.Context(), initiator.NewHost(s.attachOverNVMe("paused", nvmeSizeMiB))
	defer host.Close()
	longestWriteDuring := func(do func() error) (longest time.Duration) {
		_ = host.CheckPaths(ctx) // This closes the path to a server that was killed.
		s.mustSucceed(host.CheckPaths(ctx))
		done, data := make(chan error, 1), randomData(4096)
		go func() { done <- do() }()
		for isLast := false; !isLast; {
			isLast = len(done) > 0
			start := time.Now()
			s.mustSucceed(host.Do(ctx, func(c *initiator.Controller) error { return c.Write(ctx, data, 0, true) }))
			longest = max(longest, time.Since(start))
		}
		s.mustSucceed(<-done)
		return longest
	}
	const title = "NVMe/TCP, longest write while "
	r.addRow(row{title: title + "a mirror is promoted", unit: "s", goal: goalAtMost(1), figures: measureRounds(func() float64 {
		_, mirror := s.awaitReplicasInSync("volume/paused")
		return longestWriteDuring(func() error {
			_, err := s.Run(ctx, "volume", "promote", "paused", "--to", mirror.Name, "--yes")
			return err
		}).Seconds()
	})})
	r.addRow(row{title: title + "the primary is killed", unit: "s", goal: goalAtMost(6), figures: measureRounds(func() float64 {
		primary, _ := s.awaitReplicasInSync("volume/paused")
		longest := longestWriteDuring(primary.Kill)
		s.mustSucceed(s.Revive(ctx, primary))
		return longest.Seconds()
	})})
}

// benchLargeNVMeVolume trims a sparse volume with snapshots as mkfs does: in the largest pieces, and
// with a full queue. Linux resets a controller if one command takes 30 s.
func (r *report) benchLargeNVMeVolume(s *processCluster) {
	const size, snapshots, piece, depth = 4 << 40, 31, 256 << 20, 127
	ctx, host := s.b.Context(), initiator.NewHost(s.attachOverNVMe("large", size/mib))
	defer host.Close()
	s.mustSucceed(host.CheckPaths(ctx))
	data := randomData(256 << 10)
	for i := range snapshots {
		for range 8 {
			s.mustSucceed(host.Do(ctx, func(c *initiator.Controller) error { return c.Write(ctx, data, rand.Int64N(size/mib)*mib, false) }))
		}
		s.runCLI("snapshot", "create", "volume/large", fmt.Sprint("s", i))
	}
	var trims errgroup.Group
	trims.SetLimit(depth)
	durations, start := make([]time.Duration, size/piece), time.Now()
	for i := range durations {
		trims.Go(func() error {
			defer func(start time.Time) { durations[i] = time.Since(start) }(time.Now())
			return host.Do(ctx, func(c *initiator.Controller) error { return c.Trim(ctx, int64(i)*piece, piece) })
		})
	}
	s.mustSucceed(trims.Wait())
	r.addRow(row{
		title: "NVMe/TCP, longest command while 4 TiB with 31 snapshots are trimmed", unit: "s", goal: goalAtMost(30),
		figures: []float64{slices.Max(durations).Seconds()}, detail: fmt.Sprintf("%.3g s for all", time.Since(start).Seconds()),
	})
}
