//go:build upgrade

package systemtest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// testUpgradeOpenStack creates objects through the Keystone, Manila and Cinder APIs of the earlier
// release. After the upgrade they must read the same and remain usable, with the tokens, passwords
// and keys from before.
func testUpgradeOpenStack(t *testing.T, earlier string) {
	c := startCloud(t, earlier)
	c.createIdentities()
	c.createManilaObjects()
	c.createCinderObjects()
	c.putFile(c.dialShare(), "file", []byte("old"))
	c.swapVolumeText("\x00\x00\x00", "old")
	c.create("share_snapshot", "/share/v2/snapshots", `{"snapshot": {"share_id": "$share", "name": "Monday's"}}`, "available")
	c.create("volume_snapshot", "/volume/v3/snapshots", `{"snapshot": {"volume_id": "$volume", "force": true, "metadata": {"day": "Monday"}}}`, "available")
	c.putFile(c.dialShare(), "file", []byte("new"))
	c.swapVolumeText("old", "new")
	before := make(map[string]jsonFields)
	for _, path := range c.paths {
		before[path] = c.call("GET "+path, "")
	}

	c.restartWith(c.Servers()[0], binary)
	for path, want := range before {
		c.awaitFields(path, want)
	}
	c.expectShareText("new")
	c.swapVolumeText("new", "end")

	c.call("POST /share/v2/shares/$share/action", `{"revert": {"snapshot_id": "$share_snapshot"}}`)
	c.awaitFields("/share/v2/shares/$share", jsonFields{"share.status": "available"})
	c.expectShareText("old")
	c.call("POST /share/v2/shares/$share/action", `{"extend": {"new_size": 2}}`)
	c.awaitFields("/share/v2/shares/$share", jsonFields{"share.status": "available", "share.size": 2.0})
	c.create("clone", "/share/v2/shares", `{"share": {"size": 1, "share_proto": "WEBDAV", "snapshot_id": "$share_snapshot"}}`, "available")

	c.call("DELETE /volume/v3/attachments/$attachment", "")
	c.awaitFields("/volume/v3/volumes/$volume", jsonFields{"volume.status": "available"})
	c.create("volume", "/volume/v3/volumes", `{"volume": {"snapshot_id": "$volume_snapshot"}}`, "available")
	c.attachVolume()
	c.swapVolumeText("old", "end")

	c.call("DELETE /share/v2/shares/$unplaced_share", "")
	c.UseExecutable(binary)
	if list := c.mustRunForOutput("volume", "list", "--unplaced"); !strings.Contains(list, c.expand("$unplaced_volume")) || !strings.Contains(list, "no pool fits") {
		t.Errorf("unplaced volumes:\n%s", list)
	}
	c.mustRunForOutput("volume", "delete", c.expand("$unplaced_volume"))

	c.logIn("$user", "$project")
	c.call("POST /volume/v3/volume-transfers/$transfer/accept", `{"accept": {"auth_key": "$transfer_key"}}`)
	c.awaitFields("/volume/v3/volumes/$gift", jsonFields{"volume.status": "available"})
	c.call("DELETE /volume/v3/volumes/$gift", "")
}

func (c *cloud) createIdentities() {
	c.create("project", "/identity/v3/projects", `{"project": {"name": "shop", "description": "The shop"}}`, "")
	c.create("user", "/identity/v3/users", `{"user": {"name": "ann", "password": "$password"}}`, "")
	c.vars["role"] = c.call("GET /identity/v3/roles?name=member", "")["roles.0.id"]
	c.call("PUT /identity/v3/projects/$project/users/$user/roles/$role", "")
}

func (c *cloud) createManilaObjects() {
	c.create("share_type", "/share/v2/types", `{"share_type": {"name": "gold", "extra_specs": {"driver_handles_share_servers": "False",
		"snapshot_support": "True", "revert_to_snapshot_support": "True", "create_share_from_snapshot_support": "True"}}}`, "")
	c.create("share_group_type", "/share/v2/share-group-types", `{"share_group_type": {"name": "folders", "share_types": ["$share_type"]}}`, "")
	c.create("share_group", "/share/v2/share-groups", `{"share_group": {"share_group_type_id": "$share_group_type", "share_types": ["$share_type"]}}`, "available")
	c.create("network", "/share/v2/share-networks", `{"share_network": {"name": "Office net"}}`, "")
	c.create("service", "/share/v2/security-services", `{"security_service": {"type": "ldap", "name": "Staff"}}`, "")
	c.create("share", "/share/v2/shares", `{"share": {"name": "Our docs", "description": "Café", "size": 1, "share_proto": "WEBDAV",
		"share_type": "gold", "metadata": {"owner": "ann"}}}`, "available")
	rule := c.call("POST /share/v2/shares/$share/action", `{"allow_access": {"access_type": "user", "access_to": "alice", "metadata": {"team": "web"}}}`)
	c.vars["rule"], c.vars["access_key"] = rule["access.id"], rule["access.access_key"]
	c.awaitFields("/share/v2/share-access-rules/$rule", jsonFields{"access.state": "active"})
	c.create("unplaced_share", "/share/v2/shares", `{"share": {"name": "Too big", "size": 1000000, "share_proto": "WEBDAV", "metadata": {"owner": "ann"}}}`, "error")
	c.paths = append(c.paths, "/share/v2/messages?resource_id=$unplaced_share")
	c.call("PUT /share/v2/quota-sets/default", `{"quota_set": {"shares": 7}}`)
	c.paths = append(c.paths, "/share/v2/share-access-rules/$rule", "/share/v2/shares/$share/export_locations",
		"/share/v2/quota-sets/default/detail", "/share/v2/shares/detail")
}

