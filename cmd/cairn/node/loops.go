package node

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/internal/portcheck"
	"github.com/cairn-storage/cairn/schedule"
)

// newLoopResultRecorder returns a function that records the results of a background loop.
func (n *Node) newLoopResultRecorder(loop cairn.Loop) func(error) {
	return func(err error) { n.loops.RecordResult(cairn.LoopID{Loop: loop}, err) }
}

// newReplicaResultRecorder returns a function that records the results of a loop of any replica.
func (n *Node) newReplicaResultRecorder(loop cairn.Loop) func(cairn.ReplicaID, error) {
	return func(id cairn.ReplicaID, err error) {
		n.loops.RecordResult(cairn.LoopID{Loop: loop, Instance: string(id)}, err)
	}
}

// backupTimeLimit returns how long a scheduled backup of a share may take.
func (n *Node) backupTimeLimit(id string) time.Duration {
	view := n.member.View()
	share := view.Share(cairn.ShareID(id))
	if share == nil {
		return assembly.CopyLimit
	}
	return scheduleTimeLimit(view.BackupPlanOf(share).When, time.Now())
}

// scheduleTimeLimit returns how long a scheduled run may take before it counts as stalled. A run
// must end before the next one is due, so the limit is the schedule's interval, clamped between
// assembly.DecisionLimit and assembly.CopyLimit.
func scheduleTimeLimit(text string, now time.Time) time.Duration {
	when, err := schedule.ParseWhen(text)
	// The schedule is invalid, which the share actor reports. Use the longest time limit.
	if err != nil {
		return assembly.CopyLimit
	}
	next := when.Next(now)
	return min(max(when.Next(next).Sub(next), assembly.DecisionLimit), assembly.CopyLimit)
}

// newChecks returns the checks of what only a real server has.
func (n *Node) newChecks() assembly.Checks {
	checks := assembly.Checks{
		Services:        func() map[cairn.Protocol]loops.Service { return n.served().serviceChecks(n.settings.States()) },
		Network:         portcheck.Sockets{},
		ClientAddresses: func() map[string]string { return n.served().config.clientAddresses() },
		WasFencedSince: func(protocol cairn.Protocol, since time.Time) bool {
			gate := n.served().fences()[protocol]
			return gate != nil && gate.MayHaveBlockedSince(since)
		},
		Periodic: map[cairn.LoopID]func(context.Context) error{
			{Loop: cairn.LoopSetting, Instance: "added pools"}:     n.pools.CheckList,
			{Loop: cairn.LoopSetting, Instance: "NFS 4.2"}:         n.checkNFS42,
			{Loop: cairn.LoopAddress, Instance: loops.FileServers}: n.checkFileServers,
			{Loop: cairn.LoopAudit}:                                func(context.Context) error { return n.audit.Err() },
			{Loop: cairn.LoopCertificate, Instance: "https"}:       func(context.Context) error { return n.credentials.checkValidity(time.Now()) },
		},
	}
	if n.sandboxes != nil {
		checks.CheckLink = n.sandboxes.CheckLink
	}
	return checks
}

// pollLoop runs a check periodically until ctx ends, and records its results.
func (n *Node) pollLoop(ctx context.Context, id cairn.LoopID, check func(context.Context) error) {
	n.loops.RunPeriodicCheck(ctx, id, assembly.CheckInterval*time.Duration(max(1, n.member.Identity().Patience)), check)
}

// serviceChecks returns the checks of the protocols that have their own server or service addresses.
func (s *protocolSet) serviceChecks(states map[string]settings.State) map[cairn.Protocol]loops.Service {
	all := make(map[cairn.Protocol]loops.Service)
	for protocol, gate := range s.fences() {
		all[protocol] = loops.Service{CheckServer: gate.CheckServer, CheckLinks: gate.Addresses().CheckLinks}
	}
	for protocol, volumes := range s.volumeServers() {
		if volumes.addresses.Unsupported == nil {
			all[protocol] = loops.Service{CheckLinks: volumes.addresses.Addresses.CheckLinks}
		}
	}
	// Unlike a protocol of the file, one of the cluster can be missing on a running node.
	for _, protocol := range cairn.SettingProtocols() {
		state, isSet := states[string(protocol)]
		service := all[protocol]
		if !isSet || service.CheckServer != nil {
			continue
		}
		service.CheckServer = func() error {
			if s.servers[protocol] != nil {
				return nil
			}
			return fmt.Errorf("is not served: %s", state.Reason)
		}
		all[protocol] = service
	}
	return all
}
