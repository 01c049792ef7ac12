package suite

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// benchRebuild measures the copy of a synchronous volume to a new mirror, without and with a host.
func (r *report) benchRebuild(b *testing.B) {
	sizeMiB := sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 16, 2048)
	turn := time.Duration(sizeFromEnv(b, "CAIRN_BENCH_SECONDS", 1, 10)) * time.Second
	c := startCairnSystem(b, ext4Disk(), cairnBinary(b), "")
	s, volume := c.with(b), c.createVolume(b, "bench", sizeMiB)
	source := filepath.Join(ext4Disk().mountTempDir(b), "source")
	runFio(b, volume.fio, fillOptions)
	runFio(b, []string{"--filename=" + source, fioSize(sizeMiB)}, "--rw=write --bs=4m --end_fsync=1")
	removeMirror := func() {
		_, mirror := s.awaitReplicasInSync("volume/bench")
		s.runCLI("replica", "remove", "volume/bench", mirror.Name, "--yes")
		syscall.Sync()
	}
	addMirror := func() float64 {
		began := time.Now()
		s.runCLI("replica", "add", "volume/bench", "--wait=false")
		s.awaitReplicasInSync("volume/bench")
		return float64(sizeMiB) / time.Since(began).Seconds()
	}
	idle := row{title: "synchronous volume, idle rebuild: rate against a plain copy", unit: "×", goal: goalAtLeast(0.7)}
	busy := row{title: "synchronous volume, durable 4 KiB writes beside a rebuild: rate against three replicas in sync", unit: "×", goal: goalAtLeast(0.5)}
	var copied, rebuilt, rebuiltBusy, before, during []float64
	for i := range roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", 3) {
		removeMirror()
		copied = append(copied, float64(sizeMiB)/timePlainCopy(b, source).Seconds())
		rebuilt = append(rebuilt, addMirror())
		before = append(before, s.writeRateDuring(volume.location, func() { local.Pause(b.Context(), turn) }))
		removeMirror()
		during = append(during, s.writeRateDuring(volume.location, func() { rebuiltBusy = append(rebuiltBusy, addMirror()) }))
		idle.figures, busy.figures = append(idle.figures, rebuilt[i]/copied[i]), append(busy.figures, during[i]/before[i])
	}
	idle.detail = fmt.Sprintf("%.0f MiB/s; dd: %.0f MiB/s; %d MiB", median(rebuilt), median(copied), sizeMiB)
	busy.detail = fmt.Sprintf("%.0f/s; in sync: %.0f/s; the rebuild: %.0f MiB/s", median(during), median(before), median(rebuiltBusy))
	r.addRow(idle)
	r.addRow(busy)
}

func timePlainCopy(b *testing.B, source string) time.Duration {
	b.Helper()
	began, target := time.Now(), source+".copy"
	mustSucceed(b, exec.CommandContext(b.Context(), "dd", "if="+source, "of="+target, "bs=4M", "conv=fsync").Run())
	took := time.Since(began)
	mustSucceed(b, os.Remove(target))
	syscall.Sync()
	return took
}

// writeRateDuring returns how many durable writes per second a host completes while do runs. Unlike
// fio, the host starts and stops exactly with it.
func (s *processCluster) writeRateDuring(location *url.URL, do func()) float64 {
	s.b.Helper()
	const connections, blockSize = 8, 4096
	ctx, stop := context.WithCancel(s.b.Context())
	defer stop()
	var writers errgroup.Group
	var writes atomic.Int64
	for range connections {
		host, err := s.newVolumeDialer(location.String())()
		s.mustSucceed(err)
		writers.Go(func() error {
			defer host.Close()
			for data := randomData(blockSize); ctx.Err() == nil; writes.Add(1) {
				if err := host.Write(data, rand.Int64N(host.Size/blockSize)*blockSize); err != nil {
					return err
				}
			}
			return nil
		})
	}
	began, first := time.Now(), writes.Load()
	do()
	rate := float64(writes.Load()-first) / time.Since(began).Seconds()
	stop()
	s.mustSucceed(writers.Wait())
	return rate
}

// benchMirrorsUnderLoad counts what the cluster mistakes for a fault while hosts saturate it.
func (r *report) benchMirrorsUnderLoad(b *testing.B) {
	seconds := sizeFromEnv(b, "CAIRN_BENCH_LOAD_SECONDS", 1, 0)
	if seconds == 0 {
		b.Skip("set CAIRN_BENCH_LOAD_SECONDS, such as 1200")
	}
	c := startCairnSystem(b, ext4Disk(), cairnBinary(b), "")
	jobs := []string{"--rw=write --bs=1m --iodepth=8 --fsync=256", "--rw=randwrite --bs=4k --iodepth=32", "--rw=randrw --bs=4k --iodepth=32 --fsync=1"}
	var volumes []blockVolume
	for i := range jobs {
		volumes = append(volumes, c.createVolume(b, fmt.Sprint("load-", i), sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 16, 1024)))
	}
	began, samples := time.Now(), make([]blockSample, len(jobs))
	var hosts errgroup.Group
	for i, options := range jobs {
		hosts.Go(func() (err error) {
			samples[i], err = tryFio(b.Context(), volumes[i].fio, fmt.Sprintf("--time_based --norandommap --runtime=%d %s", seconds, options))
			return err
		})
	}
	// fio does not reconnect, so a failover also ends its job. The events then tell why.
	if err := hosts.Wait(); err != nil {
		b.Error(err)
	}
	count := map[string]int{}
	request := &cairnv1.ListEventsRequest{Project: "*", Since: began.UTC().Format(time.RFC3339Nano)}
	for api, hasMore := c.with(b).leaderClient(), true; hasMore; {
		page, err := api.Events().ListEvents(b.Context(), request)
		mustSucceed(b, err)
		for _, event := range page.GetEvents() {
			fmt.Println(event.GetAt(), event.GetKind(), event.GetMessage())
			count[event.GetKind()]++
			request.After = event.GetSeq()
		}
		hasMore = len(page.GetEvents()) > 0
	}
	failovers, ejections := count["share.failover"]+count["share.promoting"], count["replica.out_of_sync"]
	r.addRow(row{
		title: "synchronous volumes under full load: failovers and ejections", figures: []float64{float64(failovers + ejections)}, goal: goalAtMost(0),
		detail: fmt.Sprintf("%d s; %d failovers, %d ejections, %d nodes down; writes of 1 MiB: %s; of 4 KiB: %s; with flushes and reads: %s", seconds,
			failovers, ejections, count["node.down"], formatBlockSamples(samples[:1]), formatBlockSamples(samples[1:2]), formatBlockSamples(samples[2:])),
	})
}
