package suite

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestMain lets the test binary also act as `cairn server --config FILE` with no-op pools, and
// as the server of a slow disk.
func TestMain(m *testing.M) {
	var err error
	switch {
	case len(os.Args) == 4 && os.Args[1] == "server":
		err = runNoopServer(os.Args[3])
	case len(os.Args) == 4 && os.Args[1] == slowDiskCommand:
		err = serveSlowDisk(os.Args[2], os.Args[3])
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runNoopServer(file string) error {
	config, err := node.LoadConfig(file)
	if err != nil {
		return err
	}
	return node.Run(context.Background(), config, noopDrivers(config), os.Stderr, nil, nil, node.Supervisor{})
}

// poolKind prepares the pool of a server that has not started yet.
type poolKind func(*testing.B, *local.Server)

func dirPools(*testing.B, *local.Server) {}

func noopPools(b *testing.B, server *local.Server) { server.Use(testBinary(b)) }

func testBinary(b *testing.B) string {
	b.Helper()
	self, err := os.Executable()
	mustSucceed(b, err)
	return self
}

// cairnBinary returns the path of the binary to measure.
func cairnBinary(b *testing.B) string {
	b.Helper()
	if path := os.Getenv("CAIRN_BENCH_BINARY"); path != "" {
		return path
	}
	return buildProgram(b, "../..", "./cmd/cairn")
}

// startServers runs n server processes with default timings.
func startServers(b *testing.B, n int, poolSize string, kind poolKind) *processCluster {
	b.Helper()
	return startConfiguredServers(b, n, local.Config{Executable: cairnBinary(b), PoolSize: poolSize}, kind)
}

func startConfiguredServers(b *testing.B, n int, config local.Config, kind poolKind) *processCluster {
	b.Helper()
	config.Dir = b.TempDir()
	c, err := local.New(config)
	mustSucceed(b, err)
	for range n {
		server, err := c.Prepare()
		mustSucceed(b, err)
		kind(b, server)
	}
	b.Cleanup(func() { mustSucceed(b, c.Close()) })
	mustSucceed(b, c.Start(b.Context(), n))
	s := &processCluster{Cluster: c, b: b}
	_, err = s.leaderClient().Types().CreateType(b.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{Name: shareType, Format: "files"}})
	mustSucceed(b, err)
	return s
}

// buildProgram compiles a program of the module in dir into bin/bench, unless it is up to date, and
// returns its path.
func buildProgram(b *testing.B, dir, program string) string {
	b.Helper()
	binary, err := filepath.Abs(filepath.Join("..", "..", "bin", "bench", program))
	mustSucceed(b, err)
	if out, err := exec.CommandContext(b.Context(), "go", "build", "-C", dir, "-o", binary, program).CombinedOutput(); err != nil {
		b.Fatalf("build of %s: %v\n%s", program, err, out)
	}
	return binary
}

func (s *processCluster) leaderClient() *client.Client {
	s.b.Helper()
	leader, err := s.Leader(s.b.Context())
	s.mustSucceed(err)
	return s.clientFor(leader)
}

// createShares creates n shares in batches and returns their IDs.
func (s *processCluster) createShares(n int) (ids []string) {
	s.b.Helper()
	for api := s.leaderClient(); len(ids) < n; {
		batch := &cairnv1.CreateSharesRequest{}
		for i := range min(fsm.MaxBatch, n-len(ids)) {
			batch.Shares = append(batch.Shares, &cairnv1.CreateShareRequest{Name: fmt.Sprint("share-", len(ids)+i), Size: 1 << 20, Type: shareType})
		}
		response, err := api.Shares().CreateShares(s.b.Context(), batch)
		s.mustSucceed(err)
		for _, created := range response.GetShares() {
			ids = append(ids, created.GetShare().GetId())
		}
	}
	return ids
}

// awaitSharesAvailable waits until every share is available.
func (s *processCluster) awaitSharesAvailable() {
	s.b.Helper()
	for api, token, more := s.leaderClient(), "", true; more; more = token != "" {
		s.mustSucceed(local.Await(s.b.Context(), "available shares", func(ctx context.Context) (bool, error) {
			page, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{PageToken: token, PageSize: 200})
			if err != nil || slices.ContainsFunc(page.GetShares(), func(s *cairnv1.Share) bool { return s.GetStatus() != "available" }) {
				return false, err
			}
			token = page.GetNextPageToken()
			return true, nil
		}))
	}
}

// cpuTime returns the CPU time that all threads of a process have used so far.
func cpuTime(b *testing.B, pid int) time.Duration {
	b.Helper()
	const scheduled = 2 // selects the process CPU clock, encoded as in clock_getcpuclockid(3)
	var used unix.Timespec
	mustSucceed(b, unix.ClockGettime(^int32(pid)<<3|scheduled, &used))
	return time.Duration(used.Nano())
}

// measureIdleCPU returns the percentage of one core that a server uses while it has no clients.
func measureIdleCPU(b *testing.B, server *local.Server, duration time.Duration) float64 {
	before := cpuTime(b, server.Pid())
	local.Pause(b.Context(), duration)
	return 100 * float64(cpuTime(b, server.Pid())-before) / float64(duration)
}
