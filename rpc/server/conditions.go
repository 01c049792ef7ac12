package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxConditions limits the size of a health response: one failed node can cause a condition on each
// of 25,000 shares.
const maxConditions = 200

// healthReadTimeout limits the linearizable read of a health request. It is long enough for an
// election, but shorter than the timeouts of monitoring systems.
const healthReadTimeout = 5 * time.Second

// GetHealth returns the health of the cluster or a project, with the conditions that cause it.
func (s *clusterService) GetHealth(ctx context.Context, req *pb.GetHealthRequest) (*pb.GetHealthResponse, error) {
	who := callerOf(ctx)
	project := who.soleVisibleProject()
	if requested := req.GetProject(); requested != "" && requested != allProjects {
		var err error
		if project, err = who.resolveProject(requested); err != nil {
			return nil, err
		}
	}
	read, cancel := context.WithTimeout(ctx, healthReadTimeout)
	defer cancel()
	v, err := s.viewForRead(read, nil)
	if err != nil && !isQuorumError(err) {
		return nil, err
	}
	hasQuorum, status := err == nil, s.cfg.Membership.Status()
	if !hasQuorum {
		v, status = s.lastKnownState()
	}
	isClusterWide := project == "" && who.boundProject() == ""
	all := quorumConditions(v, status, s.cfg.Self, hasQuorum, isClusterWide)
	isSelected := func(p cairn.ProjectID) bool { return (project == "" || p == project) && who.canSee(p) }
	if isClusterWide {
		all = append(all, s.certificateConditions(v)...)
	} else if hasQuorum {
		all = projectQuorumConditions(v, status, isSelected)
	}
	for c := range placement.Conditions(v) {
		if isSelected(c.Project) {
			all = append(all, c)
		}
	}
	response := &pb.GetHealthResponse{Health: string(overallHealth(all)), Scope: clusterRef(v).String()}
	if err := listConditions(response, all, req); err != nil {
		return nil, err
	}
	if project != "" {
		response.Scope = "project/" + string(project)
	} else if who.boundProject() != "" {
		response.Scope = "project/" + allProjects
	} else {
		response.StateBackups = stateBackupsPB(v)
	}
	if isClusterWide && hasQuorum {
		response.Notes = slices.Concat(twoVoterNotes(v, status), lockNotes(v), closedNodeNotes(v))
	}
	return response, nil
}

