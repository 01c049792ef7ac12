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

// TestMain also stands in for `cairn server --config FILE`, with pools that do nothing.
func TestMain(m *testing.M) {
	if len(os.Args) != 4 || os.Args[1] != "server" {
		os.Exit(m.Run())
	}
	if err := serveNoop(os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func serveNoop(file string) error {
	config, err := node.LoadConfig(file)
	if err != nil {
		return err
	}
	return node.Run(context.Background(), config, noopDrivers(config), os.Stderr, nil, nil, node.Supervisor{})
}

// pools says what the servers keep shares in.
type pools bool

const (
	directories pools = false
	noPools     pools = true
)

// startServers runs n server processes with default timings.
func startServers(b *testing.B, n int, poolSize string, kind pools) *replicated {
	b.Helper()
	c, err := local.New(local.Config{Dir: b.TempDir(), Executable: build(b, "../..", "./cmd/cairn"), PoolSize: poolSize})
	check(b, err)
	b.Cleanup(func() { check(b, c.Close()) })
	self, err := os.Executable()
	check(b, err)
	for range n {
		server, err := c.Prepare()
		check(b, err)
		if kind == noPools {
			server.Use(self)
		}
	}
	check(b, c.Start(b.Context(), n))
	s := &replicated{Cluster: c, b: b}
	_, err = s.leader().Types().CreateType(b.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{Name: shareType, Format: "files"}})
	check(b, err)
	return s
}

// build compiles a program of the module in dir, unless bin has it already.
func build(b *testing.B, dir, program string) string {
	b.Helper()
	binary, err := filepath.Abs(filepath.Join("..", "..", "bin", "bench", program))
	check(b, err)
	if out, err := exec.CommandContext(b.Context(), "go", "build", "-C", dir, "-o", binary, program).CombinedOutput(); err != nil {
		b.Fatalf("build of %s: %v\n%s", program, err, out)
	}
	return binary
}

func (s *replicated) leader() *client.Client {
	s.b.Helper()
	leader, err := s.Leader(s.b.Context())
	s.check(err)
	return s.api(leader)
}

// createAll creates n shares in batches, and returns their identifiers.
func (s *replicated) createAll(n int) (ids []string) {
	s.b.Helper()
	for api := s.leader(); len(ids) < n; {
		batch := &cairnv1.CreateSharesRequest{}
		for i := range min(fsm.MaxBatch, n-len(ids)) {
			batch.Shares = append(batch.Shares, &cairnv1.CreateShareRequest{Name: fmt.Sprint("share-", len(ids)+i), Size: 1 << 20, Type: shareType})
		}
		answer, err := api.Shares().CreateShares(s.b.Context(), batch)
		s.check(err)
		for _, made := range answer.GetShares() {
			ids = append(ids, made.GetShare().GetId())
		}
	}
	return ids
}

// awaitAvailable waits until every share is available.
func (s *replicated) awaitAvailable() {
	s.b.Helper()
	for api, token, more := s.leader(), "", true; more; more = token != "" {
		s.check(local.Await(s.b.Context(), "available shares", func(ctx context.Context) (bool, error) {
			page, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{PageToken: token, PageSize: 200})
			if err != nil || slices.ContainsFunc(page.GetShares(), func(s *cairnv1.Share) bool { return s.GetStatus() != "available" }) {
				return false, err
			}
			token = page.GetNextPageToken()
			return true, nil
		}))
	}
}

// cpuTime is what the threads of a process have used so far.
func cpuTime(b *testing.B, pid int) time.Duration {
	b.Helper()
	const scheduled = 2 // the clock of a process, as clock_getcpuclockid(3) names it
	var used unix.Timespec
	check(b, unix.ClockGettime(^int32(pid)<<3|scheduled, &used))
	return time.Duration(used.Nano())
}

// idleCPU is the percentage of a core that a server uses while no client calls.
func idleCPU(b *testing.B, server *local.Server, long time.Duration) float64 {
	before := cpuTime(b, server.Pid())
	local.Pause(b.Context(), long)
	return 100 * float64(cpuTime(b, server.Pid())-before) / float64(long)
}
