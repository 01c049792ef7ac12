package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// explainer builds the response of the Why RPC, which explains a resource's state to an operator.
// The result depends only on the struct's fields: the cluster state, the time, and the nodes'
// reports.
type explainer struct {
	view   *fsm.View
	now    time.Time
	raft   Status
	actors map[cairn.ReplicaID]actorReport
	// The sync field holds the replication progress of standbys. The failoverWait field says why a
	// failover has not happened yet, and is set only on the leader.
	sync         map[cairn.ReplicaID]*SyncState
	failoverWait string
}

func (q *explainer) explainResource(about subject) *pb.WhyResponse {
	switch {
	case about.share != nil:
		return q.explainShare(about.share)
	case about.snapshot != nil:
		return q.explainSnapshot(about.snapshot)
	case about.replica != nil:
		return q.explainReplica(about.replica)
	case about.network != nil:
		return q.explainShareNetwork(about.network)
	case about.server != nil:
		return q.explainShareServer(about.server)
	case about.node != nil:
		return q.explainNode(about.node)
	}
	return q.explainPool(about.pool)
}

// facts collects the detail lines of an explanation.
type facts []*pb.WhyLine

func (f *facts) addLine(topic, format string, args ...any) {
	*f = append(*f, &pb.WhyLine{Topic: topic, Text: fmt.Sprintf(format, args...)})
}

func (f *facts) addFaultLine(topic string, q *explainer, fault cairn.Fault) {
	if !fault.Healthy() {
		f.addLine(topic, "%s for %s: %s", fault.Code, q.formatAge(fault.At), fault.Message)
	}
}

func (q *explainer) explainShare(s *cairn.Share) *pb.WhyResponse {
	task, active := q.view.Task(s.ID), q.view.Replica(s.Active)
	var f facts
	f.addLine("status", "%s (Manila: %s)", cairn.DisplayStatus(s, task), cairn.ManilaStatus(s, task))
	q.addHealthConditionLines(&f, placement.ShareConditions(q.view, s))
	f.addFaultLine("fault", q, s.Fault)
	if task != nil {
		f.addLine("task", "%s", q.describeTask(task))
	}
	for _, running := range q.view.RunningTasksOf(s.ID) {
		f.addLine("waiting", "%s waits for %s", running.Kind, q.view.DescribeTask(running).WaitsFor)
	}
	move, server := q.explainMove(&f, s), q.explainShareServerOf(&f, s)
	mirrors := q.explainMirrors(&f, s)
	q.explainScrub(&f, s)
	q.explainEachReplica(&f, s)
	q.explainNetworkFence(&f, s)
	q.explainAttachments(&f, s)
	pending := q.pendingSnapshotsAndRules(s)
	if reason := q.explainFailover(&f, s); reason != "" {
		return &pb.WhyResponse{Summary: fmt.Sprintf("%s %s waits for a failover: %s", s.Ref().Kind, s.Name, reason), Lines: f}
	}
	for _, w := range pending {
		f.addLine("waiting", "%s", w)
	}
	if s.Status == cairn.StatusAvailable && s.Format == cairn.FormatFiles && len(slices.Collect(q.view.RulesOf(s.ID, ""))) == 0 {
		f.addLine("access", "no client has access, because there are no access rules; see: cairn access allow --help")
	}
	summary := q.shareSummary(s, task, active, pending)
	if move != "" && !task.Running() && s.Fault.Healthy() {
		summary = move
	}
	return &pb.WhyResponse{Summary: string(s.Ref().Kind) + " " + s.Name + cmp.Or(server, mirrors, summary), Lines: f}
}

