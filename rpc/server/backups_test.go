package server

import (
	"errors"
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
		{"docs", "1d", "3", "/mnt/usb", cairn.ErrInvalid}, {"docs", "never", "", "", cairn.ErrInvalid}, {"none", "1d", "3", "offsite", cairn.ErrNotFound},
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
