package openstack_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/rpc/openstack"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

var rewrite = flag.Bool("rewrite", false, "rewrite testdata/isolation.txt")

// secret is in the name of every resource of the tenant, and in no request of another project.
const secret = "top-secret"

// route is a route of any service, with the newest microversion that has it.
type route struct {
	rest.Route
	method, path string // path starts with the service's, as in /share/v2/shares/{share}
	header       string
}

func (r route) String() string { return strings.TrimSpace(r.method + " " + r.path + " " + r.Action) }

func allRoutes(t testing.TB) (routes []route) {
	t.Helper()
	handler, err := openstack.New(openstack.Config{})
	if err != nil {
		t.Fatal(err)
	}
	for _, service := range handler.Services() {
		root := service.Roots[len(service.Roots)-1]
		for _, r := range service.Routes {
			method, path, _ := strings.Cut(r.Pattern, " ")
			version, m := root.Versions.Max, root.Versions
			if r.Before != 0 {
				version = r.Before - 1
			}
			header := "OpenStack-API-Version: " + m.ServiceType + " " + m.Format(version)
			if m.Header != "" {
				header = m.Header + ": " + m.Format(version)
			}
			routes = append(routes, route{r, method, service.Path + root.Path + path, header})
		}
	}
	slices.SortStableFunc(routes, func(a, b route) int { return strings.Compare(a.path+a.String(), b.path+b.String()) })
	return routes
}

// tenant is a project with one resource of each kind.
type tenant struct {
	*session
	// ids maps a wildcard to its value. A key such as "volume/snapshot" applies only below that
	// path.
	ids map[string]string
	// paths are the URLs of the resources.
	paths []string
}

