package server

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestVolumeExtraSpecsAreValidated checks that the extra specs of volume types are validated when
// the type is created.
func TestVolumeExtraSpecsAreValidated(t *testing.T) {
	for _, c := range []struct {
		format, key, value string
		stored, refusal    string
	}{
		{"block", "multiattach", "<is> True", "true", ""},
		{"block", "reattach", "auto", "auto", ""},
		{"block", "total_iops_sec", "500", "500", ""},
		{"block", "total_bytes_sec", "50MiB", "50MiB", ""},
		{"block", "consumer", "front-end", "front-end", ""},
		{"block", "sector_size", "4096", "4096", ""},
		{"block", "sector_size", "1024", "", "want 512 or 4096"},
		{"block", "consumer", "both", "", "want front-end or back-end"},
		{"block", "multiattach", "yes", "", "want true or false"},
		{"block", "total_iops_sec", "0", "", "such as 500"},
		{"block", "total_iops_sec", "many", "", "such as 500"},
		{"block", "total_bytes_sec", "-1", "", "such as 100MiB"},
		{"block", "total_iops", "5", "", "total_iops_sec"},
		{"files", "total_iops_sec", "500", "500", ""},
		{"files", "consumer", "front-end", "", "is for volumes"},
	} {
		row, err := parseShareType(&pb.ShareType{Name: "t", Format: c.format, Specs: map[string]string{c.key: c.value}})
		if c.refusal == "" && (err != nil || row.Specs[c.key] != c.stored) {
			t.Errorf("%s=%s: %v, %v", c.key, c.value, row.Specs, err)
		}
		if c.refusal != "" && (!errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s=%s for %s: %v, want %q", c.key, c.value, c.format, err, c.refusal)
		}
	}
}

func TestRenamedTypeKeepsItsIDAndShares(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	admin := c.newUserClient("ada", cairn.UserAdmin, "")
	share := c.createShare(admin, "docs", gib)
	rename := &pb.UpdateTypeRequest{Mutation: newMutation("rename"), Type: cairn.DefaultType, Name: new("basic"), Description: new("")}
	for range 2 { // A retry must succeed although the old name is gone.
		got, err := admin.Types().UpdateType(ctx, rename)
		if err != nil || got.GetType().GetId() != share.GetTypeId() || got.GetType().GetVersion() != 2 || got.GetType().GetSpecs()["replication_type"] != "dr" {
			t.Fatalf("rename: %v, %v", got, err)
		}
	}
	if row := c.machine.View().Type("basic"); row.Replication != cairn.ReplicationNone {
		t.Errorf("the built-in type now needs pools that replicate: %+v", row)
	}
	old, err := admin.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "docs"})
	if err != nil || old.GetShare().GetType() != "basic" || old.GetShare().GetTypeId() != share.GetTypeId() {
		t.Errorf("existing share: %v, %v", old, err)
	}
	created, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "more", Size: gib, Type: share.GetTypeId()})
	if err != nil || created.GetShare().GetType() != "basic" {
		t.Errorf("create by ID: %v, %v", created, err)
	}
	if _, err := admin.Types().DeleteType(ctx, &pb.DeleteTypeRequest{Name: share.GetTypeId()}); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("delete by ID: %v", err)
	}
	if _, err := admin.Types().UpdateType(ctx, &pb.UpdateTypeRequest{Type: "basic", Version: 1}); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("old version: %v", err)
	}
}

func TestPrivateTypeIsHiddenFromOtherProjects(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	admin, mia, eve := c.newUserClient("ada", cairn.UserAdmin, ""), c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "z")
	if _, err := admin.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "gold", DisplayName: new("Gold tier"), Private: true}}); err != nil {
		t.Fatal(err)
	}
	projects := []string{"a", "b", "c", "d", "e", "f"}
	var wg sync.WaitGroup
	for _, project := range projects {
		wg.Go(func() {
			if _, err := admin.Types().UpdateType(ctx, &pb.UpdateTypeRequest{Type: "gold", AddProjects: []string{project}}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	get := &pb.GetTypeRequest{Name: "Gold tier", Format: "files"}
	if got, err := admin.Types().GetType(ctx, get); err != nil || !slices.Equal(got.GetType().GetProjects(), projects) {
		t.Errorf("after concurrent updates: %v, %v", got, err)
	}
	if got, err := mia.Types().GetType(ctx, get); err != nil || got.GetType().GetProjects() != nil {
		t.Errorf("member with access: %v, %v", got, err)
	}
	if _, err := eve.Types().GetType(ctx, get); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("get without access: %v", err)
	}
	if list, err := eve.Types().ListTypes(ctx, &pb.ListTypesRequest{}); err != nil || strings.Contains(list.String(), "gold") {
		t.Errorf("list without access: %v, %v", list, err)
	}
	create := &pb.CreateShareRequest{Name: "docs", Size: gib, Type: "gold"}
	if _, err := eve.Shares().CreateShare(ctx, create); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("create without access: %v", err)
	}
	if _, err := mia.Shares().CreateShare(ctx, create); err != nil {
		t.Errorf("create with access: %v", err)
	}
	create = &pb.CreateShareRequest{Project: "z", Name: "docs", Size: gib, Type: "gold"}
	c.expectError(errorOf(eve.Shares().RecordUnplacedShare(ctx, &pb.RecordUnplacedShareRequest{Attributes: create})), cairn.ErrNotFound, "gold")
	c.expectError(errorOf(c.newUserClient("otto", cairn.UserOperator, "").Shares().CreateShare(ctx, create)), cairn.ErrNotFound, "gold")
	c.expectError(errorOf(admin.Shares().CreateShare(ctx, create)), nil, "")
}
