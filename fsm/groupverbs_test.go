package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// groupVerbs maps the test script verbs for groups to their command builders.
var groupVerbs = map[string]func(*story, *args) Command{
	"create-group-type": func(s *story, a *args) Command {
		name := a.positionalArg(0)
		return &CreateGroupType{cairn.GroupType{
			ID: cairn.GroupTypeID("k-" + name), Name: name, DisplayName: new(a.takeValue("display", name)), Format: cairn.Format(a.takeValue("format", "files")), ShareTypes: s.takeMemberTypes(a),
		}}
	},
	"update-group-type": func(_ *story, a *args) Command {
		c := &UpdateGroupType{ID: cairn.GroupTypeID(a.positionalArg(0)), DisplayName: new(a.positionalArg(1)), Private: new(a.hasFlag("private"))}
		for _, project := range a.pos[2:] {
			c.AddProjects = append(c.AddProjects, cairn.ProjectID(project))
		}
		return c
	},
	"delete-group-type": func(_ *story, a *args) Command { return &DeleteGroupType{cairn.GroupTypeID(a.positionalArg(0))} },
	"update-group-snapshot": func(_ *story, a *args) Command {
		return &UpdateGroupSnapshot{ID: cairn.GroupSnapshotID(a.positionalArg(0)), DisplayName: new(a.positionalArg(1))}
	},
	"create-group": func(s *story, a *args) Command {
		return &CreateGroup{cairn.Group{
			ID: cairn.GroupID(a.takeValue("id", "g-"+a.positionalArg(0))), Project: cairn.ProjectID(a.takeValue("project", "web")), Name: a.positionalArg(0), Metadata: a.takePrefixed("meta"),
			Type: cairn.GroupTypeID(a.takeValue("type", "")), Zone: a.takeValue("zone", ""), ShareTypes: s.takeMemberTypes(a),
		}, toShareIDs(a.pos[1:])}
	},
	"update-group": func(_ *story, a *args) Command {
		c := &UpdateGroup{ID: cairn.GroupID(a.positionalArg(0)), SetMetadata: a.takePrefixed("set"), Add: toShareIDs(strings.Fields(a.takeValue("add", ""))), Remove: toShareIDs(strings.Fields(a.takeValue("remove", "")))}
		if name, ok := a.named["name"]; ok {
			c.Name = &name
			delete(a.named, "name")
		}
		if text := a.takeValue("failover", ""); text != "" {
			policy := cairn.GroupFailover(strings.TrimPrefix(text, "newest"))
			c.Failover = &policy
		}
		return c
	},
	"delete-group": func(_ *story, a *args) Command {
		return &DeleteGroup{cairn.GroupID(a.positionalArg(0)), a.hasFlag("members"), a.hasFlag("snapshots"), a.hasFlag("recycle")}
	},
	"create-group-snapshot": func(s *story, a *args) Command { return s.buildGroupSnapshot(a) },
	"cut-group-snapshot": func(_ *story, a *args) Command {
		return &CutGroupSnapshot{cairn.NodeID(a.takeValue("node", "n1")), cairn.GroupSnapshotID(a.positionalArg(0))}
	},
	"commit-group-snapshot": func(s *story, a *args) Command {
		c := &CommitGroupSnapshot{Node: cairn.NodeID(a.takeValue("node", "n1")), ID: cairn.GroupSnapshotID(a.positionalArg(0)), At: 1000 * second, Held: a.takeInt("held")}
		if groupSnap := s.m.View().GroupSnapshot(c.ID); groupSnap != nil {
			c.Cuts = currentMemberSnapshots(s.m.View(), groupSnap)
		}
		c.Cuts = c.Cuts[:len(c.Cuts)-int(a.takeInt("without"))]
		for i := range c.Cuts {
			c.Cuts[i].Epoch += uint64(a.takeInt("epochs-ahead"))
		}
		return c
	},
	"fail-group-snapshot": func(_ *story, a *args) Command {
		return &FailGroupSnapshot{cairn.NodeID(a.takeValue("node", "n1")), cairn.GroupSnapshotID(a.positionalArg(0)), parseFault(a.takeValue("fault", ""))}
	},
	"create-group-from": func(s *story, a *args) Command {
		c := &CreateGroupFrom{Group: cairn.Group{ID: cairn.GroupID(a.takeValue("id", "g-"+a.positionalArg(1))), Project: "web", Name: a.positionalArg(1)}, Snapshot: cairn.GroupSnapshotID(a.positionalArg(0))}
		if groupSnap := s.m.View().GroupSnapshot(c.Snapshot); groupSnap != nil {
			for _, id := range groupSnap.Snapshots[:len(groupSnap.Snapshots)-int(a.takeInt("without"))] {
				origin := s.m.View().Share(s.m.View().Snapshot(id).Share)
				share := *newCreateShareCommand(a.positionalArg(1)+"-"+origin.Name, origin.Size)
				share.Share.Format, share.Share.Protocol, share.Share.Type, share.Share.Source = origin.Format, origin.Protocol, origin.Type, id
				share.Replicas[0].Pool = s.m.View().Replica(origin.Active).Pool
				c.Members = append(c.Members, CreateFromSnapshot{Create: CreateFencedShare{Create: share}})
			}
		}
		return c
	},
	"revert-group": func(s *story, a *args) Command {
		c := &RevertGroup{Snapshot: cairn.GroupSnapshotID(a.positionalArg(0))}
		for _, id := range a.pos[1:] {
			c.Delete = append(c.Delete, cairn.SnapshotID(id))
		}
		if groupSnap := s.m.View().GroupSnapshot(c.Snapshot); groupSnap != nil {
			for range len(groupSnap.Snapshots) - int(a.takeInt("without")) {
				c.Tasks = append(c.Tasks, s.nextTaskID(a))
			}
		}
		return c
	},
	"delete-group-snapshot": func(_ *story, a *args) Command {
		return &DeleteGroupSnapshot{cairn.GroupSnapshotID(a.positionalArg(0))}
	},
	"schedule-group": func(_ *story, a *args) Command {
		return &SetSchedule{Group: cairn.GroupID(a.positionalArg(0)), Schedule: cairn.Schedule{When: a.takeValue("when", ""), Keep: a.takeValue("keep", "")}}
	},
	"cut-scheduled-group": func(s *story, a *args) Command {
		cut := s.buildGroupSnapshot(a)
		return &CutScheduledGroup{cairn.NodeID(a.takeValue("node", "n1")), cut.Snapshot, cut.Members, a.takeInt("after") * second}
	},
	"expire-group-snapshot": func(_ *story, a *args) Command {
		return &ExpireGroupSnapshot{cairn.NodeID(a.takeValue("node", "n1")), cairn.GroupSnapshotID(a.positionalArg(0))}
	},
	"promote-group": func(s *story, a *args) Command {
		c := &PromoteGroup{Group: cairn.GroupID(a.positionalArg(0))}
		for _, text := range a.pos[1:] {
			share, replica, _ := strings.Cut(text, ":")
			c.Members = append(c.Members, MemberPromotion{cairn.ShareID(share), cairn.ReplicaID(replica), s.nextTaskID(a)})
		}
		return c
	},
}

