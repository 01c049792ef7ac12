package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxConditions bounds a response: one failed node can give 25,000 shares a condition.
const maxConditions = 200

// healthReadTimeout leaves time for an election, and is below the timeouts of monitoring systems.
const healthReadTimeout = 5 * time.Second

// GetHealth is described in the proto file.
func (s *clusterService) GetHealth(ctx context.Context, req *pb.GetHealthRequest) (*pb.GetHealthResponse, error) {
	who := callerOf(ctx)
	project := who.onlyProject()
	if asked := req.GetProject(); asked != "" && asked != allProjects {
		var err error
		if project, err = who.project(asked); err != nil {
			return nil, err
		}
	}
	read, cancel := context.WithTimeout(ctx, healthReadTimeout)
	defer cancel()
	v, err := s.view(read, nil)
	if err != nil && !noQuorum(err) {
		return nil, err
	}
	hasQuorum := err == nil
	if !hasQuorum {
		v = s.cfg.State.View()
	}
	all := clusterConditions(v, s.cfg.Membership.Status(), s.cfg.Self, hasQuorum, project == "" && who.bound() == "")
	for c := range v.Conditions() {
		if (project == "" || c.Project == project) && who.sees(c.Project) {
			all = append(all, c)
		}
	}
	// Nodes and pools come first: they are the causes of what is wrong with shares.
	rank := func(c cairn.Condition) int { return min(len(c.Project), 1) }
	slices.SortStableFunc(all, func(a, b cairn.Condition) int {
		return cmp.Or(rank(a)-rank(b), b.Health.Severity()-a.Health.Severity(), cmp.Compare(a.Project, b.Project), cmp.Compare(a.Resource.Name, b.Resource.Name))
	})
	shown := min(len(all), maxConditions)
	answer := &pb.GetHealthResponse{
		Health: string(verdict(all)), Conditions: conditionsPB(all[:shown]), Omitted: int64(len(all) - shown), Scope: clusterRef(v).String(),
	}
	if project != "" {
		answer.Scope = "project/" + string(project)
	} else if who.bound() != "" {
		answer.Scope = "project/" + allProjects
	}
	return answer, nil
}

// verdict is the health of the cluster. The loss of a node or a pool only degrades it: the
// conditions of the shares say whether clients are affected.
func verdict(all []cairn.Condition) cairn.Health {
	capped := slices.Clone(all)
	for i, c := range capped {
		if c.Health == cairn.HealthUnavailable && (c.Resource.Kind == cairn.KindNode || c.Resource.Kind == cairn.KindPool) {
			capped[i].Health = cairn.HealthDegraded
		}
	}
	return cairn.HealthOf(capped)
}

func clusterRef(v *fsm.View) cairn.Ref {
	ref := cairn.Ref{Kind: cairn.KindCluster}
	if c := v.Cluster(); c != nil {
		ref.ID, ref.Name = string(c.ID), c.Name
	}
	return ref
}

// clusterConditions judges the quorum, which the replicated state cannot show. Every caller learns
// that it is lost; the details are for callers who may see nodes.
func clusterConditions(v *fsm.View, raft Status, self cairn.NodeID, hasQuorum, detailed bool) []cairn.Condition {
	c := cairn.Condition{Resource: clusterRef(v)}
	voters, up := 0, 0
	var silent []string
	for _, m := range raft.Members {
		n := v.Node(m.Node)
		if !m.Voter || n == nil {
			continue
		}
		if voters++; raft.state(n) == cairn.NodeUp {
			up++
		} else {
			silent, c.Since = append(silent, n.Name), max(c.Since, n.DownAt)
		}
	}
	switch {
	case !hasQuorum:
		c.Health, c.Reason, c.Since = cairn.HealthUnavailable, cairn.ReasonNoLeader, 0
		c.Message = fmt.Sprintf("node %s cannot reach a leader, so nothing can change or fail over, and other conditions may be outdated", nodeName(v, self))
		if detailed && len(silent) > 0 {
			slices.Sort(silent)
			c.Message += "; no response from " + some(silent)
		}
	case detailed && up < voters && up <= voters/2+1:
		c.Health, c.Reason = cairn.HealthAtRisk, cairn.ReasonQuorumAtRisk
		c.Message = fmt.Sprintf("%d of %d voters are up; one more failure stops all changes and failovers", up, voters)
	default:
		return nil
	}
	return []cairn.Condition{c}
}

