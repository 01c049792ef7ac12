package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestSetAndListBackupSchedules(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient("n1"), t.Context()
	for _, name := range []string{"docs", "media"} {
		c.createShare(api, name, gib)
	}
	plan := func(share, when, keep, to string) error {
		_, err := api.Backups().PlanBackups(ctx, &pb.PlanBackupsRequest{Share: share, When: when, Keep: keep, Repository: to})
		return err
	}
	list := func() string {
		response, err := api.Backups().ListBackupPlans(ctx, &pb.ListBackupPlansRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, p := range response.GetPlans() {
			all = append(all, strings.Join([]string{p.GetShare(), p.GetWhen(), p.GetKeep(), p.GetRepository()}, " "))
		}
		return strings.Join(all, ", ")
	}
	for _, bad := range []struct {
		share, when, keep, to string
		want                  error
	}{
		{"docs", "1s", "3", "offsite", cairn.ErrInvalid}, {"docs", "1d", "", "offsite", cairn.ErrInvalid}, {"docs", "1d", "3", "", cairn.ErrInvalid},
		{"docs", "1d", "3", "/mnt/usb", cairn.ErrInvalid}, {"docs", "never", "", "offsite", cairn.ErrInvalid}, {"none", "1d", "3", "offsite", cairn.ErrNotFound},
	} {
		if err := plan(bad.share, bad.when, bad.keep, bad.to); !errors.Is(err, bad.want) {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	if err := errors.Join(plan("docs", "1d", "7x1d", "offsite"), plan("media", "1w", "4", "usb")); err != nil || list() != "docs 1d 7x1d offsite, media 1w 4 usb" {
		t.Errorf("plans: %s, %v", list(), err)
	}
	if err := plan("docs", "", "", ""); err != nil || list() != "media 1w 4 usb" {
		t.Errorf("after removing a plan: %s, %v", list(), err)
	}
}

// TestRestoreRejectsShareInUse checks that a restore cannot overwrite the data of an existing
// share.
func TestRestoreRejectsShareInUse(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	c.createShare(api, "docs", gib)
	c.reconcileReplicas()
	_, err := api.Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{Share: "docs", Repository: "offsite", Id: "4bba301e"})
	if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), cairn.RestoreSuffix) {
		t.Errorf("restore into a share that is in use: %v", err)
	}
}

// TestBackupTaskIsIdempotent checks that a retry with the same token returns the same task, also
// through a follower.
func TestBackupTaskIsIdempotent(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ctx := c.adminClient("n2"), t.Context()
	c.createShare(api, "docs", gib)
	c.reconcileReplicas()
	var tasks []string
	for _, token := range []string{"a", "a", "b"} {
		response, err := api.Backups().CreateBackup(ctx, &pb.CreateBackupRequest{Mutation: &pb.Mutation{Token: token}, Share: "docs", Repository: "offsite", NoWait: true})
		if err != nil {
			t.Fatal(err)
		}
		tasks = append(tasks, response.GetTask().GetId())
	}
	if tasks[0] != tasks[1] || tasks[0] == tasks[2] {
		t.Errorf("tasks of the tokens a, a and b: %q", tasks)
	}
	view := c.machine.View()
	c.mustApply(&fsm.EndAttempt{Node: view.Replica(view.Share(view.TaskByID(cairn.TaskID(tasks[0])).Share).Active).Node, Task: cairn.TaskID(tasks[0]), Saved: cairn.BackupResult{ID: "b1", Stored: 7}})
	response, err := api.Backups().CreateBackup(ctx, &pb.CreateBackupRequest{Mutation: &pb.Mutation{Token: "a"}, Share: "docs", Repository: "offsite"})
	if b := response.GetBackup(); err != nil || b.GetId() != "b1" || b.GetStored() != 7 || b.GetShare() != "docs" {
		t.Errorf("the blocking call: %v, %v", response, err)
	}
}

