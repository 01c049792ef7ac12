package suite

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	sparseSizeMiB = 4 << 20
	extentBlocks  = mib / blockSize
)

func (r *report) benchPowerCut(b *testing.B, fs fileSystem) {
	const title = "synchronous volume, power cut of all nodes"
	// A replica that reads all old data must miss the goal.
	dataMiB := sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 64, mirroredSizeMiB)
	b.Run("reads", func(b *testing.B) {
		cuts, detail := measurePowerCuts(b, fs, 1, dataMiB)
		r.addRow(row{
			title: title + fs.titleSuffix + ": read by a replica before hosts are served", unit: "MiB", goal: goalAtMost(256), missAnchor: mirrorsAnchor,
			figures: mapToFloats(cuts, func(c recovery) float64 { return max(c.callsMiB, c.diskMiB) }), detail: detail,
		})
	})
	b.Run("time", func(b *testing.B) {
		const volumes = 20
		cuts, detail := measurePowerCuts(b, fs, volumes, dataMiB/16)
		r.addRow(row{
			title: fmt.Sprintf("%s%s: from the election until %d volumes are served", title, fs.titleSuffix, volumes), unit: "s", goal: goalAtMost(10), missAnchor: mirrorsAnchor,
			figures: mapToFloats(cuts, func(c recovery) float64 { return c.sinceElection.Seconds() }), detail: detail,
		})
	})
}

// recovery is the cost of one power cut, until every volume has accepted a write.
type recovery struct {
	sinceStart, sinceElection time.Duration
	callsMiB, diskMiB         float64 // the most that one server has read
}

func measurePowerCuts(b *testing.B, fs fileSystem, volumes, dataMiB int) (cuts []recovery, detail string) {
	c := startCairnSystem(b, fs, cairnBinary(b), "")
	s, connections := c.with(b), max(2, 16/volumes)
	var hosts, onePerVolume []*scatteringHost
	for i := range volumes {
		volume := c.createVolume(b, fmt.Sprint("sparse-", i), sparseSizeMiB)
		added := make([]*scatteringHost, connections)
		for n := range added {
			h := &scatteringHost{dial: s.newVolumeDialer(volume.location.String())}
			for extent := n; extent < dataMiB; extent += connections {
				h.extents = append(h.extents, int64(extent*(sparseSizeMiB/dataMiB))*mib)
			}
			added[n] = h
		}
		s.mustSucceed(runHosts(added, (*scatteringHost).fill))
		c.takeSnapshot(b, volume.name)
		hosts, onePerVolume = append(hosts, added...), append(onePerVolume, added[0])
	}
	// Otherwise the hosts would be fenced, and wait for an operator.
	s.runCLI("type", "set", cairn.MirroredType, "--spec", "reattach=auto")
	for range roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", 3) {
		for i := range volumes {
			c.awaitReplicas(b, fmt.Sprint("sparse-", i))
		}
		s.cutPowerDuringWrites(hosts)
		cuts = append(cuts, s.measureRecovery(onePerVolume))
		// Real hosts also repeat the writes that were not acknowledged.
		s.mustSucceed(runHosts(hosts, (*scatteringHost).writeLast))
		s.mustSucceed(runHosts(hosts, (*scatteringHost).verify))
	}
	return cuts, formatMedians("served %s s after the start; a server read %s MiB with system calls, and %s MiB from the disk; ",
		mapToFloats(cuts, func(c recovery) float64 { return c.sinceStart.Seconds() }),
		mapToFloats(cuts, func(c recovery) float64 { return c.callsMiB }), mapToFloats(cuts, func(c recovery) float64 { return c.diskMiB }),
	) + fmt.Sprintf("a volume has %d MiB of data in 4 TiB; cut after %d MiB of writes; %s", dataMiB, turnMiBFromEnv(b), fs.description)
}

func (s *processCluster) cutPowerDuringWrites(hosts []*scatteringHost) {
	var remaining atomic.Int64
	remaining.Store(int64(turnMiBFromEnv(s.b)) * extentBlocks)
	var cutErr error
	s.mustSucceed(runHosts(hosts, func(h *scatteringHost, client *nbd.Client) error {
		for {
			h.last = rand.IntN(len(h.contents))
			h.contents[h.last] = rand.Uint64()
			if err := h.writeLast(client); err != nil {
				if remaining.Load() <= 0 {
					err = nil // The power is off.
				}
				return err
			}
			if remaining.Add(-1) == 0 {
				cutErr = s.cutPower()
			}
		}
	}))
	s.mustSucceed(cutErr)
	for _, server := range s.Servers() {
		s.mustSucceed(errors.Join(unix.Unmount(server.PoolDir(), 0), server.ChangeBootID()))
		mountLoop(s.b, server.PoolDir()+imageSuffix, server.PoolDir())
	}
}

