package assembly

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/internal/portcheck"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// CheckInterval is how often the node checks its replicated state, and runs Checks.Periodic.
const CheckInterval = 5 * time.Second

// Checks is what the detectors observe of a node's servers and network.
type Checks struct {
	Services func() map[cairn.Protocol]loops.Service
	// CheckLink is loops.ServiceWatcher.CheckNetwork. It may be nil.
	CheckLink func(physical string) (problem, err error)
	// ClientAddresses, Network and WasFencedSince are those of portcheck.Checker.
	ClientAddresses func() map[string]string
	Network         portcheck.Network
	WasFencedSince  func(cairn.Protocol, time.Time) bool
	// Periodic has further checks, whose failures are reported as those of a loop.
	Periodic map[cairn.LoopID]func(context.Context) error
}

func (n *Node) newPortChecker() *portcheck.Checker {
	checks := n.parts.Checks
	return &portcheck.Checker{
		Node: n.self, Addresses: checks.ClientAddresses, Network: checks.Network, WasFencedSince: checks.WasFencedSince,
		View: n.Member.View, Record: n.config.Loops.RecordResult, TimeoutScale: n.config.Patience,
		CallPeer: func(ctx context.Context, peer cairn.NodeID, request *peerv1.ProbePortsRequest) (*peerv1.ProbePortsResponse, error) {
			conn, err := n.Member.Conn(ctx, peer)
			if err != nil {
				return nil, err
			}
			return peerv1.NewPortServiceClient(conn).ProbePorts(ctx, request)
		},
	}
}

// runChecks runs the checks, and reports all failing loops to the cluster, until ctx is cancelled.
func (n *Node) runChecks(ctx context.Context) {
	tracker, checks, interval := n.config.Loops, n.parts.Checks, CheckInterval*time.Duration(n.config.Patience)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		tracker.RunPeriodicCheck(ctx, cairn.LoopID{Loop: cairn.LoopState}, interval, n.checkReplicatedStateHealth)
	})
	running.Go(func() {
		tracker.RunPeriodicCheck(ctx, cairn.LoopID{Loop: cairn.LoopState, Instance: "sync times"}, interval, n.Replicas.SaveSyncTimes)
	})
	for id, check := range checks.Periodic {
		running.Go(func() { tracker.RunPeriodicCheck(ctx, id, interval, check) })
	}
	services := &loops.ServiceWatcher{
		Node: n.self, Tracker: tracker, Cluster: n.Member, Services: checks.Services, CheckNetwork: checks.CheckLink, TimeoutScale: n.config.Patience,
	}
	running.Go(func() { services.Run(ctx) })
	running.Go(func() { n.Ports.Run(ctx) })
	running.Go(func() { n.watchClock(ctx) })
	reporter := &loops.Reporter{
		Node: n.self, Tracker: tracker, Cluster: n.Member, Logger: n.config.Logger, TimeoutScale: n.config.Patience, Slowdown: n.config.Slowdown,
	}
	reporter.Run(ctx)
}

// checkReplicatedStateHealth returns an error if the node's copy of the replicated state has
// diverged, lags behind, or cannot be stored safely.
func (n *Node) checkReplicatedStateHealth(ctx context.Context) error {
	if _, diverged := n.Member.Machine().Divergence(); diverged {
		return errors.New("its state differs from the leader's")
	}
	if err := n.Member.LogError(); err != nil {
		return err
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(n.config.Cluster.DataDir, &disk); err != nil {
		return fmt.Errorf("data directory %s: %w", n.config.Cluster.DataDir, err)
	}
	if disk.Bavail < disk.Blocks/20 && disk.Bavail*uint64(disk.Bsize) < 1<<30 {
		return fmt.Errorf("data directory %s: its disk is more than 95%% full", n.config.Cluster.DataDir)
	}
	if _, err := n.Member.ReadView(ctx); err != nil && n.Member.LeaseValid() {
		return fmt.Errorf("it does not keep up with the leader's log: %w", err)
	}
	return nil
}