// shareSummary returns the one-line description of a share's state, without the leading share name.
func (q *explainer) shareSummary(s *cairn.Share, task *cairn.Task, active *cairn.Replica, pending []string) string {
	progress := q.describeReconcileProgress(active)
	switch {
	case fsm.IsReplicating(task):
		return fmt.Sprintf(" has its new data, and the %s waits until the standbys have it too; cancel the task to stop waiting", task.Kind)
	case task.Running() && task.Step != "":
		return fmt.Sprintf(" has been %s for %s: step %s; %s", cairn.DisplayStatus(s, task), q.formatAge(task.StartedAt), task.Step, progress)
	case task.Running():
		return fmt.Sprintf(" has been %s for %s: %s", fsm.OperationOf(task.Kind).Activity, q.formatAge(task.StartedAt), progress)
	case s.Status == cairn.StatusCreating:
		return fmt.Sprintf(" has been creating for %s: %s", q.formatAge(s.CreatedAt), progress)
	case s.Status == cairn.StatusDeleting:
		return " is being deleted: " + progress
	case !s.Fault.Healthy():
		return fmt.Sprintf(" has had a fault for %s (%s): %s", q.formatAge(s.Fault.At), s.Fault.Message, progress)
	case s.IsIncomplete():
		return fmt.Sprintf(" may have incomplete data: its %s ended unfinished %s ago", s.Incomplete.Task, q.formatAge(s.Incomplete.Since))
	case len(pending) > 0:
		return fmt.Sprintf(" is available and waits for %s: %s", strings.Join(pending, ", "), progress)
	case task != nil && task.State == cairn.TaskFailed:
		return fmt.Sprintf(" is available; its last task (%s) failed %s ago: %s", task.Kind, q.formatAge(task.EndedAt), task.Fault.Message)
	case active != nil && !active.Settled():
		return " is available, with changes in progress: " + progress
	case active != nil && q.isReconcileSlow(active) && q.actors[active.ID].status.Step == "":
		return " is available, but its pool does not respond, so clients may have to wait: " + progress
	case active != nil && q.isReconcileSlow(active):
		return " is available: " + progress
	}
	for r := range q.view.ReplicasOf(s.ID) {
		if r.Role == cairn.RoleStandby && q.actors[r.ID].status.LastError != "" {
			return " is available, but a standby has a problem: " + q.describeReconcileProgress(r)
		}
		if lag := q.describeLag(r); lag != "" {
			return " is available, and " + lag
		}
	}
	if unhealthy := describeWorstCondition(placement.ShareConditions(q.view, s)); unhealthy != "" {
		return " is available" + unhealthy
	}
	return " is available" + q.describeAttachedHosts(s) + "; nothing is pending"
}

// describeLag describes why a standby lags behind the active replica, or returns "" if no lag is
// known.
func (q *explainer) describeLag(r *cairn.Replica) string {
	state := q.sync[r.ID]
	switch {
	case r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present:
		return ""
	case isMirror(q.view, r):
		return q.describeMirrorLag(r)
	case state != nil && state.Error != "":
		return fmt.Sprintf("the standby on node %s cannot be updated: %s; Cairn keeps trying", nodeName(q.view, r.Node), state.Error)
	case r.DisplayState() == cairn.ReplicaInSync:
		return ""
	case state != nil && state.Total > 0:
		return fmt.Sprintf("the standby on node %s is receiving data: %s of about %s", nodeName(q.view, r.Node), cairn.FormatSize(state.Received), cairn.FormatSize(state.Total))
	}
	return fmt.Sprintf("the standby on node %s is %s", nodeName(q.view, r.Node), r.State)
}

// slowReconcile is the duration after which a reconcile run is reported as slow. Inspecting a
// healthy pool is always faster, and so are most other steps. A hung run becomes a replica fault
// only after a minute or more.
const slowReconcile = 5 * time.Second

// isReconcileSlow reports whether the replica's current reconcile run has lasted longer than
// slowReconcile.
func (q *explainer) isReconcileSlow(r *cairn.Replica) bool {
	since := q.actors[r.ID].status.Since
	return !since.IsZero() && q.now.Sub(since) > slowReconcile
}

func (q *explainer) describeTask(t *cairn.Task) string {
	text := string(t.Kind)
	if t.Size != 0 {
		text += " to " + cairn.FormatSize(t.Size)
	}
	if snap := q.view.Snapshot(t.Snapshot); snap != nil && fsm.IsInPlace(t) {
		text += " with the safety snapshot " + snap.Name
	} else if snap != nil {
		text += " to snapshot " + snap.Name
	}
	if t.Running() {
		text += fmt.Sprintf(", running for %s; it holds the lock", q.formatAge(t.StartedAt))
	} else {
		text += fmt.Sprintf(", %s %s ago", t.State, q.formatAge(t.EndedAt))
	}
	if !t.Fault.Healthy() {
		text += ": " + t.Fault.Message
	}
	return text
}

