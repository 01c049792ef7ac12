package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestSetAndListSchedules(t *testing.T) {
	c := newTestCluster(t, 1)
	admin, member := c.adminClient("n1"), c.newUserClient("ann", cairn.UserMember, "default", "n1")
	for _, name := range []string{"docs", "media"} {
		if _, err := admin.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: name, Size: gib}); err != nil {
			t.Fatal(err)
		}
	}
	c.reconcileReplicas()
	set := func(api interface {
		Snapshots() pb.SnapshotServiceClient
	}, target, when, keep string) (*pb.Schedule, error) {
		response, err := api.Snapshots().SetSchedule(t.Context(), &pb.SetScheduleRequest{Target: target, When: when, Keep: keep})
		return response.GetSchedule(), err
	}
	list := func(share string) string {
		response, err := member.Snapshots().ListSchedules(t.Context(), &pb.ListSchedulesRequest{Share: share})
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, s := range response.GetSchedules() {
			all = append(all, strings.TrimSpace(s.GetTarget()+" "+s.GetWhen()+" "+s.GetKeep()+" "+s.GetType()))
		}
		return strings.Join(all, ", ")
	}
	for _, bad := range []struct {
		target, when, keep string
		want               error
	}{
		{"docs", "1s", "3", cairn.ErrInvalid}, {"docs", "1h", "", cairn.ErrInvalid}, {"docs", "", "3", cairn.ErrInvalid}, {"docs", "never", "3", cairn.ErrInvalid},
		{"docs", "1h", "x", cairn.ErrInvalid}, {"none", "1h", "3", cairn.ErrNotFound}, {"type/none", "1h", "3", cairn.ErrNotFound},
	} {
		if _, err := set(admin, bad.target, bad.when, bad.keep); !errors.Is(err, bad.want) {
			t.Errorf("schedule %+v: %v", bad, err)
		}
	}
	if _, err := set(member, "type/default", "1d", "7"); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("a member sets the schedule of a type: %v", err)
	}
	if _, err := set(admin, "type/default", "1d", "7"); err != nil {
		t.Error(err)
	}
	if s, err := set(member, "docs", "1h", "24x1h,7x1d"); err != nil || s.GetNextAt() == "" {
		t.Errorf("schedule of docs: %v, %v", s, err)
	}
	if got, want := list(""), "type/default 1d 7, share/docs 1h 24x1h,7x1d"; got != want {
		t.Errorf("all: %s; want %s", got, want)
	}
	if got, want := list("media"), "share/media 1d 7 default"; got != want {
		t.Errorf("media: %s; want %s", got, want)
	}
	if _, err := set(member, "media", "never", ""); err != nil {
		t.Error(err)
	}
	if got, want := list("media"), "share/media never"; got != want {
		t.Errorf("media: %s; want %s", got, want)
	}
	if _, err := admin.Groups().CreateGroup(t.Context(), &pb.CreateGroupRequest{Name: "shop", Members: []string{"docs"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := set(member, "group/none", "1h", "3"); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("schedule of a missing group: %v", err)
	}
	if s, err := set(member, "group/shop", "1h", "3"); err != nil || s.GetNextAt() == "" || s.GetTarget() != "group/shop" {
		t.Errorf("schedule of a group: %v, %v", s, err)
	}
	if got, want := list("")+"; "+list("group/shop"), "type/default 1d 7, share/docs 1h 24x1h,7x1d, share/media never, group/shop 1h 3; group/shop 1h 3"; got != want {
		t.Errorf("with a group: %s; want %s", got, want)
	}
	for _, name := range []string{"docs", "media", "group/shop", "type/default"} {
		if _, err := set(admin, name, "", ""); err != nil {
			t.Error(err)
		}
	}
	if got := list("") + list("docs"); got != "" {
		t.Errorf("after all were deleted: %s", got)
	}
}

// TestMonthlySchedulesNeedUpgradedNodes checks that the month unit is rejected while an old node
// exists, because that node would silently skip the schedule.
func TestMonthlySchedulesNeedUpgradedNodes(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	c.createShare(api, "docs", gib)
	set := func(keep string) error {
		_, err := api.Snapshots().SetSchedule(t.Context(), &pb.SetScheduleRequest{Target: "docs", When: "1d", Keep: keep})
		return err
	}
	for node := range c.machine.View().Nodes() {
		old := *node
		old.CommandVersion = fsm.MonthsVersion - 1
		c.mustApply(&fsm.RegisterNode{Node: old})
	}
	if err := set("12x1mo"); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("months: %v", err)
	}
	if err := set("12x30d"); err != nil {
		t.Errorf("days: %v", err)
	}
}
