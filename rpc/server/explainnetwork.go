package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// describeServerProblem returns why a share server does not work as its row specifies, as a clause
// that follows its name. It returns "" for an active server.
func (q *explainer) describeServerProblem(s *cairn.ShareServer) string {
	node := q.view.Node(s.Node)
	switch {
	case s.Holder != s.Node:
		return fmt.Sprintf("waits to start on node %s until node %s has released its addresses, or its lease has expired", node.Name, nodeName(q.view, s.Holder))
	case node.State != cairn.NodeUp:
		return fmt.Sprintf("is on node %s, which is %s%s", node.Name, node.State, q.downtimeSuffix(node))
	case !s.Fault.Healthy():
		return fmt.Sprintf("has had a fault on node %s for %s: %s; Cairn keeps trying", node.Name, q.formatAge(s.Fault.At), s.Fault.Message)
	case s.Status() != cairn.ServerActive:
		return fmt.Sprintf("is %s: node %s has not reported on the latest change yet", s.Status(), node.Name)
	}
	return ""
}

// describeServerMove returns a clause about a server's running move, or "" if there is none.
func (q *explainer) describeServerMove(s *cairn.ShareServer) string {
	if !s.Move.Running() {
		return ""
	}
	move := serverMovePB(q.view, s, q.sync)
	progress := move.GetStep()
	switch {
	case move.GetFault() != nil:
		progress = move.GetFault().GetMessage() + "; Cairn keeps trying"
	case progress == string(fsm.MoveHeld):
		progress = "that node has all data; to let it take over, an operator can run: cairn share-server cut-over " + s.Name
	case progress == string(fsm.MoveCopies):
		progress += fmt.Sprintf(", %d%% done", move.GetPercent())
	case move.GetWaitingFor() != "":
		progress += " waits: " + move.GetWaitingFor()
	}
	return fmt.Sprintf("has been moving to node %s for %s: %s", move.GetTarget(), q.formatAge(s.Move.StartedAt), progress)
}

func (q *explainer) describeServer(s *cairn.ShareServer) string {
	return cmp.Or(q.describeServerProblem(s), q.describeServerMove(s),
		fmt.Sprintf("is active on node %s at %s", nodeName(q.view, s.Node), strings.Join(s.Addresses, " and ")))
}

// describeStranded explains why a share is not served, and what to do. It returns "" unless the
// share is stranded.
func (q *explainer) describeStranded(s *cairn.Share) string {
	if !q.view.IsStranded(s) {
		return ""
	}
	node, server := nodeName(q.view, q.view.Replica(s.Active).Node), q.view.ShareServer(s.Server)
	if server == nil {
		return fmt.Sprintf("has no share server: node %s reaches no subnet of its network with a free address, or the project has too many servers; "+
			"delete an unused server, or move the share", node)
	}
	text := fmt.Sprintf("is not served: it is active on node %s, but its share server %s is on node %s; it is served again once they are on one node",
		node, server.Name, nodeName(q.view, server.Node))
	// The cluster delays this promotion after repeated failures.
	if r := q.view.ReplicaOn(s, server.Node); r != nil && r.State == cairn.ReplicaInSync {
		text += fmt.Sprintf("; to end a wait, an operator can run: cairn share promote %s --project %s --to %s", s.Ref(), s.Project, nodeName(q.view, r.Node))
	}
	return text
}

// explainShareServerOf adds the network and server of a share to an explanation. If they are the
// reason why the share does not work, it returns the share's summary, and otherwise "".
func (q *explainer) explainShareServerOf(f *facts, s *cairn.Share) string {
	if s.Network == "" {
		return ""
	}
	f.addLine("network", "%s", q.view.ShareNetwork(s.Network).Name)
	server := q.view.ShareServer(s.Server)
	if server != nil {
		f.addLine("share server", "%s %s", server.Name, q.describeServer(server))
	}
	if stranded := q.describeStranded(s); stranded != "" {
		return " " + stranded
	}
	if server == nil || s.Deleted() {
		return ""
	}
	status := cairn.DisplayStatus(s, q.view.Task(s.ID))
	if problem := q.describeServerProblem(server); problem != "" {
		return fmt.Sprintf(" is %s, but its share server %s %s", status, server.Name, problem)
	}
	if move := q.describeServerMove(server); move != "" && s.Fault.Healthy() {
		return fmt.Sprintf(" is %s, and its share server %s %s", status, server.Name, move)
	}
	return ""
}