// cutPower kills all servers, and discards what their pools have not written to the disks.
func (s *processCluster) cutPower() (err error) {
	// No server must see the failure of its disk or of a peer.
	for _, server := range s.Servers() {
		err = errors.Join(err, server.Signal(syscall.SIGSTOP))
	}
	for _, server := range s.Servers() {
		const goingDown, noLogFlush = 0x8004587d, 2 // XFS_IOC_GOINGDOWN, which ext4 also has
		pool, openErr := os.Open(server.PoolDir())
		err = errors.Join(err, openErr, unix.IoctlSetPointerInt(int(pool.Fd()), goingDown, noLogFlush), pool.Close(), server.Kill())
	}
	return err
}

func (s *processCluster) measureRecovery(hosts []*scatteringHost) (result recovery) {
	started := time.Now()
	for _, server := range s.Servers() {
		s.mustSucceed(server.Start())
	}
	var group errgroup.Group
	for _, h := range hosts {
		group.Go(func() error {
			return local.Await(s.b.Context(), "a write", func(ctx context.Context) (bool, error) {
				local.Pause(ctx, 50*time.Millisecond) // Await then backs off, so handshakes cost little.
				return true, h.run((*scatteringHost).writeLast)
			})
		})
	}
	s.mustSucceed(group.Wait())
	served := time.Now()
	for _, server := range s.Servers() {
		counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", server.Pid()))
		s.mustSucceed(err)
		var calls, disk, other float64
		_, err = fmt.Sscanf(string(counters), "rchar: %f\nwchar: %f\nsyscr: %f\nsyscw: %f\nread_bytes: %f", &calls, &other, &other, &other, &disk)
		s.mustSucceed(err)
		result.callsMiB, result.diskMiB = max(result.callsMiB, calls/mib), max(result.diskMiB, disk/mib)
	}
	result.sinceStart, result.sinceElection = served.Sub(started), served.Sub(s.findElection(started))
	return result
}

// findElection returns the time of the first election after start. It reads the logs, because a
// client would notice the leader late, and so shorten the result.
func (s *processCluster) findElection(start time.Time) time.Time {
	var elections []time.Time
	for _, server := range s.Servers() {
		log, err := os.ReadFile(server.Log)
		s.mustSucceed(err)
		for line := range strings.Lines(string(log)) {
			stamp, rest, _ := strings.Cut(line, " ")
			if at, err := time.Parse("time="+time.RFC3339, stamp); err == nil && at.After(start) && strings.Contains(rest, "this node leads the cluster") {
				elections = append(elections, at)
			}
		}
	}
	if len(elections) == 0 {
		s.b.Fatal("no server has logged an election")
	}
	return slices.MinFunc(elections, time.Time.Compare)
}

// scatteringHost is the only writer of some extents of 1 MiB, so it knows what they must contain.
type scatteringHost struct {
	dial     func() (*nbd.Client, error)
	extents  []int64  // offsets in the volume
	contents []uint64 // the number that each block of the extents repeats
	last     int      // index of the block that was changed last
}

// runHosts runs a step on all hosts concurrently.
func runHosts(hosts []*scatteringHost, step func(*scatteringHost, *nbd.Client) error) error {
	var group errgroup.Group
	for _, h := range hosts {
		group.Go(func() error { return h.run(step) })
	}
	return group.Wait()
}

func (h *scatteringHost) run(step func(*scatteringHost, *nbd.Client) error) error {
	client, err := h.dial()
	if err != nil {
		return err
	}
	defer client.Close()
	return step(h, client)
}

func (h *scatteringHost) renderBlocks(first, count int) []byte {
	data := make([]byte, 0, count*blockSize)
	for _, number := range h.contents[first : first+count] {
		for range blockSize / 8 {
			data = binary.LittleEndian.AppendUint64(data, number)
		}
	}
	return data
}

func (h *scatteringHost) fill(client *nbd.Client) error {
	for i, offset := range h.extents {
		for range extentBlocks {
			h.contents = append(h.contents, rand.Uint64())
		}
		if err := client.Write(h.renderBlocks(i*extentBlocks, extentBlocks), offset); err != nil {
			return err
		}
	}
	return nil
}

func (h *scatteringHost) writeLast(client *nbd.Client) error {
	return client.Write(h.renderBlocks(h.last, 1), h.extents[h.last/extentBlocks]+int64(h.last%extentBlocks)*blockSize)
}

func (h *scatteringHost) verify(client *nbd.Client) error {
	data := make([]byte, mib)
	for i, offset := range h.extents {
		if err := client.Read(data, offset); err != nil {
			return err
		}
		if !bytes.Equal(data, h.renderBlocks(i*extentBlocks, extentBlocks)) {
			return fmt.Errorf("the MiB at offset %d: has lost a durable write", offset)
		}
	}
	return nil
}
