package manifest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (p *projectPlanner) planGroups() {
	destinations := map[string]string{} // maps each member share to the group that the manifest declares for it
	for _, g := range p.want.groups {
		for _, m := range g.members {
			destinations[m.ref] = g.name
		}
	}
	declared, current := indexBy(p.want.groups, (*group).ref), indexBy(p.have.groups, (*group).ref)
	staysIn := map[string]string{}
	for _, g := range p.have.groups {
		for _, ref := range p.planMemberRemovals(declared[g.ref()], g, destinations) {
			staysIn[ref] = g.name
		}
	}
	for _, g := range p.want.groups {
		p.planGroup(g, current[g.ref()], staysIn)
	}
}

// planMemberRemovals plans the removal of members from an existing group, and returns the members
// that stay. If the manifest omits the group (want is nil) and pruning applies, it also plans the
// group's deletion.
func (p *projectPlanner) planMemberRemovals(want, have *group, destinations map[string]string) (stay []string) {
	s, at := p.newObjectPlanner(have.ref(), "group/"+have.id), p.want.lists[cairn.KindGroup]
	isPruned := want == nil && p.manifestHasListOfKind(cairn.KindGroup) && p.shouldPrune()
	if want != nil {
		at = want.keyPosition("members")
	}
	var moved, pruned []string
	for _, m := range have.members {
		switch destination := destinations[m.ref]; {
		case want == nil && !isPruned, destination == have.name:
			stay = append(stay, m.ref)
		case destination != "":
			moved = append(moved, m.ref)
		case isPruned || p.shouldPrune():
			pruned = append(pruned, m.ref)
		default:
			stay = append(stay, m.ref)
		}
	}
	for _, ref := range slices.Concat(moved, pruned) {
		p.pending[ref] = true
	}
	if len(moved) > 0 {
		s.addChange(at, stageCreate, Update, &pb.UpdateGroupRequest{Group: s.target, Project: s.project, Remove: moved}, "release %s to another group", strings.Join(moved, ", "))
	}
	if len(pruned) > 0 {
		s.addChange(at, stagePrune, Delete, &pb.UpdateGroupRequest{Group: s.target, Project: s.project, Remove: pruned}, "membership of %s", strings.Join(pruned, ", "))
	}
	if s.isPending = len(have.members) > 0; isPruned {
		s.addChange(at, stagePrune, Delete, &pb.DeleteGroupRequest{Group: s.target, Project: s.project, Snapshots: p.Snapshots}, "delete")
	}
	return stay
}

// planGroup plans the changes to a declared group. The staysIn parameter has an entry for each
// share that remains in its current group; the value is that group's name.
func (p *projectPlanner) planGroup(want, have *group, staysIn map[string]string) {
	s := p.newObjectPlanner(want.ref(), want.ref())
	var joining []string
	for _, m := range want.members {
		switch member := p.shares[m.ref]; {
		case member == nil:
			p.recordError(m.preconditionf("%s: member %.300q is not declared; declare it, or write a volume as volume/NAME", s.ref, m.ref))
		case staysIn[m.ref] == want.name:
		case staysIn[m.ref] != "":
			p.recordError(m.preconditionf("%s: is in group %s, which is not declared; declare that group without it", m.ref, staysIn[m.ref]))
		default:
			p.newObjectPlanner(m.ref, "").requireSnapshotSupport(m.Position, p.types[member.typeName])
			joining, s.isPending = append(joining, m.ref), s.isPending || p.pending[m.ref]
		}
	}
	if have == nil {
		have = &group{failover: failoverNewest, labels: labels{cmp.Or(want.description, new("")), want.metadata}}
		s.addChange(want.Position, stageSettings, Create, &pb.CreateGroupRequest{
			Project: s.project, Name: want.name, Members: joining, Description: *have.description, Metadata: have.metadata,
		}, "create (%s)", cmp.Or(strings.Join(joining, ", "), "no members"))
		s.isPending, joining = true, nil
	} else {
		s.target = "group/" + have.id
	}
	c := s.compareLabels(want.labels, have.labels)
	update := &pb.UpdateGroupRequest{Group: s.target, Project: s.project, Description: c.description, SetMetadata: c.set, Add: joining}
	if want.failover != "" && want.failover != have.failover {
		update.Failover, c.texts = &want.failover, append(c.texts, "failover "+have.failover+" -> "+want.failover)
	}
	if len(joining) > 0 {
		c.texts = append(c.texts, "add "+strings.Join(joining, ", "))
	}
	if len(c.texts) > 0 {
		s.addChange(want.Position, stageSettings, Update, update, "%s", strings.Join(c.texts, ", "))
	}
	if len(c.remove) > 0 {
		s.addChange(want.keyPosition("metadata"), stagePrune, Delete, &pb.UpdateGroupRequest{Group: s.target, Project: s.project, RemoveMetadata: c.remove},
			"metadata %s", strings.Join(c.remove, ", "))
	}
	s.planSnapshotSchedule(want.keyPosition("snapshots"), want.snapshots, have.snapshots)
}
