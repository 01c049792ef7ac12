package suite

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// soakDuration returns the duration in CAIRN_BENCH_SOAK, such as 1h. It skips the benchmark if the
// variable is unset.
func soakDuration(b *testing.B) time.Duration {
	text := os.Getenv("CAIRN_BENCH_SOAK")
	if text == "" {
		b.Skip("set CAIRN_BENCH_SOAK to a duration, such as 1h")
	}
	duration, err := time.ParseDuration(text)
	if err != nil {
		b.Fatalf("CAIRN_BENCH_SOAK: %v", err)
	}
	return duration
}

const (
	soakSamples  = 60
	soakFileSize = 64 << 10 // size of each write in bytes
	soakFiles    = 100      // number of files that are overwritten in rotation
	// soakWarmupChanges is the number of changes to commit before measuring. It exceeds the limits
	// of the Raft log, the event journal and the idempotency records, so any later growth is a
	// leak.
	soakWarmupChanges = 150_000
	soakWarmupClients = 64 // number of clients that commit the warm-up changes
)

// commitWarmupChanges commits soakWarmupChanges metadata updates.
func (s *processCluster) commitWarmupChanges(ctx context.Context, api *client.Client) {
	s.b.Helper()
	var left atomic.Int64
	left.Store(soakWarmupChanges)
	filling, ctx := errgroup.WithContext(ctx)
	for range soakWarmupClients {
		filling.Go(func() error {
			for n := left.Add(-1); n >= 0; n = left.Add(-1) {
				_, err := api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: "bench", SetMetadata: map[string]string{"n": strconv.FormatInt(n, 10)}})
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	s.mustSucceed(filling.Wait())
}

// resourceUsage holds the quantities that must not grow under a steady workload.
type resourceUsage struct{ memory, descriptors, goroutines, state float64 }

// readAnonymousRSS returns a process's anonymous resident memory in bytes. This excludes
// file-backed pages, such as the Raft log's, which the kernel can reclaim.
func readAnonymousRSS(pid int) (float64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, found := strings.Cut(string(status), "\nRssAnon:")
	if !found {
		return 0, fmt.Errorf("status of process %d: no RssAnon", pid)
	}
	var kib float64
	_, err = fmt.Sscanf(rest, "%f kB", &kib)
	return kib * 1024, err
}

// measureResourceUsage reads a server's resource usage from its metrics, from /proc, and from the
// size of its data directory, which contains the Raft log.
func (s *processCluster) measureResourceUsage(ctx context.Context, web *http.Client, server *local.Server) (now resourceUsage) {
	s.b.Helper()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+server.HTTPAddress()+"/metrics", nil)
	s.mustSucceed(err)
	response, err := web.Do(request)
	s.mustSucceed(err)
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		value, _ := strconv.ParseFloat(text, 64)
		switch name {
		case "process_open_fds":
			now.descriptors = value
		case "go_goroutines":
			now.goroutines = value
		}
	}
	s.mustSucceed(lines.Err())
	now.memory, err = readAnonymousRSS(server.Pid())
	s.mustSucceed(err)
	s.mustSucceed(filepath.WalkDir(server.DataDir(), func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			now.state += float64(info.Size())
		}
		return err
	}))
	return now
}

// runSoakWorkload writes files and creates and deletes shares until ctx is done. It returns the
// numbers of successful and failed client operations.
func (s *processCluster) runSoakWorkload(ctx context.Context, api *client.Client, files *dav.Client) (done, failed int) {
	data := bytes.Repeat([]byte{0x5a}, soakFileSize)
	for n := 0; ctx.Err() == nil; n++ {
		errs := []error{files.Put(ctx, fmt.Sprint("file-", n%soakFiles), bytes.NewReader(data), soakFileSize)}
		if n%10 == 0 {
			name := fmt.Sprint("soak-", n)
			_, err := api.Shares().CreateShare(ctx, &cairnv1.CreateShareRequest{Name: name, Size: 1 << 20, Type: "copies"})
			errs = append(errs, err)
			_, err = api.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: name})
			errs = append(errs, err)
		}
		for _, err := range errs {
			switch {
			case err == nil:
				done++
			case ctx.Err() == nil:
				failed++
				s.b.Log(err)
			}
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return done, failed
}

