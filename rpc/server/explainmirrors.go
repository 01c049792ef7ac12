package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// explainMirrors adds the members of a synchronous volume to an explanation. If the volume waits for
// mirrors, it returns the summary without the volume's name, or else "".
func (q *explainer) explainMirrors(f *facts, s *cairn.Share) string {
	set := q.view.MirrorSet(s.ID)
	if set == nil || s.Deleted() {
		return ""
	}
	f.addLine("copies", "%d in sync; %s need %s=%d", len(set.Members), s.ClientNoun(), cairn.SpecMinCopies, set.MinCopies)
	// Mirrors can only catch up with a primary that has its data.
	active := q.view.Replica(s.Active)
	if set.HasEnoughCopies() && !set.IsConverting() || !s.Fault.Healthy() || active.Have.Presence != cairn.Present || !q.view.CanLead(active) {
		return ""
	}
	var causes []string
	for r := range q.view.ReplicasOf(s.ID) {
		if cause := q.describeLag(r); cause != "" && r.State != cairn.ReplicaInSync && !r.IsAsync {
			causes = append(causes, cause)
		}
	}
	missing := int(max(set.MinCopies, set.TargetCopies)) - len(set.Members)
	if missing <= 0 {
		return ""
	}
	if len(causes) < missing {
		causes = append(causes, "it has too few replicas")
		f.addLine("operator", "add a replica: cairn replica add %s --project %s", s.Ref(), s.Project)
	}
	waits := fmt.Sprintf("for %s: %s", pluralize(missing, "more mirror"), strings.Join(causes, "; "))
	switch task := q.view.RunningRevert(s.ID); {
	case set.HasEnoughCopies():
		return fmt.Sprintf(" is available, but its conversion to %s=%d waits %s", cairn.SpecMinCopies, set.TargetCopies, waits)
	case task != nil:
		return fmt.Sprintf(" has been reverting for %s, and waits %s", q.formatAge(task.StartedAt), waits)
	case s.Status == cairn.StatusCreating:
		return fmt.Sprintf(" has been creating for %s, and waits %s", q.formatAge(s.CreatedAt), waits)
	}
	return fmt.Sprintf(" has blocked its %s for %s, and waits %s", s.ClientNoun(), q.formatAge(set.BlockedAt), waits)
}

// describeMirrorLag describes why a mirror is not in sync, or returns "" if it is.
func (q *explainer) describeMirrorLag(r *cairn.Replica) string {
	m, subject := mirrorPB(r, q.sync[r.ID]), "the mirror on node "+nodeName(q.view, r.Node)
	switch {
	case r.State == cairn.ReplicaInSync:
		return ""
	case !isNodeUp(q.view, r.Node):
		return subject + " cannot catch up, because the node is down"
	case !r.Have.Fault.Healthy():
		return subject + " cannot catch up: " + r.Have.Fault.Message
	case q.awaitsSourceSnapshot(r):
		return subject + " waits for the source snapshot to arrive in its pool, so that it can share that space"
	case m.GetQueued():
		return subject + " waits until other volumes have caught up"
	case m.GetTotal() > 0:
		text := fmt.Sprintf("%s is catching up: %s of %s compared", subject, cairn.FormatSize(m.GetCompared()), cairn.FormatSize(m.GetTotal()))
		if left := (time.Duration(m.GetRemainingMs()) * time.Millisecond).Round(time.Second); left > 0 {
			text += fmt.Sprintf(", about %s left", left)
		}
		return text
	case m.GetState() == string(cairn.MirrorCatchingUp):
		return subject + " is catching up"
	case m.GetError() != "":
		return subject + " is not in sync: " + m.GetError()
	}
	return subject + " has not started to catch up"
}

// awaitsSourceSnapshot reports whether the node of a clone's mirror has postponed its creation.
func (q *explainer) awaitsSourceSnapshot(r *cairn.Replica) bool {
	isPostponed := r.Settled() && r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Absent
	return isPostponed && q.view.Snapshot(q.view.Share(r.Share).Source) != nil
}

// addMirrorLines adds the latency of a member, or the ejection of another mirror.
func (q *explainer) addMirrorLines(f *facts, r *cairn.Replica) {
	node := nodeName(q.view, r.Node)
	switch m := mirrorPB(r, q.sync[r.ID]); {
	case m.GetLatencyUs() > 0:
		f.addLine("mirror", "node %s acknowledges a write in %s", node, time.Duration(m.GetLatencyUs())*time.Microsecond)
	case r.State != cairn.ReplicaInSync && r.OutOfSyncAt != 0:
		f.addLine("mirror", "node %s was ejected %s ago%s", node, q.formatAge(r.OutOfSyncAt), q.describeEjection(r))
	}
}

// describeEjection returns a clause with the primary's reason for a mirror's last ejection. It
// returns "" if the cluster ejected the mirror, as in a failover, or if the event has expired.
func (q *explainer) describeEjection(r *cairn.Replica) (clause string) {
	const reasonArg = 2
	for e := range q.view.EventsOf(q.view.Share(r.Share).Project, 0) {
		if e.Ref.ID == string(r.ID) && strings.HasPrefix(e.Kind, "replica.out_of_sync") && e.At == r.OutOfSyncAt && len(e.Args) > reasonArg {
			clause = ": " + e.Args[reasonArg]
		}
	}
	return clause
}

// describeMirrorCandidate describes what a mirror would lack as the new primary.
func (q *explainer) describeMirrorCandidate(r *cairn.Replica) string {
	subject := "the replica on node " + nodeName(q.view, r.Node)
	switch {
	case q.view.MirrorSet(r.Share).CanTakeOver(r.ID):
		return subject + " has every flushed write"
	case r.OutOfSyncAt == 0:
		return subject + " has never been in sync, so it can take over only if it has a sync point from before a retype"
	}
	return fmt.Sprintf("%s lacks the writes since its ejection %s ago, and is inconsistent if it was catching up", subject, q.formatAge(r.OutOfSyncAt))
}
