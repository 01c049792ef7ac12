package openstack_test

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (c *cloud) createVolumeType(name, fields string) string {
	c.t.Helper()
	return c.admin.expect(200, "POST /volume/v3/types", fmt.Sprintf(`{"volume_type": {"name": %q%s}}`, name, fields)).get("volume_type.id")
}

func (c *cloud) realSpecs(id string) map[string]string {
	c.t.Helper()
	response, err := c.api.Types().GetType(c.t.Context(), &pb.GetTypeRequest{Name: id})
	c.must(err)
	return response.GetType().GetSpecs()
}

func TestTypes(t *testing.T) {
	t.Parallel()
	c, ctx := startCloud(t), t.Context()
	create := func(name, typeID string) error {
		_, err := c.api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: name, Size: 1 << 20, Type: typeID})
		return err
	}
	const encryption = `{"encryption": {"provider": "luks", "control_location": "front-end"}}`

	// An encrypted type never yields a plain volume, whatever else changes.
	secret := c.createVolumeType("secret", `, "extra_specs": {"replication_type": "dr"}`)
	c.admin.expect(200, "POST /volume/v3/types/"+secret+"/encryption", encryption)
	c.admin.expect(200, "POST /volume/v3/types/"+secret+"/extra_specs", `{"extra_specs": {"placement:filter": "true"}}`)
	if err := create("v", secret); !errors.Is(err, cairn.ErrCapacity) || !strings.Contains(err.Error(), "cannot be encrypted") {
		t.Errorf("volume of an encrypted type: %v", err)
	}
	c.admin.expect(202, "DELETE /volume/v3/types/"+secret+"/encryption/provider", "")
	c.must(create("v", secret))
	c.admin.expect(400, "POST /volume/v3/types/"+secret+"/encryption", encryption)

	// QoS specs set the limits of their types, also later, and a rejected change sets none.
	qos := "/volume/v3/qos-specs/" + c.admin.expect(200, "POST /volume/v3/qos-specs", `{"qos_specs": {"name": "slow", "total_iops_sec": 100}}`).get("qos_specs.id")
	c.admin.expect(409, "POST /volume/v3/qos-specs", `{"qos_specs": {"name": "slow"}}`)
	c.admin.expect(202, "GET "+qos+"/associate?vol_type_id="+secret, "")
	c.admin.expect(200, "PUT "+qos, `{"qos_specs": {"total_iops_sec": "200"}}`)
	c.admin.expect(400, "PUT "+qos, `{"qos_specs": {"total_iops_sec": "many"}}`)
	c.admin.expect(400, "PUT "+qos, `{"qos_specs": {"read_iops_sec": "5"}}`)
	if shown, specs := c.admin.expect(200, "GET "+qos, "").get("qos_specs.specs"), c.realSpecs(secret); specs["total_iops_sec"] != "200" || shown != `{"total_iops_sec":"200"}` {
		t.Errorf("QoS specs %s, type %v", shown, specs)
	}
	c.admin.expect(400, "DELETE "+qos, "")
	c.admin.expect(202, "DELETE "+qos+"?force=True", "")
	if specs := c.realSpecs(secret); specs["total_iops_sec"] != "" {
		t.Errorf("after the QoS specs were deleted: %v", specs)
	}

	// A project's default applies only to that project, and protects the type.
	ann, fast := c.member("ann"), c.createVolumeType("fast", `, "extra_specs": {"multiattach": "<is> True", "hidden": "1"}`)
	c.admin.expect(200, "PUT /volume/v3/default-types/ann", `{"default_type": {"volume_type": "fast"}}`)
	if got := ann.expect(200, "GET /volume/v3/types/default", ""); got.get("volume_type.id") != fast || strings.Contains(got.body, "hidden") {
		t.Errorf("ann's default: %s", got.body)
	}
	if got := c.admin.expect(200, "GET /volume/v3/types/default", "").get("volume_type.name"); got != "__DEFAULT__" {
		t.Errorf("another project's default: %s", got)
	}
	if got := ann.expect(200, "GET /volume/v3/types?extra_specs=%7B'hidden':'1'%7D", "").get("volume_types.#"); got != "0" {
		t.Errorf("a filter reveals a hidden spec of %s types", got)
	}
	c.admin.expect(400, "DELETE /volume/v3/types/"+fast, "")
	c.admin.expect(204, "DELETE /volume/v3/default-types/ann", "")
	c.admin.expect(404, "GET /share/v2/types/"+fast, "")
	c.admin.expect(202, "DELETE /volume/v3/types/"+fast, "")

	// Editing the built-in type keeps its features, and cannot take one away from a share.
	builtIn := c.admin.expect(200, "GET /share/v2/types/default", "").get("share_type.id")
	specs := c.realSpecs(builtIn)
	specs[cairn.SpecMemberPromotion] = "false" // the default, which the edit makes explicit
	before := fmt.Sprint(specs)
	c.admin.expect(200, "POST /share/v2/types/"+builtIn+"/extra_specs", `{"extra_specs": {"vendor:option": true}}`)
	share := c.admin.createShare("docs")
	_, err := c.api.Snapshots().CreateSnapshot(ctx, &pb.CreateSnapshotRequest{Share: share, Name: "monday"})
	c.must(err)
	c.admin.expect(400, "DELETE /share/v2/types/"+builtIn+"/extra_specs/snapshot_support", "")
	if after := fmt.Sprint(c.realSpecs(builtIn)); after != before {
		t.Errorf("built-in type: specs %s, were %s", after, before)
	}
}

