package server

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/internal/policy"
)

// Health says what one more failure would do. The notes in this file say it for the state to which a
// request leads. They reject nothing, because released programs make the same requests.

const (
	addVoterAdvice = "add a third node, which can be a witness"
	// stopsFailoverShares continues a sentence about the loss of the quorum.
	stopsFailoverShares = ", and all shares and volumes that fail over automatically"
)

// hasSharesThatNeedQuorum reports whether a share of the selected projects would stop without a
// quorum, or could not use its standby.
func hasSharesThatNeedQuorum(v *fsm.View, isSelected func(cairn.ProjectID) bool) bool {
	for s := range v.Shares("") {
		if !s.Deleted() && (s.Server != "" || v.DesiredReplicas(s) > 1) && isSelected(s.Project) {
			return true
		}
	}
	return false
}

func anyProject(cairn.ProjectID) bool { return true }

// countConnected returns how many of the voters one of them can reach, including itself. A leader
// needs a link to each voter of its majority, but they need none to each other.
func countConnected(v *fsm.View, voters []cairn.NodeID) (most int) {
	for _, leader := range voters {
		reached := 0
		for _, id := range voters {
			if !v.IsLinkBroken(leader, id) {
				reached++
			}
		}
		most = max(most, reached)
	}
	return most
}

// namesOfNeededVoters returns the running voters without which the others reach no majority.
func namesOfNeededVoters(v *fsm.View, running []cairn.NodeID, voters int) (names []string) {
	for i, id := range running {
		if countConnected(v, slices.Delete(slices.Clone(running), i, i+1)) <= voters/2 {
			names = append(names, v.Node(id).Name)
		}
	}
	slices.Sort(names)
	return names
}

// projectQuorumConditions tells projects that depend on the quorum that it is at risk, without the
// details of the nodes.
func projectQuorumConditions(v *fsm.View, raft Status, isSelected func(cairn.ProjectID) bool) []cairn.Condition {
	all := quorumConditions(v, raft, "", true, true)
	if cairn.HealthOf(all) != cairn.HealthAtRisk || !hasSharesThatNeedQuorum(v, isSelected) {
		return nil
	}
	all[0].Message = "one more failure of a node stops all changes and failovers" + stopsFailoverShares
	return all
}

// twoVoterNotes says what a failure would do to two voters, if no condition does. Such a cluster is
// healthy while no share depends on its quorum, so that scripts can wait for each node that they add.
func twoVoterNotes(v *fsm.View, raft Status) []string {
	voters := slices.DeleteFunc(slices.Clone(raft.Members), func(m Member) bool { return !m.Voter })
	if len(voters) != 2 || len(quorumConditions(v, raft, "", true, true)) > 0 {
		return nil
	}
	return []string{"the cluster has two voters, so the failure of either stops all changes; " + addVoterAdvice}
}

// spareNotes warns if a share of type t cannot survive a failure with that many replicas. t may be nil.
func spareNotes(t *cairn.ShareType, replicas int) []string {
	if t == nil {
		return nil
	}
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if minCopies == 1 || replicas > minCopies {
		return singleReplicaNotes(t, replicas)
	}
	clients, pair := "hosts", cairn.PairType
	if t.Format == cairn.FormatFiles {
		clients, pair = "clients", cairn.PairShareType
	}
	if replicas < minCopies {
		return []string{fmt.Sprintf("warning: with %s=%d, its %s wait until it has that many replicas in sync; add a replica", cairn.SpecMinCopies, minCopies, clients)}
	}
	return []string{fmt.Sprintf("warning: %s; add a replica, or use the type %s, which continues with one copy", policy.DescribeNoSpare(minCopies, clients), pair)}
}

// newShareMarginNotes warns if a new share of type t would not survive a failure. t may be nil.
func newShareMarginNotes(v *fsm.View, t *cairn.ShareType, replicas int) []string {
	notes := spareNotes(t, replicas)
	if t != nil && t.Failover == cairn.FailoverAuto && replicas > 1 && len(slices.Collect(v.Nodes())) == 2 {
		notes = append(notes, "warning: the cluster has two nodes, so it loses its quorum with either, and nothing fails over; an operator must "+addVoterAdvice)
	}
	return notes
}

// retypeMarginNotes warns if a retype to a synchronous type leaves no replica to spare. v is the state
// before it.
func retypeMarginNotes(v *fsm.View, share *cairn.Share, c *fsm.RetypeShare) []string {
	t := v.FindTypeForCreation(c.Type)
	if t == nil || t.Replication != cairn.ReplicationSync {
		return nil
	}
	has := v.CountReplicas(share)
	if c.Mirrors != nil {
		has += len(*c.Mirrors)
	}
	desired := v.DesiredReplicas(share)
	asyncStandbys := desired - policy.DesiredCopies(v, share)
	notes := newShareMarginNotes(v, t, max(desired, has, int(c.DesiredReplicas))-asyncStandbys)
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if len(notes) == 0 && v.MirrorSet(share.ID) != nil && v.SpareCopies(share) > 0 && v.CountWorkingCopies(share) == minCopies {
		notes = append(notes, fmt.Sprintf("warning: until another replica is in sync, its %s wait whenever one of its nodes is down", share.ClientNoun()))
	}
	return notes
}