// TestRestoreEnlargesFullShareWithinQuota checks that a full share is restored with extra space,
// unless the quota does not allow that.
func TestRestoreEnlargesFullShareWithinQuota(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	restore := func(name, token string, dry bool) (*pb.RestoreBackupResponse, error) {
		return api.Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{
			Mutation: &pb.Mutation{Token: token, DryRun: dry}, Name: name, Repository: "offsite", Id: "b1", NoWait: true,
			Backup: &pb.Backup{Id: "b1", Share: "docs", Size: gib, Bytes: gib},
		})
	}
	if _, err := restore("docs", "dry", true); err != nil || len(c.shareNames()) > 0 {
		t.Fatalf("dry run: %v, shares %q", err, c.shareNames())
	}
	first, err := restore("docs", "a", false)
	if share := first.GetShare(); err != nil || share.GetStatus() != "restoring" || share.GetSize() <= gib || first.GetTask().GetSize() != gib {
		t.Fatalf("%v, %v", first, err)
	}
	if again, err := restore("docs", "a", false); err != nil || again.GetTask().GetId() != first.GetTask().GetId() {
		t.Errorf("with the same token: %v, %v", again, err)
	}
	if _, err := restore("docs", "b", false); !errors.Is(err, cairn.ErrExists) {
		t.Errorf("with another token: %v", err)
	}
	small := &pb.RestoreBackupRequest{Name: "small", Size: gib / 2, Repository: "offsite", Id: "b1", NoWait: true, Backup: &pb.Backup{Id: "b1", Size: gib, Bytes: gib - 1}}
	if _, err := api.Backups().RestoreBackup(t.Context(), small); !errors.Is(err, cairn.ErrNoSpace) {
		t.Errorf("restore into a share that is too small: %v", err)
	}
	if why, err := api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "share/docs"}); err != nil || !strings.Contains(why.GetSummary(), "has been restoring") {
		t.Errorf("why: %v, %v", why, err)
	}
	limits := cairn.Limits{Shares: 9, Bytes: first.GetShare().GetSize() + gib}
	c.mustApply(&fsm.SetQuota{Quota: cairn.Quota{Project: cairn.DefaultProject, Limits: limits}})
	if tight, err := restore("tight", "c", false); err != nil || tight.GetShare().GetSize() != gib {
		t.Errorf("with a tight quota: %v, %v", tight, err)
	}
}

// listedBackups is a repository that can only be listed, and ignores deletions.
type listedBackups struct {
	Backups
	all []*pb.Backup
}

func (l listedBackups) List(context.Context, string) ([]*pb.Backup, error) { return l.all, nil }
func (listedBackups) Delete(context.Context, string, string) error         { return nil }

