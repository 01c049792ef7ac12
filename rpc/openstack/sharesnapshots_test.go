package openstack_test

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func manilaVersion(version string) string { return "X-Openstack-Manila-Api-Version: " + version }

// createShareSnapshot takes a snapshot with further fields, waits for it, and returns its ID.
func (s *session) createShareSnapshot(share, fields string) string {
	s.t.Helper()
	id := s.expect(202, "POST /share/v2/snapshots", fmt.Sprintf(`{"snapshot": {"share_id": %q, %s}}`, share, fields)).get("snapshot.id")
	s.awaitField("/share/v2/snapshots/"+id, "snapshot.status", "available")
	return id
}

// davClient accesses the file "note" of an export location.
type davClient struct {
	*cloud
	location, user, password string
}

func (c davClient) send(method, body string) (status int, text string) {
	c.t.Helper()
	request, err := http.NewRequestWithContext(c.t.Context(), method, c.location+"note", strings.NewReader(body))
	c.must(err)
	request.SetBasicAuth(c.user, c.password)
	got, err := c.http.Do(request)
	c.must(err)
	defer got.Body.Close()
	data, err := io.ReadAll(got.Body)
	c.must(err)
	return got.StatusCode, string(data)
}

func (c davClient) write(text string) {
	c.t.Helper()
	if status, body := c.send("PUT", text); status/100 != 2 {
		c.t.Fatalf("PUT: %d %s", status, body)
	}
}

// allowUser adds a rule for the user "alice", waits for it, and returns its ID and a client.
func (s *session) allowUser(share string) (string, davClient) {
	s.t.Helper()
	rule := s.expect(200, "POST /share/v2/shares/"+share+"/action", `{"allow_access": {"access_type": "user", "access_to": "alice"}}`)
	s.awaitField("/share/v2/share-access-rules/"+rule.get("access.id"), "access.state", "active")
	location := s.expect(200, "GET /share/v2/shares/"+share+"/export_locations", "").get("export_locations.0.path")
	return rule.get("access.id"), davClient{s.cloud, location, "alice", rule.get("access.access_key")}
}

func TestSnapshotIsMountedAndReverted(t *testing.T) {
	t.Parallel()
	ann := startCloud(t).member("ann")
	share := ann.createShare("docs")
	_, dav := ann.allowUser(share)
	dav.write("old")
	snap := ann.createShareSnapshot(share, `"name": "first"`)
	dav.write("new")

	path := "/share/v2/snapshots/" + snap
	rule := ann.expect(202, "POST "+path+"/action", `{"allow_access": {"access_type": "user", "access_to": "carol"}}`)
	ann.awaitField(path+"/access-list", "snapshot_access_list.0.state", "active")
	location := ann.expect(200, "GET "+path+"/export-locations", "").get("share_snapshot_export_locations.0.path")
	if _, text := (davClient{ann.cloud, location, "carol", rule.get("snapshot_access.access_key")}).send("GET", ""); text != "old" {
		t.Errorf("the mounted snapshot has %q, want old", text)
	}
	ann.expect(404, "GET /share/v2/share-access-rules/"+rule.get("snapshot_access.id"), "")

	newer := "/share/v2/snapshots/" + ann.createShareSnapshot(share, `"name": "second"`)
	revert := fmt.Sprintf(`{"revert": {"snapshot_id": %q}}`, snap)
	ann.expect(409, "POST /share/v2/shares/"+share+"/action", revert)
	ann.expect(202, "DELETE "+newer, "")
	ann.awaitGone(newer)
	ann.expect(202, "POST /share/v2/shares/"+share+"/action", revert)
	ann.awaitField("/share/v2/shares/"+share, "share.status", "available")
	if _, text := dav.send("GET", ""); text != "old" {
		t.Errorf("the reverted share has %q, want old", text)
	}
}

func TestShareSnapshotListAndReset(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, bob := c.member("ann"), c.member("bob")
	share := ann.createShare("docs")
	snap := ann.createShareSnapshot(share, `"name": "Daily one", "description": "text", "metadata": {"tier": "gold"}`)
	_, err := c.api.Snapshots().CreateSnapshot(t.Context(), &pb.CreateSnapshotRequest{Share: share, Name: "native"})
	c.must(err)
	gold := "metadata=" + url.QueryEscape("{'tier': 'gold'}")
	for _, test := range []struct {
		name                 string
		caller               *session
		query, version, want string
	}{
		{"all", ann, "", "2.73", "2"},
		{"Cairn's name", ann, "name=native", "2.0", "1"},
		{"part of a name", ann, "name~=daily", "2.36", "1"},
		{"part of a name, too early", ann, "name~=daily", "2.35", "2"},
		{"metadata", ann, gold, "2.73", "1"},
		{"metadata, too early", ann, gold, "2.72", "2"},
		{"a share's name is not its ID", ann, "share_id=docs", "2.73", "0"},
		{"other project", bob, "all_tenants=1&share_id=" + share, "2.73", "0"},
		{"administrator's project", c.admin, "share_id=" + share, "2.73", "0"},
		{"all projects", c.admin, "all_tenants=1&share_id=" + share, "2.73", "2"},
	} {
		if got := test.caller.expect(200, "GET /share/v2/snapshots/detail?"+test.query, "", manilaVersion(test.version)).get("snapshots.#"); got != test.want {
			t.Errorf("%s: %s snapshots, want %s", test.name, got, test.want)
		}
	}

	path := "/share/v2/snapshots/" + snap
	ann.expect(200, "PUT "+path+"/metadata", `{"metadata": {"owner": "ann"}}`)
	c.admin.expect(202, "POST "+path+"/action", `{"reset_status": {"status": "deleting"}}`)
	stored, err := c.api.Snapshots().GetSnapshot(t.Context(), &pb.GetSnapshotRequest{Snapshot: snap})
	if s := stored.GetSnapshot(); err != nil || s.GetStatus() != "available" || fmt.Sprint(s.GetMetadata()) != "map[owner:ann]" {
		t.Errorf("GetSnapshot() = %v, %v; want it available, with only the new metadata", s, err)
	}
	ann.expect(400, "DELETE "+path, "")
	c.admin.expect(202, "POST "+path+"/action", `{"force_delete": null}`)
	ann.awaitGone(path)
}

