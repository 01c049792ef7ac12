package openstack_test

import (
	"net/url"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestVolumeFilters(t *testing.T) {
	t.Parallel()
	web := startCloud(t).member("web")
	gold := web.newTestVolume(t, `"name": "Gold", "metadata": {"tier": "it's gold"}, `)
	gold.act(200, "os-set_bootable", `{"bootable": "True"}`)
	gold.act(200, "os-set_image_metadata", `{"metadata": {"os": "debian"}}`)
	web.newTestVolume(t, `"name": "copy", "source_volid": "`+gold.id+`", `)
	web.createVolume("plain")

	for query, want := range map[string]string{
		"name~=OLD": "1", "bootable=T": "2", "bootable=0": "1", "size=2": "0", "created_at=lt:2001-01-01": "0", "created_at=gte:2001-01-01T00:00:00Z": "3",
		"metadata=" + url.QueryEscape(`{'tier': "it's gold"}`): "1", "glance_metadata=" + url.QueryEscape(`{'os': 'debian'}`): "2",
		"bootable=maybe": "", "created_at=soon": "", "metadata=tier": "",
	} {
		if got := web.do("GET /volume/v3/volumes?with_count=true&"+query, ""); got.get("count") != want || want == "" && got.status != 400 {
			t.Errorf("%s: got %d %s, want the count %q", query, got.status, got.body, want)
		}
	}
}

func TestVolumeOfCairnIsRoundedUp(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	created, err := c.api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Format: "block", Size: 3 << 29})
	c.must(err)
	path := "/volume/v3/volumes/" + created.GetShare().GetId()
	c.admin.awaitField(path, "volume.status", "available")
	if got := c.admin.expect(200, "GET "+path, ""); got.get("volume.size") != "2" || got.get("volume.name") != "db" {
		t.Errorf("got %s, want the name db and the size 2", got.body)
	}
	c.admin.expect(400, "POST "+path+"/action", `{"os-extend": {"new_size": 2}}`)
}

func TestVolumeCanNameUnusedBuiltInType(t *testing.T) {
	t.Parallel()
	web := startCloud(t).member("web")
	v := web.newTestVolume(t, `"volume_type": "local", `)
	if got := web.expect(200, "GET /volume/v3/volumes/"+v.id, ""); got.get("volume.volume_type") != "local" {
		t.Errorf("got %s, want the type local", got.body)
	}
}

func TestVolumeTransfer(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	v, other := c.member("web").newTestVolume(t, ""), c.member("other")
	snapshot := "/volume/v3/snapshots/" + v.expect(202, "POST /volume/v3/snapshots", `{"snapshot": {"volume_id": "`+v.id+`"}}`).get("snapshot.id")
	v.awaitField(snapshot, "snapshot.status", "available")
	const transfers = "/volume/v3/volume-transfers"
	v.expect(400, "POST "+transfers, `{"transfer": {"volume_id": "`+v.id+`", "no_snapshots": true}}`)
	created := v.expect(202, "POST "+transfers, `{"transfer": {"volume_id": "`+v.id+`", "name": "gift"}}`)
	transfer, accept := transfers+"/"+created.get("transfer.id"), `{"accept": {"auth_key": "`+created.get("transfer.auth_key")+`"}}`
	v.check("awaiting-transfer")
	v.expect(400, "POST "+attachmentsPath, v.reservation(instanceA, ""))
	other.expect(404, "GET "+transfer, "")
	other.expect(400, "POST "+transfer+"/accept", `{"accept": {"auth_key": "wrong"}}`)

	// A host of the old project must not keep its access.
	_, err := c.api.Volumes().AttachVolume(t.Context(), &pb.AttachVolumeRequest{Volume: v.id, Host: "h1"})
	c.must(err)
	other.expect(400, "POST "+transfer+"/accept", accept)
	v.act(202, "os-detach", "{}")

	if got := other.expect(202, "POST "+transfer+"/accept", accept); got.get("transfer.name") != "gift" {
		t.Errorf("got %s, want the name gift", got.body)
	}
	other.awaitField(v.path, "volume.status", "available")
	other.expect(200, "GET "+snapshot, "")
	v.expect(404, "GET "+v.path, "")
	v.expect(400, "POST "+transfer+"/accept", accept)
}
