package server

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func dailyBackupsTo(repository string) *pb.BackupSchedule {
	return &pb.BackupSchedule{When: "1d", Keep: "7", Repository: repository}
}

// repositoriesOn gives one node the repositories "a" and "b".
type repositoriesOn struct {
	Backups
	BackupChecker
	node cairn.NodeID
}

func (r repositoriesOn) CheckRepository(_ context.Context, node cairn.NodeID, name string) error {
	if node != r.node || name != "a" && name != "b" {
		return cairn.ErrPrecondition
	}
	return nil
}

func TestSharesInheritBackupSchedules(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	admin, ann, eve := c.adminClient(), c.newUserClient("ann", cairn.UserMember, "web"), c.newUserClient("eve", cairn.UserMember, "api")
	id := c.createShare(ann, "docs", gib).GetId()
	errorOf := func(_ any, err error) error { return err }
	setType := func(s *pb.BackupSchedule) func() error {
		return func() error {
			return errorOf(admin.Types().UpdateType(ctx, &pb.UpdateTypeRequest{Type: "default", BackupSchedule: s}))
		}
	}
	setProject := func(s *pb.BackupSchedule) func() error {
		return func() error {
			return errorOf(admin.Projects().UpdateProject(ctx, &pb.UpdateProjectRequest{Project: "web", BackupSchedule: s}))
		}
	}
	setShare := func(s *pb.BackupSchedule) func() error {
		return func() error {
			return errorOf(admin.Backups().PlanBackups(ctx, &pb.PlanBackupsRequest{Share: id, When: s.GetWhen(), Keep: s.GetKeep(), Repository: s.GetRepository()}))
		}
	}
	never, retype := &pb.BackupSchedule{When: cairn.Never}, &pb.RetypeShareRequest{Share: id, Type: "other"}
	for _, step := range []struct {
		name string
		do   func() error
		err  error
		want string
	}{
		{"type", setType(dailyBackupsTo("a")), nil, "1d a type/default"},
		{"incomplete schedule", setType(&pb.BackupSchedule{When: "1d", Keep: "7"}), cairn.ErrInvalid, "1d a type/default"},
		{"other update of the type", setType(nil), nil, "1d a type/default"},
		{"project before type", setProject(dailyBackupsTo("b")), nil, "1d b project/web"},
		{"other update of the project", setProject(nil), nil, "1d b project/web"},
		{"deletion of the project", func() error {
			err := errorOf(admin.Projects().DeleteProject(ctx, &pb.DeleteProjectRequest{Project: "web"}))
			c.expectError(err, cairn.ErrInUse, "share/docs follows its backup schedule")
			return nil
		}, nil, "1d b project/web"},
		{"share before project", setShare(dailyBackupsTo("c")), nil, "1d c"},
		{"share opts out", setShare(never), nil, "never"},
		{"share inherits again", setShare(nil), nil, "1d b project/web"},
		{"project opts out", setProject(never), nil, "never project/web"},
		{"project inherits again", setProject(&pb.BackupSchedule{}), nil, "1d a type/default"},
		{"member retypes", func() error {
			other := &pb.ShareType{Name: "other", BackupSchedule: dailyBackupsTo("d")}
			return errors.Join(errorOf(admin.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: other})), errorOf(ann.Shares().RetypeShare(ctx, retype)))
		}, cairn.ErrDenied, "1d a type/default"},
		{"member lists the repository", func() error {
			return errorOf(ann.Backups().ListBackups(ctx, &pb.ListBackupsRequest{Repository: "a"}))
		}, cairn.ErrDenied, "1d a type/default"},
		{"type has no schedule", setType(&pb.BackupSchedule{}), nil, ""},
		{"member retypes to a schedule", func() error { return errorOf(ann.Shares().RetypeShare(ctx, retype)) }, cairn.ErrDenied, ""},
		{"administrator retypes", func() error { return errorOf(admin.Shares().RetypeShare(ctx, retype)) }, nil, "1d d type/other"},
		{"member's transfer would expose backups to a shorter retention", func() error {
			offer, err := ann.Shares().OfferShare(ctx, &pb.OfferShareRequest{Share: id})
			return errors.Join(err, setShare(dailyBackupsTo("d"))(), errorOf(eve.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: offer.GetKey()})))
		}, cairn.ErrDenied, "1d d"},
		{"transfer ends an opt-out", func() error {
			offer, err := ann.Shares().OfferShare(ctx, &pb.OfferShareRequest{Share: id})
			created := errorOf(admin.Projects().CreateProject(ctx, &pb.CreateProjectRequest{Project: &pb.Project{Name: "api", BackupSchedule: dailyBackupsTo("e")}}))
			return errors.Join(err, created, setShare(never)(), errorOf(eve.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: offer.GetKey()})))
		}, nil, "1d e project/api"},
	} {
		if err := step.do(); !errors.Is(err, step.err) {
			t.Fatalf("%s: got %v, want %v", step.name, err, step.err)
		}
		shown, err := admin.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
		listed, listErr := admin.Backups().ListBackupPlans(ctx, &pb.ListBackupPlansRequest{Project: "*"})
		if err == nil && step.want == "" && shown.GetShare().GetBackupSchedule() == nil {
			continue
		}
		if err != nil || len(listed.GetPlans()) != 1 {
			t.Fatalf("%s: %v, %v, %v", step.name, err, listed, listErr)
		}
		s, plan := shown.GetShare(), listed.GetPlans()[0]
		for _, got := range []string{
			s.GetBackupSchedule().GetWhen() + " " + s.GetBackupSchedule().GetRepository() + " " + s.GetBackupScheduleInheritedFrom(),
			plan.GetWhen() + " " + plan.GetRepository() + " " + plan.GetInheritedFrom(),
		} {
			if strings.Join(strings.Fields(got), " ") != step.want {
				t.Errorf("%s: got %q, want %q", step.name, got, step.want)
			}
		}
	}
}

