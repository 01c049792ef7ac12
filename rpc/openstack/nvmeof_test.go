package openstack_test

import (
	"fmt"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestNVMeoFConnection(t *testing.T) {
	t.Parallel()
	c := startCloud(t, "[nvme]", `listen = "127.0.0.1:26421"`, "plain = true")
	c.admin.expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "fast", "extra_specs": {"storage_protocol": "NVMe-oF"}}}`)
	v := c.member("web").newTestVolume(t, `"volume_type": "fast", `)
	for _, incomplete := range []string{`"ip": "127.0.0.1"`, `"nqn": "nqn.a"`, `"nqn": "nqn.a", "ip": "127.0.0.0/8"`, `"nqn": 1, "ip": "127.0.0.1"`} {
		v.act(400, "os-initialize_connection", `{"connector": {"host": "h1", `+incomplete+`}}`)
	}
	const connector = `{"connector": {"host": "h1", "initiator": "iqn.a", "nqn": "nqn.a", "ip": "127.0.0.1", "multipath": true}}`
	a := v.reserve(instanceA)
	got := v.expect(200, "PUT "+a, `{"attachment": `+connector+`}`)
	for key, want := range map[string]string{
		"driver_volume_type": "nvmeof", "host_nqn": "nqn.a", "vol_uuid": v.id, "portals.0.0": "127.0.0.1", "portals.0.1": "26421", "portals.0.2": "tcp",
	} {
		if value := got.get("attachment.connection_info." + key); value != want {
			t.Errorf("%s is %q, want %q", key, value, want)
		}
	}
	v.expect(200, "DELETE "+a, "")

	// The older calls change the mode of an existing attachment, which must retain its address.
	v.act(202, "os-reserve", "null")
	if got := v.act(200, "os-initialize_connection", connector); got.get("connection_info.driver_volume_type") != "nvmeof" {
		t.Errorf("the connection is %s", got.body)
	}
	v.act(202, "os-attach", fmt.Sprintf(`{"instance_uuid": %q, "mountpoint": "/dev/vdb", "mode": "ro"}`, instanceA))
	v.check("in-use", "h1 ro")
	list, err := v.api.Volumes().ListAttachments(t.Context(), &pb.ListAttachmentsRequest{Volume: v.id})
	if v.must(err); list.GetAttachments()[0].GetAddress() != "127.0.0.1/32" {
		t.Errorf("the attachment is %v", list)
	}
}