// pendingSnapshotsAndRules lists the share's snapshots and access rules that its node has yet to
// reconcile.
func (q *explainer) pendingSnapshotsAndRules(s *cairn.Share) (out []string) {
	for snap := range q.view.SnapshotsOf(s.ID) {
		if snap.Status != cairn.StatusAvailable {
			out = append(out, fmt.Sprintf("snapshot %s (%s)", snap.Name, snap.Status))
		}
	}
	var causes map[string]string
	if q.view.WorstRuleState(s.ID) == cairn.RuleError {
		causes = findRuleFailures(q.view, s)
	}
	for rule := range q.view.RulesOf(s.ID, "") {
		if rule.State != cairn.RuleActive {
			what := "access of " + string(rule.Kind)
			if s.IsVolume() {
				what = "the attachment to host"
			}
			state := string(rule.State)
			if cause := causes[ruleKey(string(rule.Kind), rule.Who)]; rule.State == cairn.RuleError && cause != "" {
				state += ": " + cause
			}
			out = append(out, fmt.Sprintf("%s %s (%s)", what, rule.Who, state))
		}
	}
	return out
}

// explainEachReplica adds lines about the state and reconciliation of each of the share's replicas
// to an explanation.
func (q *explainer) explainEachReplica(f *facts, s *cairn.Share) {
	for r := range q.view.ReplicasOf(s.ID) {
		q.addReplicaDetailLines(f, r)
	}
}

func (q *explainer) addReplicaDetailLines(f *facts, r *cairn.Replica) {
	f.addLine("replica", "%s in pool %s, desired state %s at generation %d, last reported generation %d", r.DisplayState(), poolName(q.view, r.Pool), r.Want.Presence, r.Generation, r.Have.Generation)
	f.addFaultLine("replica fault", q, r.Have.Fault)
	if s := q.view.Share(r.Share); s != nil && r.Role == cairn.RoleStandby && !r.Corrupt.Healthy() {
		f.addLine("repair", "cairn replica resync %s %s --project %s", s.Ref(), nodeName(q.view, r.Node), s.Project)
	}
	if isMirror(q.view, r) {
		q.addMirrorLines(f, r)
	}
	if n := q.view.Node(r.Node); n == nil || n.State != cairn.NodeUp {
		f.addLine("node", "%s", q.describeReconcileProgress(r))
		return
	}
	// The health has the defects that keep a standby from serving.
	if defects := fitness.Rate(q.view, r) &^ fitness.CannotServe; r.Role == cairn.RoleStandby && defects != 0 {
		cause, _ := fitness.Explain(q.view, r, defects)
		f.addLine("avoided", "other replicas take over first: %s", cause)
	}
	if lag := q.describeLag(r); lag != "" {
		f.addLine("replication", "%s", lag)
	}
	if state := q.sync[r.ID]; state != nil && state.LeftOut != "" {
		f.addLine("left out", "the standby on node %s lacks %s", nodeName(q.view, r.Node), state.LeftOut)
	}
	l := q.actors[r.ID]
	switch a := l.status; {
	case l.err != nil:
		f.addLine("node", "%s does not respond: %v", nodeName(q.view, r.Node), l.err)
	default:
		if a.Step != "" && !a.Since.IsZero() {
			f.addLine("step", "%s (for %s)", a.Step, q.formatElapsed(a.Since))
		}
		if a.LastError != "" {
			f.addLine("last error", "%s (%s in a row)", a.LastError, pluralize(a.Attempts, "failure"))
		}
		if !a.Next.IsZero() {
			f.addLine("next attempt", "%s", q.formatTimeUntil(a.Next))
		}
	}
}

// describeReconcileProgress describes a replica's reconciliation: its node, the current step, the
// last error and the next attempt.
func (q *explainer) describeReconcileProgress(r *cairn.Replica) string {
	if r == nil {
		return "it has no known replica"
	}
	n := q.view.Node(r.Node)
	if n == nil {
		return fmt.Sprintf("its node %s is no longer a member of the cluster", r.Node)
	}
	if n.State != cairn.NodeUp {
		return fmt.Sprintf("node %s is %s%s; this continues when the node is back", n.Name, n.State, q.downtimeSuffix(n))
	}
	l := q.actors[r.ID]
	switch a := l.status; {
	case l.err != nil:
		return fmt.Sprintf("node %s does not respond (%v)", n.Name, l.err)
	case !a.Since.IsZero():
		return fmt.Sprintf("node %s has been working on it for %s (%s)", n.Name, q.formatElapsed(a.Since), cmp.Or(a.Step, "inspecting the pool"))
	case a.LastError != "":
		text := fmt.Sprintf("the last attempt on node %s failed: %s", n.Name, a.LastError)
		if !a.Next.IsZero() {
			text += "; next attempt " + q.formatTimeUntil(a.Next)
		}
		return text
	case a.Queued:
		return fmt.Sprintf("it is queued on node %s", n.Name)
	case r.Settled():
		return fmt.Sprintf("node %s has finished all changes", n.Name)
	case !r.Have.Fault.Healthy():
		return fmt.Sprintf("node %s reported: %s", n.Name, r.Have.Fault.Message)
	}
	return fmt.Sprintf("node %s has not reported on the latest change yet (generation %d, last report %d)", n.Name, r.Generation, r.Have.Generation)
}