func newTenant(c *cloud) *tenant {
	o := &tenant{session: c.member("owner"), ids: map[string]string{"project": "owner", "user": "owner", "key": "k", "role": "member"}}
	create := func(s *session, key, collection, wrapper, fields string) string {
		c.t.Helper()
		got := s.do("POST "+collection, o.expand(collection, fmt.Sprintf(`{%q: {"name": %q, %s}}`, wrapper, secret, fields)))
		if o.ids[key] = got.get(wrapper + ".id"); o.ids[key] == "" {
			c.t.Fatalf("POST %s: got %d %s", collection, got.status, got.body)
		}
		path := collection + "/" + o.ids[key]
		if status := got.get(wrapper + ".status"); status == "creating" {
			o.awaitField(path, wrapper+".status", "available")
		}
		o.paths = append(o.paths, path)
		return path
	}
	const metadata = `"metadata": {"k": "` + secret + `"}`
	share := create(o.session, "share", "/share/v2/shares", "share", `"size": 1, "share_proto": "WEBDAV", `+metadata)
	create(o.session, "share/snapshot", "/share/v2/snapshots", "snapshot", `"share_id": "{share}"`)
	create(o.session, "service", "/share/v2/security-services", "security_service", `"type": "ldap"`)
	network := create(o.session, "network", "/share/v2/share-networks", "share_network", `"neutron_net_id": "n", "neutron_subnet_id": "s"`)
	o.ids["subnet"] = o.expect(200, "GET "+network, "").get("share_network.share_network_subnets.0.id")
	o.ids["rule"] = o.expect(200, "POST "+share+"/action", `{"allow_access": {"access_type": "user", "access_to": "`+secret+`", "access_level": "rw"}}`).get("access.id")
	o.awaitField("/share/v2/share-access-rules/"+o.ids["rule"], "access.state", "active")
	o.ids["replica"] = c.admin.expect(200, "GET "+share+"/instances", "").get("share_instances.0.id")
	o.ids["location"] = o.expect(200, "GET "+share+"/export_locations", "").get("export_locations.0.id")
	o.expect(200, "POST /share/v2/shares", `{"share": {"size": 100000, "share_proto": "WEBDAV"}}`)
	o.ids["share/message"] = o.expect(200, "GET /share/v2/messages", "").get("messages.0.id")

	create(o.session, "offered", "/volume/v3/volumes", "volume", `"size": 1`)
	create(o.session, "transfer", "/volume/v3/volume-transfers", "transfer", `"volume_id": "{offered}"`)
	create(o.session, "volume", "/volume/v3/volumes", "volume", `"size": 1, `+metadata)
	create(o.session, "volume/snapshot", "/volume/v3/snapshots", "snapshot", `"volume_id": "{volume}", `+metadata)
	o.ids["attachment"] = o.expect(200, "POST /volume/v3/attachments", o.expand("", `{"attachment": {"volume_uuid": "{volume}", "instance_uuid": "`+unusedID+`"}}`)).get("attachment.id")
	o.expect(202, "POST /volume/v3/volumes", `{"volume": {"size": 100000}}`)
	o.ids["volume/message"] = o.expect(200, "GET /volume/v3/messages", "").get("messages.0.id")
	create(o.session, "credential", "/identity/v3/users/owner/application_credentials", "application_credential", `"unrestricted": false`)

	o.ids["share/type"] = c.admin.expect(200, "POST /share/v2/types", `{"share_type": {"name": "`+secret+`", "share_type_access:is_public": false, "extra_specs": {"driver_handles_share_servers": "False"}}}`).get("share_type.id")
	o.ids["volume/type"] = c.admin.expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "`+secret+`", "os-volume-type-access:is_public": false}}`).get("volume_type.id")
	o.ids["share/groupType"] = c.admin.expect(200, "POST /share/v2/share-group-types", `{"share_group_type": {"name": "shares", "share_types": ["default"]}}`).get("share_group_type.id")
	o.ids["volume/groupType"] = c.admin.expect(202, "POST /volume/v3/group_types", `{"group_type": {"name": "volumes"}}`).get("group_type.id")
	create(o.session, "share/group", "/share/v2/share-groups", "share_group", `"share_group_type_id": "{groupType}"`)
	create(o.session, "volume/group", "/volume/v3/groups", "group", `"group_type": "{groupType}", "volume_types": ["volume"]`)
	create(o.session, "shareInGroup", "/share/v2/shares", "share", `"size": 1, "share_proto": "WEBDAV", "share_group_id": "{group}"`)
	create(o.session, "volumeInGroup", "/volume/v3/volumes", "volume", `"size": 1, "group_id": "{group}"`)
	create(o.session, "share/group_snapshot", "/share/v2/share-group-snapshots", "share_group_snapshot", `"share_group_id": "{group}"`)
	create(o.session, "volume/group_snapshot", "/volume/v3/group_snapshots", "group_snapshot", `"group_id": "{group}"`)
	o.paths = append(o.paths, "/share/v2/share-access-rules/"+o.ids["rule"], "/volume/v3/attachments/"+o.ids["attachment"],
		"/share/v2/messages", "/volume/v3/messages", "/share/v2/snapshots/detail", "/share/v2/limits", "/volume/v3/limits")
	for key, id := range o.ids {
		if id == "" {
			c.t.Fatalf("the tenant has no %s", key)
		}
	}
	return o
}

const unusedID = "01900000-0000-7000-8000-000000000000"

// expand replaces the wildcards in a text by the tenant's IDs for the service of a path.
func (o *tenant) expand(path, text string) string {
	service, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return regexp.MustCompile(`\{\w+\}`).ReplaceAllStringFunc(text, func(wildcard string) string {
		name := strings.Trim(wildcard, "{}")
		if name == "snapshot" && strings.Contains(path, "group") {
			name = "group_snapshot"
		}
		for _, key := range []string{service + "/" + name, name} {
			if id, ok := o.ids[key]; ok {
				return id
			}
		}
		return unusedID
	})
}

// state returns everything that the tenant sees of its resources.
func (o *tenant) state() map[string]string {
	all := map[string]string{}
	for _, path := range o.paths {
		all[path] = o.expect(200, "GET "+path, "").body
	}
	return all
}

// requestBody returns a body that has the value under the route's action and under the key of every
// resource.
func requestBody(r route, value string) string {
	keys := []string{r.Action}
	switch {
	case r.method == "GET" || r.method == "DELETE":
		return ""
	case r.Action == "":
		keys = strings.Fields(`share snapshot share_replica share_network share-network-subnet security_service share_group share_group_snapshot
			share_type share_group_type quota_set quota_class_set volume attachment transfer accept group group_snapshot group_type backup restore
			volume_type qos_specs encryption extra_specs group_specs metadata meta user project application_credential auth role`)
	}
	members := make([]string, len(keys))
	for i, key := range keys {
		members[i] = strconv.Quote(key) + ":" + value
	}
	return "{" + strings.Join(members, ",") + "}"
}

// plausibleValue returns a valid value for a route that refers to the tenant's resources, so that a
// rejection is due to the caller and not to the request.
func plausibleValue(r route) string {
	switch {
	case strings.Contains(r.path, "/metadata"):
		return `{"k": "v"}`
	case r.method == "PUT" && !strings.Contains(r.path, "attachments"):
		return `{"name": "n", "display_name": "n"}`
	case r.Action == "os-attach":
		return `{"instance_uuid": "` + unusedID + `", "mountpoint": "/dev/vdb"}`
	case r.String() == "POST /share/v2/shares":
		return `{"size": 1, "share_proto": "WEBDAV", "snapshot_id": "{snapshot}"}`
	case r.String() == "POST /volume/v3/volumes":
		return `{"size": 1, "source_volid": "{volume}"}`
	case r.String() == "POST /share/v2/share-groups":
		return `{"source_share_group_snapshot_id": "{group_snapshot}"}`
	case r.String() == "POST /volume/v3/groups":
		return `{"group_type": "{groupType}", "volume_types": ["{type}"]}`
	}
	return `{"name": "n", "new_size": 2, "share_id": "{share}", "volume_id": "{volume}", "volume_uuid": "{volume}", "snapshot_id": "{snapshot}",
		"share_group_id": "{group}", "group_id": "{group}", "group_snapshot_id": "{group_snapshot}", "access_id": "{rule}", "attachment_id": "{attachment}",
		"access_type": "ip", "access_to": "10.0.0.1", "access_level": "ro", "security_service_id": "{service}", "current_service_id": "{service}",
		"new_service_id": "{service}", "type": "ldap", "status": "error", "bootable": true, "readonly": true, "key": "k", "metadata": {"k": "v"},
		"new_type": "volume", "auth_key": "wrong", "password": "new password", "original_password": "wrong", "connector": {"host": "h", "initiator": "iqn.a.b:c"}}`
}

// TestProjectsAreIsolated calls every route as a member of another project, with the tenant's IDs
// in the path, the query and the body. testdata/isolation.txt has the status of each route.
func TestProjectsAreIsolated(t *testing.T) {
	t.Parallel()
	var c *cloud
	if hasRestic() {
		c = startBackupCloud(t)
	} else {
		c = startCloud(t) // The routes of backups then get an unknown ID.
	}
	owner, stranger := newTenant(c), c.member("stranger")
	if hasRestic() {
		owner.ids["backup"] = owner.createBackup(`"volume_id": %q, "name": %q`, owner.createSmallVolume("owner"), secret)
		owner.paths = append(owner.paths, "/volume/v3/backups/"+owner.ids["backup"])
	}
	before := owner.state()
	var table strings.Builder
	for _, r := range allRoutes(t) {
		query := ""
		if r.method == "GET" {
			query = "?all_tenants=1&project_id=owner"
		}
		if strings.Contains(r.path, "share-access-rules") || strings.Contains(r.path, "share-replicas") {
			query = "?all_tenants=1&share_id={share}"
		}
		got := stranger.do(owner.expand(r.path, r.method+" "+r.path+query), owner.expand(r.path, requestBody(r, plausibleValue(r))), r.header)
		fmt.Fprintf(&table, "%d %s\n", got.status, r)
		if strings.Contains(got.body, secret) || got.status < 300 && revealsID(got.body, owner.ids) {
			t.Errorf("%s reveals the other project: %s", r, got.body)
		}
	}
	for path, now := range owner.state() {
		if now != before[path] {
			t.Errorf("%s changed from %s to %s", path, before[path], now)
		}
	}
	const file = "testdata/isolation.txt"
	if *rewrite {
		c.must(os.WriteFile(file, []byte(table.String()), 0o644))
	}
	want, err := os.ReadFile(file)
	c.must(err)
	for line := range strings.Lines(table.String()) {
		if !strings.Contains(string(want), line) {
			t.Errorf("%s lacks %q; if another project may get that status, run with -rewrite", file, line)
		}
	}
}

func revealsID(body string, ids map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(ids)), func(key string) bool {
		isPublic := strings.HasSuffix(key, "groupType")
		return len(ids[key]) == len(unusedID) && !isPublic && strings.Contains(body, ids[key])
	})
}

// FuzzRoutes checks that no body or query causes an internal error. The seeds give every route
// values of the wrong type. An administrator sends them, so that they reach every handler.
func FuzzRoutes(f *testing.F) {
	// Routes that ignore their body would remove the resources that the others need.
	routes := slices.DeleteFunc(allRoutes(f), func(r route) bool {
		return r.method == "DELETE" || strings.Contains(r.String(), "delete") || strings.Contains(r.String(), "unmanage")
	})
	wrongFields := regexp.MustCompile(`: ("[^"]*"|\d+|true)`)
	for i := range routes {
		f.Add(uint(i), "limit=x", "null")
		f.Add(uint(i), "sort=%00&marker=%F0%9F%92%BE", "{}")
		f.Add(uint(i), "metadata={&extra_specs=[&name~=(", `[1]`)
		f.Add(uint(i), "", wrongFields.ReplaceAllString(plausibleValue(routes[i]), `: "\u0000\r\n<"`))
	}
	shared := startCloud(f)
	owner := newTenant(shared)
	token := shared.login("admin", "owner").token
	f.Fuzz(func(t *testing.T, i uint, query, value string) {
		if strings.ContainsFunc(query, func(r rune) bool { return r <= ' ' || r == '#' || r == 0x7f }) {
			t.Skip("HTTP cannot carry the query")
		}
		c, r := *shared, routes[i%uint(len(routes))]
		c.t = t
		got := (&session{&c, token}).do(owner.expand(r.path, r.method+" "+r.path)+"?"+query, owner.expand(r.path, requestBody(r, value)), r.header)
		if got.status == 500 || got.body != "" && !json.Valid([]byte(got.body)) {
			t.Errorf("%s: got %d %s", r, got.status, got.body)
		}
	})
}