// healthPB renders the conditions of one resource with their verdict.
func healthPB(conditions []cairn.Condition) (string, []*pb.Condition) {
	return string(cairn.HealthOf(conditions)), conditionsPB(conditions)
}

func conditionsPB(conditions []cairn.Condition) (out []*pb.Condition) {
	for _, c := range conditions {
		out = append(out, &pb.Condition{
			Resource: c.Resource.String(), Id: c.Resource.ID, Project: string(c.Project), Health: string(c.Health), Reason: string(c.Reason),
			Message: c.Message, Since: timestamp(c.Since), LastSuccess: timestamp(c.LastSuccess), NextStep: nextStep(c),
		})
	}
	return out
}

// nextStep returns what an operator should do about a condition. The commands in it only read.
func nextStep(c cairn.Condition) string {
	target := c.Resource.String()
	if c.Project != "" {
		target += " --project " + string(c.Project)
	}
	switch c.Reason {
	case cairn.ReasonNoLeader, cairn.ReasonQuorumAtRisk:
		return "start the voters that are down, or repair their network: cairn cluster status"
	case cairn.ReasonNodeDown:
		if c.Project != "" {
			return "start the node, or see whether a standby can take over: cairn why " + target
		}
		return "start the node's server, or check its network and log; if the machine is lost: cairn node remove --help"
	case cairn.ReasonPoolFault:
		return "check the pool's disk: cairn why " + target
	case cairn.ReasonPoolFull:
		return "extend the pool, or delete snapshots or shares: cairn share list --usage --project '*'"
	case cairn.ReasonStandbyDown:
		return "start the node, or add another replica: cairn replica list " + target
	case cairn.ReasonStandbyOutOfSync:
		return "wait for the transfer: cairn replica list " + target
	case cairn.ReasonStandbyFault:
		return "repair the standby's pool, or replace the standby with cairn replica remove and add: cairn replica list " + target + " -o wide"
	case cairn.LoopReplication.Reason():
		return "an operator should check the space and disks of both pools, and the network between them: cairn replica list " + target + " -o wide"
	case cairn.LoopBackup.Reason():
		return "repair the repository or the node's access to it; the node retries every minute; the backups so far: cairn backup list --help"
	case cairn.LoopSchedule.Reason():
		return "remove the cause, such as a full quota or pool; the node retries within five minutes"
	case cairn.LoopSweep.Reason(), cairn.LoopCapacity.Reason(), cairn.LoopUsage.Reason():
		return "check the pool's disks and the node's log"
	case cairn.LoopPoolCheck.Reason():
		return "do what the warning says; all notes of the pool: cairn pool show " + c.Resource.Name
	case cairn.LoopState.Reason():
		return "check the disk of the node's data directory; if its state differs, remove the node and let it join again"
	case cairn.LoopWebhook.Reason(), cairn.LoopTraces.Reason():
		return "check the receiver and its URL in the node's configuration"
	}
	if c.Project == "" {
		return "check the node's log, and run there: cairn doctor"
	}
	return "see the details: cairn why " + target
}

// explainConditions adds a resource's conditions to an explanation.
func (q *question) explainConditions(f *facts, conditions []cairn.Condition) {
	for _, c := range conditions {
		text := string(c.Health)
		if c.Since != 0 {
			text += " for " + q.since(c.Since)
		}
		text += " (" + string(c.Reason) + "): " + c.Message
		if c.LastSuccess != 0 {
			text += "; last run without an error " + q.since(c.LastSuccess) + " ago"
		}
		f.add("health", "%s", text)
	}
}

// butUnhealthy continues a summary with the worst condition; it returns "" if there is none.
func butUnhealthy(conditions []cairn.Condition) string {
	if len(conditions) == 0 {
		return ""
	}
	health := string(conditions[0].Health)
	if conditions[0].Health == cairn.HealthAtRisk {
		health = "at risk"
	}
	return ", but is " + health + ": " + conditions[0].Message
}