// currentMemberSnapshots returns the member snapshots that the coordinator of a group snapshot
// would commit. It takes each member's active replica and epoch from the view.
func currentMemberSnapshots(v *View, groupSnap *cairn.GroupSnapshot) (cuts []Cut) {
	for _, id := range groupSnap.Snapshots {
		active := v.Replica(v.Share(v.Snapshot(id).Share).Active)
		cuts = append(cuts, Cut{id, active.ID, active.Epoch})
	}
	return cuts
}

func (s *story) buildGroupSnapshot(a *args) *CreateGroupSnapshot {
	c := &CreateGroupSnapshot{Snapshot: cairn.GroupSnapshot{ID: cairn.GroupSnapshotID(a.takeValue("id", "c-"+a.positionalArg(1))), Group: cairn.GroupID(a.positionalArg(0)), Name: a.positionalArg(1)}}
	for m := range s.m.View().Members(c.Snapshot.Group) {
		c.Members = append(c.Members, MemberSnapshot{m.ID, cairn.SnapshotID("p-" + a.positionalArg(1) + "-" + m.Name)})
	}
	c.Members = c.Members[:len(c.Members)-int(a.takeInt("without"))]
	return c
}

// takeMemberTypes returns the IDs of the share types that the argument "types" names.
func (s *story) takeMemberTypes(a *args) (ids []cairn.TypeID) {
	for name := range strings.FieldsFuncSeq(a.takeValue("types", ""), func(r rune) bool { return r == ',' }) {
		id := cairn.TypeID(name)
		if t := s.m.View().Type(name); t != nil {
			id = t.ID()
		}
		ids = append(ids, id)
	}
	return ids
}