func TestEncryptionRecordEncryptsVolumes(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, secret := c.member("ann"), "/volume/v3/types/"+c.createVolumeType("secret", "")+"/encryption"
	c.admin.expect(200, "POST "+secret, `{"encryption": {"provider": "luks", "control_location": "front-end"}}`)
	volume := "/volume/v3/volumes/" + ann.expect(202, "POST /volume/v3/volumes", `{"volume": {"size": 1, "volume_type": "secret"}}`).get("volume.id")
	ann.awaitField(volume, "volume.status", "available")
	if got := ann.expect(200, "GET "+volume, ""); got.get("volume.encrypted") != "true" {
		t.Errorf("the volume is %s", got.body)
	}
	if got := ann.expect(400, "POST "+volume+"/action", `{"os-volume_upload_image": {"image_name": "copy"}}`); !strings.Contains(got.body, "is encrypted") {
		t.Errorf("its upload returns %s", got.body)
	}
	c.admin.expect(400, "DELETE "+secret+"/provider", "")
}

func TestEncryptedTypeIsRejectedWithoutItsFilter(t *testing.T) {
	t.Parallel()
	c := startBackupCloud(t)
	ann, secret := c.member("ann"), c.createVolumeType("secret", `, "extra_specs": {"replication_type": "dr"}`)
	c.admin.expect(200, "POST /volume/v3/types/"+secret+"/encryption", `{"encryption": {"provider": "luks", "control_location": "front-end"}}`)
	_, err := c.api.Types().UpdateType(t.Context(), &pb.UpdateTypeRequest{Type: secret, RemoveSpecs: []string{"placement:filter"}})
	c.must(err)
	volume := ann.createSmallVolume("ann")
	backup := ann.createBackup(`"volume_id": %q`, volume)
	c.editDocument("cinder.backup", backup, func(data string) string {
		return regexp.MustCompile(`"type":"[^"]*"`).ReplaceAllString(data, `"type":"`+secret+`"`)
	})
	for _, tt := range []struct{ name, path, body string }{
		{"create", "volumes", `{"volume": {"size": 1, "volume_type": "secret"}}`},
		{"retype", "volumes/" + volume + "/action", `{"os-retype": {"new_type": "secret"}}`},
		{"manage", "manageable_volumes", `{"volume": {"host": "n@p#p", "ref": {"source-name": "v"}, "volume_type": "secret"}}`},
		{"restore", "backups/" + backup + "/restore", `{"restore": {}}`},
	} {
		if got := c.admin.do("POST /volume/v3/"+tt.path, tt.body); got.status != 400 || !strings.Contains(got.body, "encryption record") {
			t.Errorf("%s: got %d %s", tt.name, got.status, got.body)
		}
	}
}

func TestSynchronousShareTypeIsShownAsDR(t *testing.T) {
	c := startCloud(t)
	created := c.admin.expect(200, "POST /share/v2/types", `{"share_type": {"name": "ha", "extra_specs": {"driver_handles_share_servers": "False", "cairn:synchronous": "True"}}}`)
	native, err := c.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{
		Name: "native", Format: "files", Specs: map[string]string{"replication_type": "sync", "default_replicas": "1", "min_copies": "1"},
	}})
	c.must(err)
	for _, id := range []string{created.get("share_type.id"), native.GetType().GetId()} {
		path := "/share/v2/types/" + id + "/extra_specs"
		c.admin.expect(200, "POST "+path, `{"extra_specs": {"snapshot_support": "True"}}`)
		shown, specs := c.admin.expect(200, "GET "+path, ""), c.realSpecs(id)
		if shown.get("extra_specs.replication_type") != "dr" || shown.get("extra_specs.cairn:synchronous") != "True" || specs["replication_type"] != "sync" || specs["placement:filter"] != "" {
			t.Errorf("after an edit, Manila shows %s, and the real specs are %v", shown.body, specs)
		}
	}
}