func TestAccessKeyAdmitsUserUntilDenied(t *testing.T) {
	t.Parallel()
	ann := startCloud(t).member("ann")
	share := ann.createShare("docs")
	rule, dav := ann.allowUser(share)
	dav.write("text")
	path := "/share/v2/share-access-rules/" + rule
	if key := ann.expect(200, "GET "+path, "").get("access.access_key"); key != "null" {
		t.Errorf("access_key of a later read = %s, want null", key)
	}
	ann.expect(202, "POST /share/v2/shares/"+share+"/action", fmt.Sprintf(`{"deny_access": {"access_id": %q}}`, rule))
	ann.awaitGone(path)
	if status, _ := dav.send("GET", ""); status/100 != 4 {
		t.Errorf("GET after the rule was denied: status %d", status)
	}
}

func TestAccessRuleShowsClientThatItAdmits(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	share := c.admin.createShare("docs")
	action := "POST /share/v2/shares/" + share + "/action"
	rule := c.admin.expect(200, action, `{"allow_access": {"access_type": "ip", "access_to": "192.0.2.7/32", "access_level": "ro"}}`).get("access.id")
	path := "/share/v2/share-access-rules/" + rule
	c.admin.awaitField(path, "access.access_to", "192.0.2.7/32")
	for name, test := range map[string]struct{ body, version string }{
		"same client, other level": {`"access_type": "ip", "access_to": "192.0.2.7"`, "2.73"},
		"IPv6, too early":          {`"access_type": "ip", "access_to": "2001:db8::1"`, "2.37"},
		"cephx":                    {`"access_type": "cephx", "access_to": "alice"`, "2.73"},
		"attachment of a volume":   {`"access_type": "host", "access_to": "alice"`, "2.73"},
		"no client":                {`"access_type": "ip"`, "2.73"},
	} {
		if got := c.admin.do(action, `{"allow_access": {`+test.body+`}}`, manilaVersion(test.version)); got.status != 400 {
			t.Errorf("%s: got %d %s, want 400", name, got.status, got.body)
		}
	}
	_, err := c.api.Annotations().Annotate(t.Context(), &pb.AnnotateRequest{Id: rule, Set: map[string]string{"openstack/access_to": "192.0.2.8"}})
	c.must(err)
	if got := c.admin.expect(200, "GET "+path, ""); got.get("access.access_to") != "192.0.2.7" || got.get("access.access_level") != "ro" {
		t.Errorf("rule with a forged annotation: %s, want 192.0.2.7 and ro", got.body)
	}
}

func TestOnlyReplicatedSharesHaveReplicas(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	_, err := c.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "single"}})
	c.must(err)
	single, err := c.api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "single", Project: "ann", Type: "single", Size: 1 << 30})
	c.must(err)
	volume, err := c.api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "disk", Project: "ann", Format: "block", Size: 1 << 30})
	c.must(err)
	share := ann.createShare("docs")
	list := ann.expect(200, "GET /share/v2/share-replicas/detail", "")
	if list.get("share_replicas.#") != "1" || list.get("share_replicas.0.share_id") != share || list.get("share_replicas.0.host") != "" {
		t.Errorf("replicas: %s, want only that of %s, without its host", list.body, share)
	}
	for _, s := range []*pb.Share{single.GetShare(), volume.GetShare()} {
		ann.expect(404, "GET /share/v2/share-replicas/"+s.GetReplicas()[0].GetId(), "")
	}
	path := "/share/v2/share-replicas/" + list.get("share_replicas.0.id")
	ann.expect(404, "GET "+path, "", manilaVersion("2.55"), "X-Openstack-Manila-Api-Experimental: False")
	ann.expect(200, "GET "+path, "", manilaVersion("2.56"), "X-Openstack-Manila-Api-Experimental: False")
	// The cluster has no second node.
	ann.expect(400, "POST /share/v2/share-replicas", fmt.Sprintf(`{"share_replica": {"share_id": %q}}`, share))
	// A reset does not make the active replica removable.
	c.admin.expect(202, "POST "+path+"/action", `{"reset_replica_state": {"replica_state": "in_sync"}}`)
	c.admin.expect(400, "POST "+path+"/action", `{"force_delete": null}`)
}

func TestOnlyManilasTypesLetMembersPromote(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	native, err := c.api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "native", Specs: map[string]string{"replication_type": "dr"}}})
	c.must(err)
	created := c.admin.expect(200, "POST /share/v2/types", `{"share_type": {"name": "pair", "extra_specs": {"driver_handles_share_servers": "False", "replication_type": "dr"}}}`)
	for id, want := range map[string]string{native.GetType().GetId(): "false", created.get("share_type.id"): "true"} {
		c.admin.expect(200, "POST /share/v2/types/"+id+"/extra_specs", `{"extra_specs": {"snapshot_support": "True"}}`)
		got, err := c.api.Types().GetType(t.Context(), &pb.GetTypeRequest{Name: id})
		if err != nil || got.GetType().GetSpecs()["member_promotion"] != want {
			t.Errorf("GetType() = %v, %v; want member_promotion=%s", got, err, want)
		}
	}
}