func (q *explainer) explainReplica(r *cairn.Replica) *pb.WhyResponse {
	var f facts
	if s := q.view.Share(r.Share); s != nil {
		f.addLine(string(s.Ref().Kind), "%s in project %s, %s", s.Name, s.Project, s.Status)
	}
	q.addReplicaDetailLines(&f, r)
	return &pb.WhyResponse{Summary: "replica " + string(r.ID) + ": " + q.describeReconcileProgress(r), Lines: f}
}

func (q *explainer) explainSnapshot(s *cairn.Snapshot) *pb.WhyResponse {
	var f facts
	f.addLine("status", "%s", s.Status)
	f.addFaultLine("fault", q, s.Fault)
	for i := range q.view.InstancesOf(s.ID) {
		if r := q.view.Replica(i.Replica); r != nil {
			f.addLine("instance", "in pool %s: desired state %s, observed state %s", poolName(q.view, r.Pool), i.Want, i.Have)
			f.addFaultLine("instance fault", q, i.Fault)
		}
	}
	summary := fmt.Sprintf("snapshot %s is %s", s.Name, s.Status)
	share := q.view.Share(s.Share)
	if share == nil {
		return &pb.WhyResponse{Summary: summary, Lines: f}
	}
	f.addLine(string(share.Ref().Kind), "%s, %s", share.Name, share.Status)
	if task := q.view.Task(share.ID); task.Running() {
		f.addLine("task", "%s", q.describeTask(task))
	}
	q.explainEachReplica(&f, share)
	progress := q.describeReconcileProgress(q.view.Replica(share.Active))
	switch {
	case s.Status == cairn.StatusCreating:
		summary = fmt.Sprintf("snapshot %s has been creating for %s: %s", s.Name, q.formatAge(s.CreatedAt), progress)
	case !s.Fault.Healthy():
		summary += fmt.Sprintf(" and has had a fault for %s (%s): %s", q.formatAge(s.Fault.At), s.Fault.Message, progress)
	case s.Status == cairn.StatusDeleting:
		summary = fmt.Sprintf("snapshot %s is being deleted: %s", s.Name, progress)
	default:
		summary += "; nothing is pending"
	}
	return &pb.WhyResponse{Summary: summary, Lines: f}
}

func (q *explainer) explainNode(n *cairn.Node) *pb.WhyResponse {
	var f facts
	state := q.raft.nodeState(n)
	f.addLine("state", "%s", state)
	conditions := q.view.NodeConditions(q.raft.nodeWithCurrentLiveness(n))
	q.addHealthConditionLines(&f, conditions)
	f.addLine("raft", "%s", cmp.Or(q.raft.raftRole(n.ID), "not a member"))
	if q.raft.raftRole(n.ID) == "non-voter" {
		f.addLine("votes", "one, three or five nodes vote; any other node replaces a voter that fails or leaves")
	}
	if n.IsWitness {
		f.addLine("role", "witness: it has no pool and no keys, and serves no client")
	}
	if n.IsRetiring {
		f.addLine("retiring", "its replicas move to other nodes; to see what is left, an administrator can run: cairn node retire %s --dry-run", n.Name)
	}
	if n.Draining {
		f.addLine("draining", "accepts no new replicas; to allow them again, an operator can run: cairn node drain --undo %s", n.Name)
	}
	for p := range q.view.PoolsOf(n.ID) {
		f.addFaultLine("pool "+p.Name, q, p.Fault)
	}
	var served []string
	volumes := 0
	for _, s := range sharesOnNode(q.view, n.ID) {
		if r := q.view.Replica(s.Active); r != nil && r.Node == n.ID {
			served = append(served, string(s.Project)+"/"+s.Name)
			if s.IsVolume() {
				volumes++
			}
		}
	}
	if len(served) > 0 {
		f.addLine("serves", "%s", namelist.Join(served))
	}
	count := countSharesAndVolumes(len(served)-volumes, volumes)
	summary := fmt.Sprintf("node %s is %s%s and serves %s", n.Name, state, q.downtimeSuffix(n), count)
	switch {
	case n.Lost:
		summary = fmt.Sprintf("node %s is lost: the cluster continued without it; promote the standbys of its %s, then an administrator can run: cairn node remove %[1]s --force", n.Name, count)
	case state != cairn.NodeUp && len(served) > 0:
		summary = fmt.Sprintf("node %s is %s%s: its %s cannot be reached until it is back", n.Name, state, q.downtimeSuffix(n), count)
	case n.Draining:
		summary += "; it is draining"
	case state == cairn.NodeUp:
		summary += describeWorstCondition(conditions)
	}
	return &pb.WhyResponse{Summary: summary, Lines: f}
}