func TestBackupScheduleOfUnusedBuiltInType(t *testing.T) {
	c, ctx := newTestCluster(t, 2), t.Context()
	c.nodeByName("n1").server.cfg.Backups = repositoriesOn{node: c.nodeByName("n2").server.cfg.Self}
	types := c.adminClient("n1").Types()
	for _, step := range []struct {
		name, repository string
		isDryRun         bool
		err              error
		stored           string
	}{
		{"no node has the repository", "typo", false, cairn.ErrPrecondition, ""},
		{"dry run", "a", true, nil, ""},
		{"stores the type", "a", false, nil, "a"},
		{"changes the stored type", "b", false, nil, "b"},
	} {
		_, err := types.UpdateType(ctx, &pb.UpdateTypeRequest{
			Mutation: &pb.Mutation{DryRun: step.isDryRun}, Type: cairn.ReplicatedType, BackupSchedule: dailyBackupsTo(step.repository),
		})
		got, getErr := types.GetType(ctx, &pb.GetTypeRequest{Name: cairn.ReplicatedType, IncludeBuiltIn: true})
		if !errors.Is(err, step.err) || getErr != nil || got.GetType().GetBackupSchedule().GetRepository() != step.stored {
			t.Errorf("%s: %v; %v, %v", step.name, err, got, getErr)
		}
	}
}

func TestNeverStopsBackupsBeforeUpgrade(t *testing.T) {
	c := newTestClusterAtVersion(t, 1, fsm.InheritedBackupsVersion-1)
	api := c.adminClient()
	c.createShare(api, "docs", gib)
	got, err := api.Backups().PlanBackups(t.Context(), &pb.PlanBackupsRequest{Share: "docs", When: cairn.Never})
	if err != nil || got.GetPlan() != nil {
		t.Errorf("got %v, %v; want no plan", got, err)
	}
}
