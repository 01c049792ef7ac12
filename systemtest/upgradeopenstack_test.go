//go:build upgrade

package systemtest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const cloudPassword = "correct horse"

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

// cloud is a cluster of one node with a client for its OpenStack APIs.
type cloud struct {
	*cluster
	roots *x509.CertPool
	token string
	vars  map[string]any // values of $NAME in paths and bodies
	paths []string       // resources that must read the same after the upgrade
}

func startCloud(t *testing.T, program string) *cloud {
	t.Helper()
	c := &cloud{
		cluster: newClusterWithConfig(t, local.Config{Executable: program, Patience: 3}),
		roots:   x509.NewCertPool(), vars: map[string]any{"password": cloudPassword},
	}
	s, err := c.Prepare()
	c.mustSucceed(err)
	config, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, append(config, "[openstack]\n"...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	ca, err := c.CA()
	c.mustSucceed(err)
	c.roots.AppendCertsFromPEM(ca)
	api, err := c.API()
	c.mustSucceed(err)
	_, err = api.Accounts().SetPassword(t.Context(), &cairnv1.SetPasswordRequest{Password: cloudPassword})
	c.mustSucceed(err)
	c.logIn("admin", "default")
	return c
}

func (c *cloud) logIn(user, project string) {
	c.t.Helper()
	c.call("POST /identity/v3/auth/tokens", fmt.Sprintf(`{"auth": {"scope": {"project": {"id": %q}},
		"identity": {"methods": ["password"], "password": {"user": {"id": %q, "password": "$password"}}}}}`, project, user))
}

func (c *cloud) expand(text string) string {
	return os.Expand(text, func(name string) string {
		if c.vars[name] == nil {
			c.t.Fatalf("%s: $%s is not set", text, name)
		}
		return fmt.Sprint(c.vars[name])
	})
}

// call sends a request such as "GET /share/v2/shares", which must succeed. It uses the newest
// microversions of release 0.3.0.
func (c *cloud) call(request, body string) jsonFields {
	c.t.Helper()
	method, path, _ := strings.Cut(c.expand(request), " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, "https://"+c.Servers()[0].HTTPAddress()+path, strings.NewReader(c.expand(body)))
	c.mustSucceed(err)
	r.Header = http.Header{
		"X-Auth-Token": {c.token}, "Content-Type": {"application/json"},
		"X-Openstack-Manila-Api-Version": {"2.73"}, "Openstack-Api-Version": {"volume 3.70"},
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.roots}, DisableKeepAlives: true}}
	response, err := client.Do(r)
	c.mustSucceed(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if c.mustSucceed(err); response.StatusCode >= http.StatusMultipleChoices {
		c.t.Fatalf("%s: %s: %s", request, response.Status, text)
	}
	if token := response.Header.Get("X-Subject-Token"); token != "" {
		c.token = token
	}
	var document map[string]any
	if len(text) > 0 {
		c.mustSucceed(json.Unmarshal(text, &document))
	}
	fields := jsonFields{}
	for key, value := range document {
		fields.add(key, value)
	}
	return fields
}

// create adds an object to a collection, stores its ID as $name, and waits for its status if one is
// given. It returns the response to the creation.
func (c *cloud) create(name, collection, body, status string) jsonFields {
	c.t.Helper()
	kind := strings.Split(body, `"`)[1] // The request and the response have the same outer key.
	created := c.call("POST "+collection, body)
	c.vars[name] = created[kind+".id"]
	path := collection + "/$" + name
	c.paths = append(c.paths, path)
	if status != "" {
		c.awaitFields(path, jsonFields{kind + ".status": status})
	}
	return created
}

// awaitFields waits until a resource has the given fields. It may have more.
func (c *cloud) awaitFields(path string, want jsonFields) {
	c.t.Helper()
	c.waitUntil(time.Minute, path, func(context.Context) (bool, error) {
		got := c.call("GET "+path, "")
		for key := range want {
			if value, ok := got[key]; !ok || value != want[key] {
				return false, fmt.Errorf("%s = %#v (present: %t), want %#v", key, value, ok, want[key])
			}
		}
		return true, nil
	})
}

// jsonFields contains the scalars of a JSON document under keys such as "shares.0.id", and the
// length of each list under a key such as "shares.#".
type jsonFields map[string]any

func (f jsonFields) add(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, member := range value {
			f.add(path+"."+key, member)
		}
	case []any:
		f[path+".#"] = len(value)
		for i, element := range value {
			f.add(fmt.Sprint(path, ".", i), element)
		}
	default:
		f[path] = value
	}
}