// desiredReplicaNotes warns if a request lowers a share's number of replicas until none is spare. v is
// the state before it.
func desiredReplicaNotes(v *fsm.View, share *cairn.Share, requested int) []string {
	fewer := v.DesiredReplicas(share) - requested
	if fewer <= 0 {
		return nil
	}
	return spareNotes(v.Type(share.Type), policy.DesiredCopies(v, share)-fewer)
}

// typeMarginNotes warns if the shares of a type get no replica to spare by default. old is nil for a
// new type.
func typeMarginNotes(old, t *cairn.ShareType) []string {
	lacksSpare := func(t *cairn.ShareType) bool {
		minCopies, _ := t.MinCopies() // The state machine has accepted the type.
		return t.DefaultReplicas() == minCopies && (minCopies > 1 || t.Replication == cairn.ReplicationSync && t.Failover == cairn.FailoverAuto)
	}
	if !lacksSpare(t) || old != nil && lacksSpare(old) {
		return nil
	}
	return []string{fmt.Sprintf("warning: new shares and volumes get %s and need all, so they stop whenever one of their nodes is down; set %s=%d",
		pluralize(t.DefaultReplicas(), "replica"), cairn.SpecDefaultReplicas, t.DefaultReplicas()+1)}
}

// nodeRemovalNotes warns of what one more failure would do after the removal of a node.
func nodeRemovalNotes(v *fsm.View, n *cairn.Node, raft Status) []string {
	return append(quorumRemovalNotes(v, n, raft), shareMarginNotes(v, n, "without node "+n.Name)...)
}

// quorumRemovalNotes warns if the quorum needs all nodes that are up after the removal of one.
func quorumRemovalNotes(v *fsm.View, n *cairn.Node, raft Status) []string {
	remaining, up := 0, 0
	for other := range v.Nodes() {
		if other.ID == n.ID {
			continue
		}
		if remaining++; other.State == cairn.NodeUp {
			up++
		}
	}
	if remaining == 2 {
		return []string{"warning: two nodes remain, so the failure of either will stop all changes and failovers; " + addVoterAdvice}
	}
	// Another node takes the vote. Of four nodes, three vote.
	voters, _ := countVoters(v, n, raft)
	if voters = min(voters, remaining); voters > 2 && up <= (voters+1)/2 {
		return []string{fmt.Sprintf("warning: %d of the %d remaining nodes are up, so one more failure will stop all changes and failovers; start or remove the others", up, remaining)}
	}
	return nil
}

// nodeStopNotes warns of what the outage does for which a drain or a maintenance window prepares.
func nodeStopNotes(v *fsm.View, n *cairn.Node, raft Status) (notes []string) {
	when := "while node " + n.Name + " is down"
	voters, left := countVoters(v, n, raft)
	isVoter := slices.ContainsFunc(raft.Members, func(m Member) bool { return m.Node == n.ID && m.Voter })
	// The cluster replaces a voter that is down if another node can vote.
	for _, m := range raft.Members {
		if other := v.Node(m.Node); left > voters/2 && !m.Voter && m.Node != n.ID && other != nil && other.State == cairn.NodeUp {
			left++
		}
	}
	switch {
	case !isVoter || voters == 1:
	case left <= voters/2:
		notes = append(notes, fmt.Sprintf("warning: %s, the cluster has no quorum, which stops all changes and failovers%s", when, stopsFailoverShares))
	case left == voters/2+1:
		notes = append(notes, fmt.Sprintf("warning: %s, one more failure stops all changes and failovers", when))
	}
	return append(notes, shareMarginNotes(v, n, when)...)
}

// shareMarginNotes returns one warning for each effect of a node's absence on replicated shares.
func shareMarginNotes(v *fsm.View, n *cairn.Node, when string) (notes []string) {
	var stopped, single, noSpare []string
	for _, s := range sharesOnNode(v, n.ID) {
		if s.Deleted() || v.CountReplicas(s) < 2 {
			continue
		}
		name := string(s.Project) + "/" + s.Name
		copies := countCopiesWithout(v, s, func(r *cairn.Replica) bool { return r.Node == n.ID })
		switch needed := v.CountWorkingCopies(s) - v.SpareCopies(s); {
		case copies < needed:
			stopped = append(stopped, name)
		case copies == 1:
			single = append(single, name)
		case copies == needed:
			noSpare = append(noSpare, name)
		}
	}
	for _, group := range []struct {
		effect string
		names  []string
	}{{"too few copies are in sync to serve", stopped}, {"new writes have no other copy in", single}, {"one more failure stops", noSpare}} {
		if len(group.names) > 0 {
			notes = append(notes, fmt.Sprintf("warning: %s, %s %s", when, group.effect, namelist.Join(group.names)))
		}
	}
	return notes
}

// countCopiesWithout is fsm.View.CountWorkingCopies without the excluded replicas.
func countCopiesWithout(v *fsm.View, s *cairn.Share, isExcluded func(*cairn.Replica) bool) int {
	nodes := make(map[cairn.NodeID]bool)
	for r := range v.ReplicasOf(s.ID) {
		if !isExcluded(r) && !r.IsAsync && r.State != cairn.ReplicaOutOfSync && !v.IsLost(r) {
			nodes[r.Node] = true
		}
	}
	return len(nodes)
}