func TestMembersUseOnlyTheirBackupsInOpenRepository(t *testing.T) {
	c := newTestCluster(t, 1)
	cfg := &c.nodeByName("n1").server.cfg
	cfg.MemberRepository, cfg.Backups = "open", listedBackups{all: []*pb.Backup{
		{Id: "own", Project: "web", Share: "docs", Size: gib}, {Id: "other", Project: "api", Share: "docs", Size: gib},
	}}
	api, ctx := c.newUserClient("ann", cairn.UserMember, "web", "n1").Backups(), t.Context()
	if list, err := api.ListBackups(ctx, &pb.ListBackupsRequest{Repository: "open"}); err != nil || len(list.GetBackups()) != 1 || list.GetBackups()[0].GetId() != "own" {
		t.Errorf("list: %v, %v", list, err)
	}
	for name, test := range map[string]struct {
		repository, id string
		want           error
	}{
		"own backup":        {"open", "own", nil},
		"another project":   {"open", "other", cairn.ErrNotFound},
		"closed repository": {"offsite", "own", cairn.ErrDenied},
	} {
		// The request describes every backup as the member's own.
		described := &pb.Backup{Id: test.id, Project: "web", Share: "docs", Size: gib}
		if _, err := api.RestoreBackup(ctx, &pb.RestoreBackupRequest{Repository: test.repository, Id: test.id, Backup: described, Name: "again", NoWait: true}); !errors.Is(err, test.want) {
			t.Errorf("%s: restore: %v, want %v", name, err, test.want)
		}
		if _, err := api.DeleteBackup(ctx, &pb.DeleteBackupRequest{Repository: test.repository, Id: test.id}); !errors.Is(err, test.want) {
			t.Errorf("%s: delete: %v, want %v", name, err, test.want)
		}
	}
	if _, err := api.RestoreBackup(ctx, &pb.RestoreBackupRequest{Repository: "open", Id: "other", Share: "again"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("restore as clients of earlier releases do: %v", err)
	}
}

// namedRepositories has the backups of each repository. A repository with nil cannot be read.
type namedRepositories struct {
	Backups
	all map[string][]*pb.Backup
}

func (n namedRepositories) RepositoryNames() []string { return slices.Collect(maps.Keys(n.all)) }

func (n namedRepositories) List(_ context.Context, name string) ([]*pb.Backup, error) {
	if n.all[name] == nil {
		return nil, cairn.ErrUnavailable
	}
	return n.all[name], nil
}

func TestListBackupsOfAllRepositories(t *testing.T) {
	c := newTestCluster(t, 1)
	admin := c.adminClient("n1")
	c.createShare(admin, "docs", gib)
	if _, err := admin.Backups().PlanBackups(t.Context(), &pb.PlanBackupsRequest{Share: "docs", When: "1d", Keep: "3", Repository: "elsewhere"}); err != nil {
		t.Fatal(err)
	}
	cfg := &c.nodeByName("n1").server.cfg
	cfg.MemberRepository, cfg.Backups = "open", namedRepositories{all: map[string][]*pb.Backup{
		"open":   {{Id: "b", Project: "web", CreatedAt: "2026-01-02T00:00:00Z"}, {Id: "c", Project: "api", CreatedAt: "2026-01-03T00:00:00Z"}},
		"usb":    {{Id: "a", Project: "web", CreatedAt: "2026-01-01T00:00:00Z"}},
		"broken": nil,
	}}
	for name, test := range map[string]struct {
		api                 pb.BackupServiceClient
		project             string
		backups, unreadable []string
	}{
		"all projects": {admin.Backups(), "*", []string{"a", "b", "c"}, []string{"broken", "elsewhere"}},
		"one project":  {admin.Backups(), "api", []string{"c"}, []string{"broken", "elsewhere"}},
		"member":       {c.newUserClient("ann", cairn.UserMember, "web", "n1").Backups(), "", []string{"b"}, nil},
	} {
		list, err := test.api.ListBackups(t.Context(), &pb.ListBackupsRequest{Project: test.project})
		var ids []string
		for _, b := range list.GetBackups() {
			ids = append(ids, b.GetId())
		}
		if err != nil || !slices.Equal(ids, test.backups) || !slices.Equal(list.GetUnreadableRepositories(), test.unreadable) || len(list.GetWarnings()) != len(test.unreadable) {
			t.Errorf("%s: %v, %v", name, list, err)
		}
	}
}

func TestBackupPlansReportRuns(t *testing.T) {
	c := newTestCluster(t, 1)
	admin := c.adminClient("n1")
	ids := map[string]string{}
	for share, repository := range map[string]string{"docs": "usb", "new": "usb", "media": "broken"} {
		planned, err := admin.Backups().PlanBackups(t.Context(), &pb.PlanBackupsRequest{
			Share: c.createShare(admin, share, gib).GetId(), When: "1d", Keep: "3", Repository: repository,
		})
		if err != nil {
			t.Fatal(err)
		}
		ids[share] = planned.GetPlan().GetShareId()
	}
	c.nodeByName("n1").server.cfg.Backups = namedRepositories{all: map[string][]*pb.Backup{"usb": {
		{ShareId: ids["docs"], Scheduled: true, CreatedAt: "1999-01-02T00:00:00Z"},
		{ShareId: ids["docs"], Scheduled: true, CreatedAt: "1999-01-01T00:00:00Z"},
		{ShareId: ids["docs"], CreatedAt: "1999-01-05T00:00:00Z"},
		{ShareId: ids["media"], Scheduled: true, CreatedAt: "1999-01-06T00:00:00Z"},
	}}}
	list, err := admin.Backups().ListBackupPlans(t.Context(), &pb.ListBackupPlansRequest{ReadRepositories: true})
	if err != nil {
		t.Fatal(err)
	}
	runs := map[string]*pb.BackupRuns{}
	for _, plan := range list.GetPlans() {
		runs[plan.GetShare()] = plan.GetRuns()
	}
	if got := runs["docs"]; got.GetLastAt() != "1999-01-02T00:00:00Z" || got.GetNextAt() != "1999-01-03T00:00:00Z" {
		t.Errorf("docs: %v, want the newest scheduled backup and the day after it", got)
	}
	if got := runs["new"]; got.GetLastAt() != "" || got.GetNextAt() == "" || got.GetError() != "" {
		t.Errorf("share without a backup: %v, want only the next run", got)
	}
	if got := runs["media"]; got.GetError() == "" || got.GetLastAt()+got.GetNextAt() != "" {
		t.Errorf("unreadable repository: %v, want only an error", got)
	}
}

func TestImpossibleBackupIsRejected(t *testing.T) {
	c := newTestCluster(t, 1)
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	pool.Protocols = []cairn.Protocol{cairn.ProtocolSMB}
	pool.Capabilities = slices.DeleteFunc(slices.Clone(pool.Capabilities), func(one cairn.Capability) bool { return one == cairn.CapLiveSnapshot })
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	api, ctx := c.adminClient(), t.Context()
	if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Protocol: "smb"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	_, err := api.Backups().CreateBackup(ctx, &pb.CreateBackupRequest{Mutation: &pb.Mutation{DryRun: true}, Share: "docs", Repository: "offsite"})
	c.expectError(err, cairn.ErrNotSupported, "a backup needs a snapshot")
	_, err = api.Backups().PlanBackups(ctx, &pb.PlanBackupsRequest{Share: "docs", When: "1d", Keep: "3", Repository: "offsite"})
	c.expectError(err, cairn.ErrNotSupported, "a backup needs a snapshot")
}
