package openstack_test

import (
	"fmt"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestGroupWithoutTypeIsShownByFormatOfMembers(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	share, volume := ann.createShare("docs"), ann.createVolume("db")
	created, err := c.api.Groups().CreateGroup(t.Context(), &pb.CreateGroupRequest{Project: "ann", Name: "shop", Members: []string{share}})
	c.must(err)
	id := created.GetGroup().GetId()
	if got := ann.expect(200, "GET /share/v2/share-groups/"+id, "").get("share_group.name"); got != "shop" {
		t.Errorf("name: got %q, want shop", got)
	}
	ann.expect(404, "GET /volume/v3/groups/"+id, "")

	_, err = c.api.Groups().UpdateGroup(t.Context(), &pb.UpdateGroupRequest{Group: id, Add: []string{volume}})
	c.must(err)
	if got, want := ann.expect(200, "GET /volume/v3/groups/"+id+"?list_volume=true", "").get("group.volumes"), `["`+volume+`"]`; got != want {
		t.Errorf("volumes: got %s, want %s", got, want)
	}
	// Neither API may change the members that it does not show.
	ann.expect(400, "POST /volume/v3/groups/"+id+"/action", `{"delete": {"delete-volumes": true}}`)
	ann.expect(400, "PUT /volume/v3/groups/"+id, fmt.Sprintf(`{"group": {"remove_volumes": %q}}`, share))
	c.admin.expect(409, "POST /share/v2/share-groups/"+id+"/action", `{"force_delete": null}`)
}

func TestPrivateGroupTypeNeedsAccess(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	id := c.admin.expect(200, "POST /share/v2/share-group-types", `{"share_group_type": {"name": "default", "share_types": ["default"], "is_public": false}}`).get("share_group_type.id")
	const create, body = "POST /share/v2/share-groups", `{"share_group": {}}`
	ann.expect(404, "GET /share/v2/share-group-types/"+id, "")
	ann.expect(400, create, body)
	c.admin.expect(202, "POST /share/v2/share-group-types/"+id+"/action", `{"addProjectAccess": {"project": "ann"}}`)
	if got := ann.expect(202, create, body).get("share_group.share_group_type_id"); got != id {
		t.Errorf("type: got %s, want the default type %s", got, id)
	}
	c.admin.expect(404, "GET /volume/v3/group_types/"+id, "")
	c.admin.expect(400, "DELETE /share/v2/share-group-types/"+id, "")
}

func TestCopyOfGroupLeavesNoSnapshot(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	volume := ann.createVolume("db")
	c.admin.expect(202, "POST /volume/v3/group_types", `{"group_type": {"name": "disks"}}`)
	source := ann.expect(202, "POST /volume/v3/groups", `{"group": {"group_type": "disks", "volume_types": ["volume"]}}`).get("group.id")
	ann.expect(202, "PUT /volume/v3/groups/"+source, fmt.Sprintf(`{"group": {"add_volumes": %q}}`, volume))
	id := ann.expect(202, "POST /volume/v3/groups/action", fmt.Sprintf(`{"create-from-src": {"source_group_id": %q}}`, source)).get("group.id")
	got := ann.expect(200, "GET /volume/v3/groups/"+id+"?list_volume=true", "")
	if got.get("group.status") != "available" || got.get("group.source_group_id") != source || got.get("group.volumes.#") != "1" {
		t.Errorf("got %s, want an available copy with one volume", got.body)
	}
	ann.awaitField("/volume/v3/snapshots", "snapshots.#", "0")
}
