package cleanstop

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// hostsTimeout limits the stop of a node that the quorum needs. Supervisors wait for 90 s.
const hostsTimeout = 75 * time.Second

// awaitHosts keeps the quorum while another node uses a volume as a disk. When all machines shut
// down together, the slowest one could otherwise not flush the disks of its guests. A node stops
// its server after its disks, so nodes that wait never wait for each other.
func (s *stop) awaitHosts(ctx context.Context, deadline time.Time) {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for awaited := ""; ; {
		select {
		case <-ctx.Done():
			s.logger.Warn("stop: a node still has volumes attached; its disks wait until a majority of the nodes is back", "node", awaited)
			return
		default:
		}
		status := s.Status()
		if status.Leader == "" || status.HasQuorumAfterStop() {
			return
		}
		host := s.findBusyHost(s.Machine().View())
		if host == "" {
			return
		}
		if host != awaited {
			s.logger.Info("stop: waiting for a node that has volumes attached, because the quorum needs this one", "node", host)
			awaited = host
		}
		time.Sleep(settleTime)
	}
}

// findBusyHost returns the name of another running node that is the host of a writable volume, or "".
func (s *stop) findBusyHost(view *fsm.View) string {
	isRunning := make(map[string]bool)
	for node := range view.Nodes() {
		isRunning[node.Name] = node.ID != s.self && node.State == cairn.NodeUp && !node.IsStopping
	}
	for share := range view.Shares("") {
		for rule := range view.RulesOf(share.ID, "") {
			if rule.Kind == cairn.AccessHost && rule.Level == cairn.AccessRW && isRunning[rule.Who] {
				return rule.Who
			}
		}
	}
	return ""
}