func (q *explainer) explainPool(p *cairn.Pool) *pb.WhyResponse {
	var f facts
	remaining := max(0, p.Provisionable()-q.view.Provisioned(p.ID))
	f.addLine("capacity", "%s of %s can still be provisioned", cairn.FormatSize(remaining), cairn.FormatSize(p.Provisionable()))
	conditions := q.view.PoolConditions(p)
	q.addHealthConditionLines(&f, conditions)
	f.addFaultLine("fault", q, p.Fault)
	var blockers []string
	n := q.view.Node(p.Node)
	switch {
	case n == nil:
		blockers = append(blockers, "its node is no longer a member")
	case n.State != cairn.NodeUp:
		blockers = append(blockers, fmt.Sprintf("its node is %s%s", n.State, q.downtimeSuffix(n)))
	case n.Draining:
		blockers = append(blockers, "its node is draining")
	}
	if p.IsRetiring {
		blockers = append(blockers, "it is being retired")
	} else if p.Frozen {
		blockers = append(blockers, "it is frozen")
	}
	if !p.Fault.Healthy() {
		blockers = append(blockers, "it has a fault: "+p.Fault.Message)
	}
	if remaining == 0 {
		blockers = append(blockers, "all its capacity is provisioned")
	}
	summary := fmt.Sprintf("pool %s accepts new replicas", poolName(q.view, p.ID)) + describeWorstCondition(conditions)
	if len(blockers) > 0 {
		summary = fmt.Sprintf("pool %s accepts no new replicas: %s", poolName(q.view, p.ID), strings.Join(blockers, ", "))
	}
	return &pb.WhyResponse{Summary: summary, Lines: f}
}

// downtimeSuffix returns a text such as " (for 2m0s)" for a node that is down, or "" if the node is
// up or the time is unknown.
func (q *explainer) downtimeSuffix(n *cairn.Node) string {
	if n.State == cairn.NodeUp {
		return ""
	}
	if at := q.lastDownAt(n.ID); at != 0 {
		return " (for " + q.formatAge(at) + ")"
	}
	return ""
}

// lastDownAt returns when a node last went down, in Unix nanoseconds, or 0 if neither the stored
// node nor an event has that time.
func (q *explainer) lastDownAt(id cairn.NodeID) (at int64) {
	if n := q.view.Node(id); n != nil && n.DownAt != 0 {
		return n.DownAt
	}
	for e := range q.view.EventsOf("", 0) {
		if e.Kind == "node.down" && e.Ref.ID == string(id) {
			at = e.At
		}
	}
	return at
}

// formatAge formats the time elapsed since at, which is in Unix nanoseconds.
func (q *explainer) formatAge(at int64) string { return q.formatElapsed(time.Unix(0, at)) }

func (q *explainer) formatElapsed(at time.Time) string {
	if d := q.now.Sub(at).Round(time.Second); d > 0 {
		return d.String()
	}
	return "less than a second"
}

func (q *explainer) formatTimeUntil(at time.Time) string {
	if d := at.Sub(q.now).Round(time.Second); d > 0 {
		return "in " + d.String()
	}
	return "now"
}

// countSharesAndVolumes returns a text such as "2 shares and 1 volume".
func countSharesAndVolumes(shares, volumes int) string {
	switch {
	case volumes == 0:
		return pluralize(shares, "share")
	case shares == 0:
		return pluralize(volumes, "volume")
	}
	return pluralize(shares, "share") + " and " + pluralize(volumes, "volume")
}

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