func (c *cloud) createCinderObjects() {
	c.create("volume_type", "/volume/v3/types", `{"volume_type": {"name": "Fast disks", "extra_specs": {"vendor:tier": "1"}}}`, "")
	c.create("qos", "/volume/v3/qos-specs", `{"qos_specs": {"name": "limited", "total_iops_sec": 1000}}`, "")
	c.call("GET /volume/v3/qos-specs/$qos/associate?vol_type_id=$volume_type", "")
	c.create("group_type", "/volume/v3/group_types", `{"group_type": {"name": "disks"}}`, "")
	c.create("group", "/volume/v3/groups", `{"group": {"group_type": "disks", "volume_types": ["$volume_type"]}}`, "available")
	c.create("volume", "/volume/v3/volumes", `{"volume": {"name": "Our database", "size": 1, "volume_type": "$volume_type", "group_id": "$group",
		"metadata": {"owner": "ann"}}}`, "available")
	c.call("POST /volume/v3/volumes/$volume/action", `{"os-set_bootable": {"bootable": true}}`)
	c.attachVolume()
	c.create("gift", "/volume/v3/volumes", `{"volume": {"size": 1}}`, "available")
	c.vars["transfer_key"] = c.create("transfer", "/volume/v3/volume-transfers", `{"transfer": {"volume_id": "$gift"}}`, "")["transfer.auth_key"]
	c.create("unplaced_volume", "/volume/v3/volumes", `{"volume": {"size": 1000000}}`, "error")
	c.call("PUT /volume/v3/os-quota-sets/default", `{"quota_set": {"volumes": 8}}`)
	c.paths = append(c.paths, "/volume/v3/os-quota-sets/default?usage=true", "/volume/v3/volumes/detail")
}

func (c *cloud) attachVolume() {
	c.t.Helper()
	got := c.create("attachment", "/volume/v3/attachments", `{"attachment": {"volume_uuid": "$volume",
		"instance_uuid": "00000000-0000-4000-8000-00000000000a", "connector": {"host": "web1", "mountpoint": "/dev/vdb"}}}`, "")
	c.vars["portal"], c.vars["export"] = got["attachment.connection_info.target_portal"], got["attachment.connection_info.export_name"]
	c.call("POST /volume/v3/attachments/$attachment/action", `{"os-complete": null}`)
}

// swapVolumeText checks the first bytes of the attached volume, and overwrites them.
func (c *cloud) swapVolumeText(want, text string) {
	c.t.Helper()
	var disk *nbd.Client
	c.waitUntil(time.Minute, "the volume's export", func(ctx context.Context) (_ bool, err error) {
		disk, err = nbd.Dial(ctx, c.expand("nbds://$portal/$export"), c.roots, time.Minute)
		return err == nil, err
	})
	block := make([]byte, 4096)
	if c.mustSucceed(disk.Read(block, 0)); string(block[:len(want)]) != want {
		c.t.Errorf("the volume starts with %q, want %q", block[:len(want)], want)
	}
	copy(block, text)
	c.mustSucceed(disk.Write(block, 0))
	c.mustSucceed(disk.Flush())
	c.mustSucceed(disk.Close())
}

func (c *cloud) dialShare() share {
	c.t.Helper()
	url := fmt.Sprint(c.call("GET /share/v2/shares/$share/export_locations", "")["export_locations.0.path"])
	return share{files: c.newDAVClient([]*cairnv1.ExportLocation{{Url: url}}, "alice", c.expand("$access_key"))}
}

func (c *cloud) expectShareText(want string) {
	c.t.Helper()
	files := c.dialShare().files
	var got []byte
	c.waitUntil(time.Minute, "the share's export", func(ctx context.Context) (_ bool, err error) {
		got, err = readDAVFile(ctx, files, "file")
		return err == nil, err
	})
	if string(got) != want {
		c.t.Errorf("the share's file has %q, want %q", got, want)
	}
}

func startCloud(t *testing.T, program string) *cloud {
	t.Helper()
	c := newClusterWithConfig(t, local.Config{Executable: program, Patience: 3})
	s, err := c.Prepare()
	c.mustSucceed(err)
	config, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, append(config, "[openstack]\n"...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	return logInToCloud(c)
}
