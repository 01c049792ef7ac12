package cluster

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
)

// maxVoters is the maximum number of Raft voters. Five tolerate the loss of two machines, and more
// would slow down every commit.
const maxVoters = 5

// These are the keys in the metadata of an autopilot server.
const zoneKey, stateKey, witnessKey = "zone", "state", "witness"

// voterCandidate holds the properties of a server that planVoterChanges considers.
type voterCandidate struct {
	id        raft.ServerID
	zone      string
	isVoter   bool
	isLeader  bool
	isWitness bool
	isDown    bool // committed as down, although a new leader may still count it as healthy
	healthy   bool // the server is healthy, or has not been unhealthy long enough to be replaced
	stable    bool // the server has been healthy long enough to be promoted
}

// planVoterChanges returns the servers to promote to voters and the voters to demote.
//
// It aims for an odd number of at most five voters, because four tolerate no more failures than
// three. Two voters are the exception: like one, they tolerate no failure, but every acknowledged
// write is on two disks. A failed voter is replaced if a healthy server is available. Otherwise it
// stays, so that a failure never shrinks the quorum and the voter can return. The voters are
// spread over the zones as evenly as the servers allow. Where the zones permit either, a storage node
// votes rather than the witness.
func planVoterChanges(servers []voterCandidate) (promote, demote []raft.ServerID) {
	slices.SortStableFunc(servers, func(a, b voterCandidate) int { return cmp.Compare(a.id, b.id) })
	var failed, healthy, waiting []voterCandidate
	for _, s := range servers {
		switch {
		case s.isVoter && s.healthy || s.isLeader:
			healthy = append(healthy, s)
		case s.isVoter:
			failed = append(failed, s)
		case s.stable:
			waiting = append(waiting, s)
		}
	}
	usable := slices.Concat(healthy, failed, waiting)
	want := targetVoterCount(len(usable), slices.ContainsFunc(usable, func(s voterCandidate) bool { return s.isWitness }))
	inZone := make(map[string]int)
	for _, s := range healthy {
		inZone[s.zone]++
	}
	byZone := func(a, b voterCandidate) int { return a.cost(inZone) - b.cost(inZone) }
	nextVoter := func() voterCandidate { return slices.MinFunc(waiting, byZone) }
	spareVoter := func() voterCandidate {
		if i := slices.IndexFunc(healthy, func(s voterCandidate) bool { return s.isDown && !s.isLeader }); i >= 0 {
			return healthy[i]
		}
		return slices.MaxFunc(slices.DeleteFunc(slices.Clone(healthy), func(s voterCandidate) bool { return s.isLeader }), byZone)
	}
	addVoter := func(s voterCandidate) {
		promote, healthy = append(promote, s.id), append(healthy, s)
		waiting = slices.DeleteFunc(waiting, func(other voterCandidate) bool { return other == s })
		inZone[s.zone]++
	}
	removeVoter := func(s voterCandidate) {
		demote = append(demote, s.id)
		healthy = slices.DeleteFunc(healthy, func(other voterCandidate) bool { return other == s })
		inZone[s.zone]--
	}
	for len(failed) > 0 && len(waiting) > 0 {
		addVoter(nextVoter())
		demote, failed = append(demote, failed[0].id), failed[1:]
	}
	for len(healthy)+len(failed) < want && len(waiting) > 0 {
		addVoter(nextVoter())
	}
	for surplus := len(healthy) + len(failed) - want; surplus > 0; surplus-- {
		if len(failed) > 0 {
			demote, failed = append(demote, failed[0].id), failed[1:]
			continue
		}
		removeVoter(spareVoter())
	}
	// Exchange one voter at a time. Autopilot applies only the promotion, and the next plan demotes
	// the surplus voter.
	if len(promote)+len(demote) == 0 && len(waiting) > 0 && len(healthy) > 1 {
		if in, out := nextVoter(), spareVoter(); byZone(out, in) > 2 || out.isWitness && out.zone == in.zone {
			addVoter(in)
			removeVoter(out)
		}
	}
	return promote, demote
}

// cost ranks a server as a voter: each voter in its zone adds 2, and being the witness adds 1.
func (s voterCandidate) cost(inZone map[string]int) int {
	if s.isWitness {
		return 2*inZone[s.zone] + 1
	}
	return 2 * inZone[s.zone]
}

func targetVoterCount(servers int, hasWitness bool) int {
	switch {
	case servers == 2 && hasWitness: // The witness could not continue alone, but its failure would stop both.
		return 1
	case servers >= maxVoters:
		return maxVoters
	case servers > 2 && servers%2 == 0:
		return servers - 1
	}
	return servers
}