func (q *explainer) explainShareServer(s *cairn.ShareServer) *pb.WhyResponse {
	var f facts
	network := q.view.ShareNetwork(s.Network)
	f.addLine("status", "%s on node %s, at generation %d, last reported generation %d", s.Status(), nodeName(q.view, s.Node), s.Generation, s.Observed)
	q.addHealthConditionLines(&f, q.view.ShareServerConditions(s))
	f.addLine("network", "%s, at %s on segment %s", network.Name, cmp.Or(strings.Join(s.Addresses, " and "), "no address yet"), q.view.SubnetOf(s).Segment)
	if q.view.SubnetOf(s).UsesNeutron() {
		f.addLine("Neutron port", "%s", cmp.Or(s.Port, "none, so the server does not run"))
	}
	q.addSecurityServiceLines(&f, network)
	switch {
	case s.Move.Running():
		f.addLine("move", "%s", q.describeServerMove(s))
	case s.Move.State == cairn.TaskFailed:
		f.addLine("move", "to node %s failed %s ago: %s", nodeName(q.view, s.Move.Target), q.formatAge(s.Move.EndedAt), s.Move.Fault.Message)
	}
	var served []string
	for share := range q.view.LiveSharesOfServer(s) {
		if !q.view.IsStranded(share) {
			served = append(served, share.Name)
		}
	}
	if slices.Sort(served); len(served) > 0 {
		f.addLine("serves", "%s", namelist.Join(served))
	}
	summary := "share server " + s.Name + " " + q.describeServer(s) + q.explainStrandedShares(&f, func(share *cairn.Share) bool { return share.Server == s.ID })
	if q.describeServerProblem(s) == "" {
		summary += describeWorstCondition(q.view.ShareServerConditions(s))
	}
	switch {
	case s.Want != cairn.Present && q.view.HasAccountToRemove(s):
		f.addLine("deletion", "removes its machine account; if the directory is gone for good: cairn share-server unmanage %s", s.Name)
	case s.Want == cairn.Absent && q.view.SubnetOf(s).UsesNeutron():
		f.addLine("deletion", "deletes its port; if Neutron is gone for good: cairn share-server unmanage %s", s.Name)
	case s.Want == cairn.Present && s.UnusedSince != 0 && !s.Managed:
		f.addLine("unused", "for %s, so it will be deleted", q.formatAge(s.UnusedSince))
	}
	return &pb.WhyResponse{Summary: summary, Lines: f}
}

// explainStrandedShares adds a line for each of the first stranded shares that match, and returns a
// clause for the summary, or "" if there are none.
func (q *explainer) explainStrandedShares(f *facts, matches func(*cairn.Share) bool) string {
	const maxLines = 5
	var names []string
	for share := range filter(q.view.StrandedShares(), matches) {
		if names = append(names, share.Name); len(names) <= maxLines {
			f.addLine("stranded", "share %s %s", share.Name, q.describeStranded(share))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "; not served: " + namelist.Join(names)
}

func (q *explainer) addSecurityServiceLines(f *facts, n *cairn.ShareNetwork) {
	for _, id := range n.SecurityServices {
		service := q.view.SecurityService(id)
		f.addLine("security service", "%s (%s)", service.Name, service.Kind)
	}
}

func (q *explainer) explainShareNetwork(n *cairn.ShareNetwork) *pb.WhyResponse {
	var f facts
	isReachable := false
	for _, subnet := range n.Subnets {
		if subnet.Segment.Kind == "" {
			f.addLine("subnet", "%s has no segment, so it has no share servers", subnet.ID)
			continue
		}
		// Members may not list nodes, so the line does not name or count them.
		reach := "no node reaches it"
		if slices.ContainsFunc(slices.Collect(q.view.Nodes()), subnet.IsReachableFrom) {
			reach, isReachable = "it can have share servers", true
		}
		f.addLine("subnet", "%s on segment %s in %s: %s", cmp.Or(subnet.IPv4.CIDR, subnet.IPv6.CIDR), subnet.Segment, describeZone(subnet.Zone), reach)
	}
	q.addSecurityServiceLines(&f, n)
	var problem string
	servers := slices.Collect(q.view.ShareServersIn(n.ID))
	for _, s := range servers {
		f.addLine("share server", "%s %s", s.Name, q.describeServer(s))
		if text := cmp.Or(q.describeServerProblem(s), q.describeServerMove(s)); text != "" && (problem == "" || !s.Fault.Healthy()) {
			problem = ": share server " + s.Name + " " + text
		}
	}
	summary := " has " + pluralize(len(servers), "share server") + problem
	switch stranded := q.explainStrandedShares(&f, func(share *cairn.Share) bool { return share.Network == n.ID }); {
	case n.Deleting:
		summary = " is being deleted, and still" + summary
	case problem != "" || stranded != "":
		summary += stranded
	case !isReachable:
		summary = " can have no shares, because it has no subnet that a node reaches; see share_servers in the nodes' configuration"
	default:
		summary += "; nothing is pending"
	}
	return &pb.WhyResponse{Summary: "share network " + n.Name + summary, Lines: f}
}

func describeZone(zone string) string {
	if zone == "" {
		return "all zones"
	}
	return "zone " + zone
}
