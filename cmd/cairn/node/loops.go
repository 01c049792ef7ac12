package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/loops"
	"github.com/cairn-storage/cairn/schedule"
)

// A run of a background loop counts as stalled after these durations.
const (
	decisionLimit = 10 * time.Minute // time limit for loops that only read the state and propose commands
	sweepLimit    = time.Hour
	copyLimit     = 25 * time.Hour // time limit for loops that copy a share, which may take a day
)

// checkInterval is how often the node checks its replicated state, audit log and packet filters for
// errors.
const checkInterval = 5 * time.Second

// newLoopResultRecorder returns a function that records the results of a background loop.
func (n *Node) newLoopResultRecorder(loop cairn.Loop) func(error) {
	return func(err error) { n.loops.RecordResult(cairn.LoopID{Loop: loop}, err) }
}

// backupTimeLimit returns how long a scheduled backup of a share may take.
func (n *Node) backupTimeLimit(id string) time.Duration {
	view := n.member.View()
	share := view.Share(cairn.ShareID(id))
	if share == nil {
		return copyLimit
	}
	return scheduleTimeLimit(view.BackupPlanOf(share).When, time.Now())
}

// scheduleTimeLimit returns how long a scheduled run may take before it counts as stalled. A run
// must end before the next one is due, so the limit is the schedule's interval, clamped between
// decisionLimit and copyLimit.
func scheduleTimeLimit(text string, now time.Time) time.Duration {
	when, err := schedule.ParseWhen(text)
	// The schedule is invalid, which the share actor reports. Use the longest time limit.
	if err != nil {
		return copyLimit
	}
	next := when.Next(now)
	return min(max(when.Next(next).Sub(next), decisionLimit), copyLimit)
}

// reportFailingBackgroundLoops reports failing background loops to the cluster until the context is
// cancelled.
func (n *Node) reportFailingBackgroundLoops(ctx context.Context) {
	replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
	id := n.member.Identity()
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { n.pollLoop(ctx, cairn.LoopID{Loop: cairn.LoopState}, n.checkReplicatedStateHealth) })
	running.Go(func() {
		n.pollLoop(ctx, cairn.LoopID{Loop: cairn.LoopAudit}, func(context.Context) error { return n.audit.Err() })
	})
	running.Go(func() {
		n.pollLoop(ctx, cairn.LoopID{Loop: cairn.LoopCertificate, Instance: "https"}, func(context.Context) error { return n.credentials.checkValidity(time.Now()) })
	})
	watcher := &loops.ServiceWatcher{Node: id.Node, Tracker: &n.loops, Cluster: n.member, Services: n.serviceChecks, TimeoutScale: id.Patience}
	if n.sandboxes != nil {
		watcher.CheckNetwork = n.sandboxes.CheckLink
	}
	running.Go(func() { watcher.Run(ctx) })
	running.Go(func() { n.newPortChecker().Run(ctx) })
	running.Go(func() { n.newAddressChecker().Run(ctx) })
	reporter := &loops.Reporter{Node: id.Node, Tracker: &n.loops, Cluster: n.member, Logger: n.logger, TimeoutScale: id.Patience}
	reporter.Run(ctx)
}

// pollLoop runs a check periodically until ctx ends, and records its results.
func (n *Node) pollLoop(ctx context.Context, id cairn.LoopID, check func(context.Context) error) {
	n.loops.RunPeriodicCheck(ctx, id, checkInterval*time.Duration(max(1, n.member.Identity().Patience)), check)
}

// serviceChecks returns the checks of the protocols that have their own server or service addresses.
func (n *Node) serviceChecks() map[cairn.Protocol]loops.Service {
	all, served := make(map[cairn.Protocol]loops.Service), n.served()
	for protocol, gate := range served.fences() {
		all[protocol] = loops.Service{CheckServer: gate.CheckServer, CheckLinks: gate.Addresses().CheckLinks}
	}
	if volumes := served.volumes(); volumes != nil && volumes.addresses.Unsupported == nil {
		all[cairn.ProtocolNBD] = loops.Service{CheckLinks: volumes.addresses.Addresses.CheckLinks}
	}
	// Unlike a protocol of the file, one of the cluster can be missing on a running node.
	states := n.settings.allStates()
	for _, protocol := range cairn.SettingProtocols() {
		service, state := all[protocol], states[string(protocol)]
		if state == nil || service.CheckServer != nil {
			continue
		}
		service.CheckServer = func() error {
			if served.servers[protocol] != nil {
				return nil
			}
			return fmt.Errorf("is not served: %s", state.GetReason())
		}
		all[protocol] = service
	}
	return all
}

// checkReplicatedStateHealth returns an error if the node's copy of the replicated state has
// diverged, lags behind, or cannot be stored safely.
func (n *Node) checkReplicatedStateHealth(ctx context.Context) error {
	if _, diverged := n.member.Machine().Divergence(); diverged {
		return errors.New("its state differs from the leader's")
	}
	if err := n.member.LogError(); err != nil {
		return err
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(n.config.DataDir, &disk); err != nil {
		return fmt.Errorf("data directory %s: %w", n.config.DataDir, err)
	}
	if disk.Bavail < disk.Blocks/20 && disk.Bavail*uint64(disk.Bsize) < 1<<30 {
		return fmt.Errorf("data directory %s: its disk is more than 95%% full", n.config.DataDir)
	}
	if _, err := n.member.ReadView(ctx); err != nil && n.member.LeaseValid() {
		return fmt.Errorf("it does not keep up with the leader's log: %w", err)
	}
	return nil
}
