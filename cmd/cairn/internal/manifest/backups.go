package manifest

import (
	"cmp"

	"google.golang.org/protobuf/proto"
	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// backupScheduleDecoder decodes the backup schedule of a share, project or type. For the last two,
// an empty mapping declares that there is none.
func (p *parser) backupScheduleDecoder(into *scheduleSpec, owner cairn.Kind) field {
	return func(n *yaml.Node) {
		found := p.decodeObject(n, "backups", map[string]field{
			"when": p.nonEmptyTextDecoder(&into.when), "keep": p.nonEmptyTextDecoder(&into.keep), "to": p.resourceNameDecoder("repository", &into.repository),
		})
		switch {
		case len(found.keys) == 0 && (owner == cairn.KindProject || owner == cairn.KindType):
		case into.when != cairn.Never:
			for _, key := range []string{"when", "keep", "to"} {
				if _, ok := found.keys[key]; !ok {
					p.failf(found.Position, "backups: %s is missing", key)
				}
			}
		case owner == cairn.KindType:
			p.failf(found.keyPosition("when"), "backups: a type inherits no schedule, so never has no effect; write backups: {}")
		case len(found.keys) > 1:
			p.failf(found.Position, "backups: keep and to cannot be used with never")
		}
	}
}

func backupScheduleFromPB(s *pb.BackupSchedule) scheduleSpec {
	return scheduleSpec{when: s.GetWhen(), keep: s.GetKeep(), repository: s.GetRepository()}
}

func (p scheduleSpec) toBackupSchedulePB() *pb.BackupSchedule {
	return &pb.BackupSchedule{When: p.when, Keep: p.keep, Repository: p.repository}
}

// planInheritedBackups plans the backup schedules of projects and then of types. They follow the
// schedules of shares, so that no share briefly has a schedule that the manifest overrides. Pruning
// leaves them alone, because they also protect shares that the manifest does not declare.
func (p *planner) planInheritedBackups(want *Manifest, projects map[string]*project) {
	for _, one := range want.projects {
		if one.backupsAt.Line == 0 {
			continue
		}
		s, have := &objectPlanner{planner: p, ref: "project/" + one.name}, cmp.Or(projects[one.name], &project{})
		if schedule := one.backups.toBackupSchedulePB(); have.exists {
			s.planDeclaredSchedule(one.backupsAt, one.backups, have.backups, &pb.UpdateProjectRequest{Project: one.name, BackupSchedule: schedule})
		} else {
			s.planDeclaredSchedule(one.backupsAt, one.backups, have.backups, &pb.CreateProjectRequest{Project: &pb.Project{Name: one.name, BackupSchedule: schedule}})
		}
	}
	for _, t := range want.types {
		if at, ok := t.keys["backups"]; ok {
			s, have := &objectPlanner{planner: p, ref: "type/" + t.name, isPending: p.pendingTypes[t.name]}, cmp.Or(p.types[t.name], &shareType{})
			s.planDeclaredSchedule(at, t.backups, have.backups, &pb.UpdateTypeRequest{Type: t.name, BackupSchedule: t.backups.toBackupSchedulePB()})
		}
	}
}

// planDeclaredSchedule is like planSchedule, but removes a schedule without pruning.
func (s *objectPlanner) planDeclaredSchedule(at Position, want, have scheduleSpec, request proto.Message) {
	if want.when == "" && have.when != "" {
		s.addChange(at, stageFinish, Update, request, "schedule of backups (%s) -> none", have)
		return
	}
	s.planSchedule(at, "backups", want, have, request)
}

// refersToBuiltInType reports whether the declaration gives a built-in type a backup schedule or
// makes it a default, rather than defining another type with that name.
func (t *shareType) refersToBuiltInType() bool {
	for key := range t.keys {
		if key != "name" && key != "backups" && key != "default_for" {
			return false
		}
	}
	return len(t.keys) > 1 && cairn.BuiltInType(t.name) != nil
}