// newAutopilot returns the Raft autopilot for this term. It only promotes and demotes servers; the
// replicated state determines membership.
func (t *term) newAutopilot() *autopilot.Autopilot {
	timing := t.node.config.Timing
	return autopilot.New(t.raft, autopilotDelegate{t},
		autopilot.WithPromoter(promoter{}),
		autopilot.WithUpdateInterval(timing.Pilot/2),
		autopilot.WithReconcileInterval(timing.Pilot),
		autopilot.WithLogger(consensus.Logger(t.node.config.Logger)))
}

// autopilotDelegate supplies node information to autopilot. Node health comes from leases and
// heartbeats, not from gossip.
type autopilotDelegate struct{ term *term }

// AutopilotConfig implements autopilot.ApplicationIntegration.
func (v autopilotDelegate) AutopilotConfig() *autopilot.Config {
	timing := v.term.node.config.Timing
	return &autopilot.Config{
		LastContactThreshold:    timing.Lease.TTL,
		MaxTrailingLogs:         timing.Raft.TrailingLogs,
		ServerStabilizationTime: timing.Stable,
	}
}

// NotifyState implements autopilot.ApplicationIntegration.
func (autopilotDelegate) NotifyState(*autopilot.State) {}

// FetchServerStats implements autopilot.ApplicationIntegration using the stored heartbeats.
func (v autopilotDelegate) FetchServerStats(_ context.Context, servers map[raft.ServerID]*autopilot.Server) map[raft.ServerID]*autopilot.ServerStats {
	stats := make(map[raft.ServerID]*autopilot.ServerStats, len(servers))
	for id := range servers {
		if report, age, ok := v.term.reports.latestReport(cairn.NodeID(id)); ok {
			stats[id] = &autopilot.ServerStats{LastContact: age, LastTerm: report.lastTerm, LastIndex: report.lastLog}
		}
	}
	return stats
}

// KnownServers implements autopilot.ApplicationIntegration.
func (v autopilotDelegate) KnownServers() map[raft.ServerID]*autopilot.Server {
	servers := make(map[raft.ServerID]*autopilot.Server)
	for node := range v.term.node.View().Nodes() {
		status := autopilot.NodeFailed
		if _, _, heard := v.term.reports.latestReport(node.ID); heard && node.State == cairn.NodeUp {
			status = autopilot.NodeAlive
		}
		servers[raftID(node.ID)] = &autopilot.Server{
			ID: raftID(node.ID), Name: node.Name, Address: raftAddress(node.ID, node.Address), NodeStatus: status,
			RaftVersion: raft.ProtocolVersionMax, IsLeader: node.ID == v.term.node.identity.Node,
			Meta: map[string]string{zoneKey: node.Zone, stateKey: string(node.State), witnessKey: strconv.FormatBool(node.IsWitness)},
		}
	}
	return servers
}

// RemoveFailedServer implements autopilot.ApplicationIntegration. Autopilot never calls it, because
// dead server cleanup is disabled.
func (autopilotDelegate) RemoveFailedServer(*autopilot.Server) {}

// promoter adapts planVoterChanges to autopilot.Promoter.
type promoter struct{}

// CalculatePromotionsAndDemotions implements autopilot.Promoter.
func (promoter) CalculatePromotionsAndDemotions(config *autopilot.Config, state *autopilot.State) (changes autopilot.RaftChanges) {
	now, stabilization := time.Now(), state.ServerStabilizationTime(config)
	// A server counts as failed only after it has been unhealthy for the whole stabilization time,
	// because a new leader has not received any heartbeats yet.
	failAfter := config.ServerStabilizationTime
	var servers []voterCandidate
	for id, s := range state.Servers {
		servers = append(servers, voterCandidate{
			id: id, zone: s.Server.Meta[zoneKey], isVoter: s.HasVotingRights(), isLeader: s.State == autopilot.RaftLeader,
			healthy: s.Health.Healthy || now.Sub(s.Health.StableSince) < failAfter, stable: s.Health.IsStable(now, stabilization),
			isDown: s.Server.Meta[stateKey] == string(cairn.NodeDown), isWitness: s.Server.Meta[witnessKey] == "true",
		})
	}
	changes.Promotions, changes.Demotions = planVoterChanges(servers)
	return changes
}

// GetServerExt implements autopilot.Promoter.
func (promoter) GetServerExt(*autopilot.Config, *autopilot.ServerState) any { return nil }

// GetStateExt implements autopilot.Promoter.
func (promoter) GetStateExt(*autopilot.Config, *autopilot.State) any { return nil }

// GetNodeTypes implements autopilot.Promoter.
func (promoter) GetNodeTypes(*autopilot.Config, *autopilot.State) map[raft.ServerID]autopilot.NodeType {
	return nil
}

// FilterFailedServerRemovals implements autopilot.Promoter. It allows no removals.
func (promoter) FilterFailedServerRemovals(*autopilot.Config, *autopilot.State, *autopilot.FailedServers) *autopilot.FailedServers {
	return &autopilot.FailedServers{}
}

// IsPotentialVoter implements autopilot.Promoter.
func (promoter) IsPotentialVoter(autopilot.NodeType) bool { return true }