// overallHealth derives the cluster's health from all conditions. A lost node or pool counts only
// as degraded, because the conditions of the shares show whether clients are affected.
func overallHealth(all []cairn.Condition) cairn.Health {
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

// quorumConditions returns a health condition if Raft quorum is lost or at risk. The replicated
// state cannot show this. Every caller is told about a lost quorum, but only callers who may see
// nodes get the details.
func quorumConditions(v *fsm.View, raft Status, self cairn.NodeID, hasQuorum, detailed bool) []cairn.Condition {
	c := cairn.Condition{Resource: clusterRef(v)}
	voters := 0
	var running []cairn.NodeID
	var unresponsive []string
	for _, m := range raft.Members {
		n := v.Node(m.Node)
		if !m.Voter || n == nil {
			continue
		}
		if voters++; raft.nodeState(n) == cairn.NodeUp {
			running, c.Since = append(running, n.ID), max(c.Since, n.Network.Since)
		} else {
			unresponsive, c.Since = append(unresponsive, n.Name), max(c.Since, n.DownAt)
		}
	}
	up, needed := len(running), namesOfNeededVoters(v, running, voters)
	areTooFewUp := up < voters && up <= voters/2+1
	switch {
	case !hasQuorum:
		c.Health, c.Reason, c.Since = cairn.HealthUnavailable, cairn.ReasonNoLeader, 0
		c.Message = fmt.Sprintf("node %s cannot reach a leader, so changes and failovers are blocked, and other conditions may be outdated", nodeName(v, self))
		if detailed && len(unresponsive) > 0 {
			slices.Sort(unresponsive)
			c.Message += "; no response from " + namelist.Join(unresponsive)
		}
	case detailed && (areTooFewUp || voters > 2 && len(needed) > 0):
		c.Health, c.Reason = cairn.HealthAtRisk, cairn.ReasonQuorumAtRisk
		c.Message = fmt.Sprintf("%d of %d voters are up; one more failure stops all changes and failovers", up, voters)
		if !areTooFewUp {
			c.Message = "the network fails between voters; the failure of node " + strings.Join(needed, " or ") + " stops all changes and failovers"
		}
		if hasSharesThatNeedQuorum(v, anyProject) {
			c.Message += stopsFailoverShares
		}
	case detailed && raft.MissingVoters > 0:
		want := voters + raft.MissingVoters
		c.Health, c.Reason = cairn.HealthDegraded, cairn.ReasonTooFewVoters
		c.Message = fmt.Sprintf("the cluster has %d of its %d voters, because a node cannot vote yet", voters, want)
		if voters < 3 && want >= 3 {
			c.Health = cairn.HealthAtRisk
			c.Message += "; the failure of a voter stops all changes and failovers"
		}
	case detailed && voters == 2 && hasSharesThatNeedQuorum(v, anyProject):
		c.Health, c.Reason = cairn.HealthAtRisk, cairn.ReasonTwoVoters
		c.Message = "the cluster has two voters; the failure of either stops all changes and failovers" + stopsFailoverShares
	default:
		return nil
	}
	return []cairn.Condition{c}
}

// healthPB returns a resource's overall health, and its health conditions as API messages.
func healthPB(conditions []cairn.Condition) (string, []*pb.Condition) {
	return string(cairn.HealthOf(conditions)), conditionsPB(conditions)
}

func conditionsPB(conditions []cairn.Condition) (out []*pb.Condition) {
	for _, c := range conditions {
		out = append(out, &pb.Condition{
			Resource: c.Resource.String(), Id: c.Resource.ID, Project: string(c.Project), Health: string(c.Health), Reason: string(c.Reason),
			Message: cairn.TrimSentinels(c.Message), Since: formatTimestamp(c.Since), LastSuccess: formatTimestamp(c.LastSuccess), NextStep: remediationAdvice(c),
		})
	}
	return out
}

// originAdvice returns the step on the node or pool that causes a condition, or "".
func originAdvice(c cairn.Condition, target string) string {
	name := c.Origin.Name
	switch {
	case c.IsWitness:
	case c.Origin.State == cairn.OriginLost:
		return "node " + name + " must join again; an administrator runs cairn node join on its machine, with the token from: cairn node token create --rejoin --name " + name
	case c.Origin.State == cairn.OriginMaintenance && c.Reason == cairn.ReasonStandbyDown:
		return "start node " + name + "; its replicas are not rebuilt until its maintenance ends, so if it stays down, an operator can run: cairn node maintenance " + name + " --end"
	case c.Origin.State == cairn.OriginDown && c.Reason == cairn.ReasonStandbyDown:
		return "start node " + name + "; if it stays down, and another node has room: cairn replica add " + target
	case c.Origin.State == cairn.OriginDraining:
		return "node " + name + " takes no new replicas; unless it is being retired, an operator can run: cairn node drain " + name + " --undo"
	case c.Origin.State == cairn.OriginFrozen:
		return "pool " + name + " takes no new replicas; unless it is being retired, an operator can run: cairn pool thaw " + name
	case c.Origin.State == cairn.OriginFailed:
		return failedPoolAdvice(name)
	}
	return ""
}

func failedPoolAdvice(pool string) string {
	return "mount or repair the disk of pool " + pool + "; if it is lost, unmount it (umount -l), and mount an empty one in its place; an administrator then runs: cairn pool replace " + pool
}

// recycleBinAdvice names the share by its ID, because another share may have its name by now.
func recycleBinAdvice(s *cairn.Share) string {
	return fmt.Sprintf("restore it, or delete it permanently: cairn %s delete %s --now --project %s", s.Ref().Kind, s.ID, s.Project)
}

// closedNodeNotes reminds operators of each drain and maintenance window of a node that is up.
func closedNodeNotes(v *fsm.View) (notes []string) {
	for n := range v.NodesByName() {
		if n.State == cairn.NodeUp && n.Draining && !n.IsRetiring {
			notes = append(notes, fmt.Sprintf("node %s is drained, and takes no new replicas; to end that, an operator can run: cairn node drain %[1]s --undo", n.Name))
		}
		if n.State == cairn.NodeUp && n.MaintenanceUntil != 0 {
			notes = append(notes, fmt.Sprintf("node %s is in maintenance, so its replicas would not be rebuilt; to end that, an operator can run: cairn node maintenance %[1]s --end", n.Name))
		}
	}
	return notes
}

// remediationAdvice returns advice for an operator about a condition. Its commands are safe to
// paste: one that can lose data asks for confirmation.
func remediationAdvice(c cairn.Condition) string {
	target := c.Resource.String()
	if c.Project != "" {
		target += " --project " + string(c.Project)
	}
	if advice := originAdvice(c, target); advice != "" {
		return advice
	}
	switch isShare := c.Resource.Kind == cairn.KindShare; {
	case isShare && c.Reason == cairn.ReasonTooFewCopies:
		return "start the nodes of the other replicas or repair their pools, or add a replica; clients continue once a mirror has caught up: cairn why " + target
	case isShare && c.Reason == cairn.ReasonDataLost:
		return "start any replica that is down; otherwise revert the share, restore a backup, or delete the named snapshot; then scrub it: cairn share scrub --help"
	case isShare && c.Reason == cairn.ReasonSnapshotDamaged:
		return "check the pool's disks and free space; replace its replica or delete the snapshot, and scrub the share: cairn replica list " + target
	}
	switch c.Reason {
	case cairn.ReasonNoLeader, cairn.ReasonQuorumAtRisk:
		return "an operator must start the voters that are down, or repair their network: cairn cluster status"
	case cairn.ReasonTwoVoters:
		return "an operator must " + addVoterAdvice + ": cairn node token create --help"
	case cairn.ReasonTooFewVoters:
		return "wait a few seconds; if the node still cannot vote, an operator must check its network and log: cairn cluster status"
	case cairn.ReasonNodeDown:
		if c.Project != "" {
			return "start the node, or check whether a standby can take over: cairn why " + target
		}
		if c.IsWitness {
			return "start the witness, or check its network and log; if the machine is lost, join another witness, which replaces it: cairn node join --help"
		}
		return "start the node's server, or check its network and log; if the machine is lost, an operator can see what its removal loses: cairn node remove " + c.Origin.Name + " --force --dry-run"
	case cairn.ReasonNodeUnreachable:
		return "check the node's firewall, cable, switch port and MTU; it returns by itself after the repair"
	case cairn.ReasonLinkBroken:
		return "check the firewalls, routes and MTU between these nodes, in both directions; an operator can list their addresses: cairn node list; cairn cluster network show"
	case cairn.ReasonPoolFault:
		if c.Resource.Kind == cairn.KindPool {
			return failedPoolAdvice(c.Resource.Name)
		}
		return "check the pool's disk: cairn why " + target
	case cairn.ReasonPoolSlow:
		return "check the disk, its cable and the kernel's log; move its replicas away before you replace it: cairn why " + target
	case cairn.ReasonShareFull:
		return "delete files, extend the share, or change its limit with cairn share set --warn-at; to extend it: cairn share extend --help"
	case cairn.ReasonPoolFull:
		if c.Project != "" {
			return "delete its snapshots, and delete or trim data that no snapshot contains; an administrator can extend the pools or move replicas: cairn replica list " + target
		}
		return "extend the pool, or delete snapshots, shares or volumes: cairn share list --usage --project '*'; cairn volume list --usage --project '*'"
	case cairn.ReasonServerFault:
		return "fix the cause, such as a security service's password; the node keeps trying: cairn why " + target
	case cairn.ReasonStandbysApart:
		return "wait for the moves that are running, or bring a standby of each share to one node: cairn share move --help"
	case cairn.ReasonZoneAtRisk:
		return "an administrator can move replicas to other zones: cairn rebalance --dry-run"
	case cairn.ReasonTooFewCopies:
		return "start the nodes of the other replicas or repair their pools, or add a replica; hosts continue once a mirror has caught up: cairn why " + target
	case cairn.ReasonReplicaMissing:
		return "the cluster adds the replica when a pool has room; start or add a node, or lower the number with set --replicas: cairn replica list " + target
	case cairn.ReasonNoSpareReplica:
		return "add a replica; on two nodes, change a synchronous type to pair or pair-share; or accept a single replica with set --replicas: cairn replica list " + target
	case cairn.ReasonSingleCopy:
		return "start the node of its mirror and let that catch up, or add a replica; if one copy is intended, change its type to local or local-share: cairn replica list " + target
	case cairn.ReasonStandbyStale:
		return "start that node or repair that pool, and nothing is lost; if it is lost for good, a forced promotion gives up those writes: cairn why " + target
	case cairn.ReasonNoAddress:
		return "assign one, and let the clients mount or attach it again: cairn " + string(c.Resource.Kind) + " set-address --help"
	case cairn.ReasonNoPath:
		return "attach it to that host again, connect every portal there, and check the firewalls in between: cairn volume attach --help"
	case cairn.ReasonResuming:
		return "wait a few seconds; for what the node is doing: cairn why " + target
	case cairn.ReasonRestoring:
		return "let its nodes join, give them access to the repository, and wait; for the progress: cairn task list --project " + string(c.Project)
	case cairn.ReasonNotRestored:
		return "an operator can try again or choose another backup; if there is none, delete it: cairn backup resume --help"
	case cairn.ReasonUnconfirmed:
		return "revoke them again; unless this is a rehearsal, confirm the restore: cairn cluster confirm-restore --help"
	case cairn.LoopKeys.Reason():
		return "start the other storage nodes, and check the free space of this node's data directory; the node keeps trying: cairn node list"
	case cairn.LoopStateBackup.Reason():
		return "an administrator must repair the repository or the node's access to it; the leader keeps trying: cairn repository list"
	case cairn.ReasonEncrypting:
		return "wait; if it cannot continue, free space in its pools, and repair or remove replicas that are out of sync: cairn replica list " + target
	case cairn.ReasonConverting:
		return "wait for the conversion, or cancel its task: cairn why " + target
	case cairn.ReasonHostFenced:
		return "stop what uses the volume on the host, and then reattach it; detach a host that no longer needs it: cairn volume reattach --help"
	case cairn.ReasonIncomplete:
		return "repeat the restore or import, or decide whether to use the data: cairn why " + target
	case cairn.ReasonDataLost:
		return "start any replica that is down; otherwise overwrite the bytes, restore the volume, or delete the named snapshot; then scrub it: cairn volume scrub --help"
	case cairn.ReasonSnapshotDamaged:
		return "check the pool's disks and free space; replace its replica or delete the snapshot, and scrub the volume: cairn replica list " + target
	case cairn.ReasonOrphanedReplica:
		return "an administrator can manage the orphan to read its data, or delete it with cairn pool delete-object; for the manage command: cairn pool list --unmanaged"
	case cairn.ReasonScheduleMissed:
		return "change its type, or give it a schedule of its own: cairn share set --help"
	case cairn.ReasonReplicasDiffer:
		return "check the disks of its pools, and decide which replica to retain: cairn why " + target
	case cairn.LoopScrub.Reason():
		return "bring its replicas in sync, or raise scrub.rate on their nodes: cairn why " + target
	case cairn.ReasonStandbyOutOfSync:
		return "wait for the transfer, unless the column ERROR shows why it cannot proceed: cairn replica list " + target + " -o wide"
	case cairn.ReasonStandbyFault:
		if c.IsStandbyIntact {
			return "fix the cause on the standby's node; the standby is in sync, so keep it: cairn why " + target
		}
		return "repair the standby's pool or follow its error; unless it has diverged data, you can replace the standby with cairn replica remove and add: cairn replica list " + target + " -o wide"
	case cairn.LoopRecycle.Reason():
		return "free space in the share, or fix what the error names in its folder #deleted; until then, deleted files may be lost or stay too long; the node keeps trying"
	case cairn.LoopSync.Reason():
		return "check the pools and the kernel's log of the node, and let users check the files that they saved last; this ends a minute after the last failure: cairn why " + target
	case cairn.LoopDiscovery.Reason():
		return "repair or remove that program on the node, which keeps restarting it; clients can still use the server's address or DNS name"
	case cairn.LoopPermissions.Reason():
		if strings.Contains(c.Message, ": home folder") {
			return "connect as a user with the level admin, and rename or delete what has that name, or fix the error; the node then creates the home folder by itself"
		}
		return "wait for the conversion, or fix its error; for files that stay open, select 'Replace all child object permission entries' on their folder in Windows; for closed ones, add a rule with the level admin; the node checks again by itself"
	case cairn.LoopReservations.Reason():
		return "promote a replica on another node, and check this node's kernel and log: cairn volume promote --help"
	case cairn.LoopFlush.Reason():
		return "extend or repair the pool; then detach all hosts, attach them again, and check their file systems: cairn volume detach --help"
	case cairn.LoopReplication.Reason():
		return "check the free space and disks of both pools, and the network between them: cairn replica list " + target + " -o wide"
	case cairn.LoopBackup.Reason():
		return "repair the repository or the node's access to it; the node retries every minute; to list existing backups: cairn backup list --help"
	case cairn.LoopBackupCheck.Reason():
		return "repair or move the files that it names, wait for its next backup, or relocate a repository that shares its disk; to list existing backups: cairn backup list --help"
	case cairn.ReasonRepositoryDamaged:
		return "check the repository's storage; return the lost files, or create new backups and delete the damaged ones: cairn backup list " + c.Resource.Name + " --project '*'"
	case cairn.ReasonRepositoryUnmaintained:
		return "fix the cause; the node keeps trying, and an operator can start it at once: cairn repository verify --help"
	case cairn.LoopSchedule.Reason():
		return "fix the cause, such as an exhausted quota or a full pool; the node retries within five minutes"
	case cairn.LoopSweep.Reason(), cairn.LoopCapacity.Reason(), cairn.LoopUsage.Reason():
		return "check the pool's disks and the node's log"
	case cairn.LoopPoolCheck.Reason():
		return "follow the advice in the warning; to see all notes about the pool: cairn pool show " + c.Resource.Name
	case cairn.LoopServe.Reason():
		return "stop the program that has the port, or fix what keeps the server from starting; the node keeps trying"
	case cairn.LoopLink.Reason():
		return "check the interface, its cable and its switch port"
	case cairn.LoopPort.Reason():
		return "open the port in the node's firewall; if only the other nodes are meant to be blocked, give all nodes the same rule"
	case cairn.LoopAddress.Reason():
		if c.Resource.Kind == cairn.KindNode { // It has probed a file server.
			return "allow the MAC address in the switch or hypervisor, or take the address from the other machine"
		}
		return "free the address, or allow it for all nodes in the cloud's port security; an administrator can also choose another: cairn " + string(c.Resource.Kind) + " set-address --help"
	case cairn.LoopObserve.Reason():
		return "repair the tool or permission that the error names; until then, no share leaves the node because of that check"
	case cairn.LoopClock.Reason():
		return "check the date on each node, and synchronize the clocks; if they are right, this ends within an hour; an administrator can compare them: cairn cluster status"
	case cairn.LoopState.Reason():
		return "check the disk of the node's data directory; if the node's state has diverged, remove the node and join it again"
	case cairn.ReasonCertificateExpiring, cairn.ReasonCertificateExpired:
		if c.Resource.Kind == cairn.KindCluster {
			return "an administrator must rotate the CA: cairn cluster ca --help"
		}
		return "an administrator can issue a new certificate, or disable or delete the user: cairn user create --help"
	case cairn.LoopAlert.Reason():
		return "an administrator must repair the target or the node's access to it, or add the alert again with other values: cairn alert list -o wide"
	case cairn.LoopWebhook.Reason(), cairn.LoopTraces.Reason():
		return "check the receiver and its URL in the node's configuration"
	case cairn.LoopSetting.Reason():
		return "fix the cause; the node keeps trying, but reads the sections of its file only when it starts; an administrator can see its settings: cairn config show --node " + c.Resource.Name
	case cairn.LoopUnlock.Reason():
		return "remove the cause before the node restarts; if a key file is damaged, let the node join again; if its unlock_command's new output is intended, an administrator can run: cairn node rebind " + c.Resource.Name
	case cairn.LoopDomain.Reason():
		return "fix the cause, such as the password file of [smb.domain] or the node's clock; the node keeps trying"
	}
	if c.Project == "" {
		return "check the node's log, and run on the node: cairn doctor"
	}
	if c.Reason == cairn.ReasonReplicaFault && c.Health == cairn.HealthUnavailable {
		return "if no replica has the data any more, restore a backup under a new name, and delete " + c.Resource.String() + " afterwards; see the details: cairn why " + target
	}
	return "see the details: cairn why " + target
}

// addHealthConditionLines adds a resource's health conditions to an explanation.
func (q *explainer) addHealthConditionLines(f *facts, conditions []cairn.Condition) {
	for _, c := range conditions {
		text := string(c.Health)
		if c.Since != 0 {
			text += " for " + q.formatAge(c.Since)
		}
		text += " (" + string(c.Reason) + "): " + c.Message
		if c.LastSuccess != 0 {
			text += "; last successful run " + q.formatAge(c.LastSuccess) + " ago"
		}
		f.addLine("health", "%s", text)
		if c.Reason == cairn.ReasonPoolFault && c.Resource.Kind == cairn.KindPool {
			f.addLine("next step", "%s", remediationAdvice(c))
		}
	}
}

// describeWorstCondition returns a clause such as ", but is degraded: ..." for a resource's
// summary, or "" if there are no conditions.
func describeWorstCondition(conditions []cairn.Condition) string {
	if len(conditions) == 0 {
		return ""
	}
	health := string(conditions[0].Health)
	if conditions[0].Health == cairn.HealthAtRisk {
		health = "at risk"
	}
	return ", but is " + health + ": " + conditions[0].Message
}