// startBusyLoops starts the given number of CPU-bound processes, which run until the benchmark
// ends.
func startBusyLoops(b *testing.B, processes int) {
	b.Helper()
	for range processes {
		cmd := exec.Command("sh", "-c", "while :; do :; done")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := cmd.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	}
}

// benchSoak runs a steady workload on three servers, and reports resource growth and leader
// elections. CAIRN_BENCH_BUSY sets the number of competing CPU-bound processes per core.
func (r *report) benchSoak(b *testing.B) {
	duration := soakDuration(b)
	busyPerCPU, _ := strconv.Atoi(os.Getenv("CAIRN_BENCH_BUSY"))
	s := startWithReplicatedShare(b)
	active, _ := s.awaitReplicasInSync("bench")
	ca, err := s.CA()
	s.mustSucceed(err)
	share, err := s.clientFor(active).Shares().GetShare(b.Context(), &cairnv1.GetShareRequest{Share: "bench"})
	s.mustSucceed(err)
	files, err := dav.New(dav.Config{URL: share.GetShare().GetLocations()[0].GetUrl(), CA: ca, User: "bench", Password: s.password, Connections: 1})
	s.mustSucceed(err)
	defer files.Close()
	s.commitWarmupChanges(b.Context(), s.clientFor(active))
	before, err := s.Status(b.Context(), active)
	s.mustSucceed(err)
	startBusyLoops(b, busyPerCPU*runtime.NumCPU())
	ctx, cancel := context.WithTimeout(b.Context(), duration)
	defer cancel()
	var done, failed int
	var working sync.WaitGroup
	api := s.clientFor(active)
	working.Go(func() { done, failed = s.runSoakWorkload(ctx, api, files) })
	all := s.sampleResourceUsage(ctx, duration/soakSamples)
	working.Wait()
	after, err := s.Status(b.Context(), active)
	s.mustSucceed(err)
	title := fmt.Sprintf("%v of %d operations beside %d busy processes on %d CPUs: ", duration, done, busyPerCPU*runtime.NumCPU(), runtime.NumCPU())
	elections := after.GetTerm() - before.GetTerm()
	r.addRow(row{title: title + "elections and failed operations", figures: []float64{float64(elections) + float64(failed)}, goal: goalAtMost(0), detail: fmt.Sprint(elections, " elections")})
	for _, what := range []struct {
		name  string
		value func(resourceUsage) float64
	}{
		{"memory of three servers, MiB", func(s resourceUsage) float64 { return s.memory / (1 << 20) }}, {"descriptors", func(s resourceUsage) float64 { return s.descriptors }},
		{"goroutines", func(s resourceUsage) float64 { return s.goroutines }}, {"state and log on disk, MiB", func(s resourceUsage) float64 { return s.state / (1 << 20) }},
	} {
		r.addRow(row{title: what.name + ", in the last sixth", figures: []float64{meanOverSixthOfSamples(all, 5, what.value)}, detail: "in the second: " + formatMeasurement(meanOverSixthOfSamples(all, 1, what.value))})
	}
}

// sampleResourceUsage samples the total resource usage of all servers at the given interval until
// ctx is done.
func (s *processCluster) sampleResourceUsage(ctx context.Context, every time.Duration) (all []resourceUsage) {
	web := s.newHTTPClient()
	defer web.CloseIdleConnections()
	for {
		select {
		case <-time.After(every):
		case <-ctx.Done():
			return all
		}
		var sum resourceUsage
		for _, server := range s.Servers() {
			now := s.measureResourceUsage(s.b.Context(), web, server)
			sum.memory, sum.descriptors, sum.goroutines, sum.state = sum.memory+now.memory, sum.descriptors+now.descriptors, sum.goroutines+now.goroutines, sum.state+now.state
		}
		all = append(all, sum)
	}
}

// meanOverSixthOfSamples splits the samples into six equal parts, and returns the mean of the part
// with the given zero-based index.
func meanOverSixthOfSamples(all []resourceUsage, part int, value func(resourceUsage) float64) (mean float64) {
	some := all[part*len(all)/6 : (part+1)*len(all)/6]
	for _, one := range some {
		mean += value(one) / float64(len(some))
	}
	return mean
}
