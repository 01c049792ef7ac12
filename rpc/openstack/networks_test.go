package openstack_test

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestShareNetworksAndSecurityServices(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, bob := c.member("ann"), c.member("bob")
	networkID := ann.expect(200, "POST /share/v2/share-networks", `{"share_network": {"name": "net", "neutron_net_id": "n", "neutron_subnet_id": "s"}}`).get("share_network.id")
	newService := func(s *session, kind string) string {
		return s.expect(200, "POST /share/v2/security-services", fmt.Sprintf(`{"security_service": {"type": %q, "password": "hunter2"}}`, kind)).get("security_service.id")
	}
	ldap, ldap2, kerberos, foreign := newService(ann, "ldap"), newService(ann, "ldap"), newService(ann, "kerberos"), newService(bob, "ldap")
	network, service := "/share/v2/share-networks/"+networkID, "/share/v2/security-services/"+ldap
	action, subnets := "POST "+network+"/action", "POST "+network+"/subnets"
	add := func(name, id string) string { return fmt.Sprintf(`{%q: {"security_service_id": %q}}`, name, id) }
	replace := func(current, next string) string {
		return fmt.Sprintf(`{"update_security_service": {"current_service_id": %q, "new_service_id": %q}}`, current, next)
	}
	for _, step := range []struct {
		name                   string
		by                     *session
		version, request, body string
		status                 int
		field, want            string
	}{
		{"fields of the default subnet", ann, "2.50", "GET " + network, "", 200, "share_network.neutron_net_id", "n"},
		{"one Neutron ID changes", ann, "2.51", "PUT " + network, `{"share_network": {"neutron_net_id": "m"}}`, 200, "share_network.share_network_subnets.0.neutron_subnet_id", "s"},
		{"null clears the name", ann, "", "PUT " + network, `{"share_network": {"name": null}}`, 200, "share_network.name", "null"},
		{"long name", ann, "", "PUT " + network, `{"share_network": {"name": "` + strings.Repeat("x", 256) + `"}}`, 400, "", ""},
		{"no object", ann, "", "PUT " + network, `{}`, 422, "", ""},
		{"network of another project", bob, "", "GET " + network, "", 404, "", ""},
		{"service of another project", bob, "", "GET " + service, "", 404, "", ""},
		{"not even an administrator mixes projects", c.admin, "", action, add("add_security_service", foreign), 404, "", ""},
		{"an update keeps the password", ann, "", "PUT " + service, `{"security_service": {"name": "x"}}`, 200, "security_service.password", "******"},
		{"a list of name servers", ann, "", "PUT " + service, `{"security_service": {"dns_ip": "10.0.0.1, 10.0.0.2"}}`, 200, "", ""},
		{"an update keeps other settings", ann, "", "PUT " + service, `{"security_service": {"domain": "example.test"}}`, 200, "security_service.dns_ip", "10.0.0.1,10.0.0.2"},
		{"null removes the password", ann, "", "PUT " + service, `{"security_service": {"password": null}}`, 200, "security_service.password", "null"},
		{"the mask is no password", ann, "", "PUT " + service, `{"security_service": {"password": "******"}}`, 200, "security_service.password", "null"},
		{"a check adds nothing", ann, "", action, add("add_security_service_check", ldap), 202, "compatible", "true"},
		{"add", ann, "", action, add("add_security_service", ldap), 200, "", ""},
		{"check of a second one of the type", ann, "", action, add("add_security_service_check", ldap2), 409, "", ""},
		{"replace with another type", ann, "", action, replace(ldap, kerberos), 409, "", ""},
		{"replace", ann, "", action, replace(ldap, ldap2), 202, "", ""},
		{"the new one is used", ann, "", "GET /share/v2/security-services/detail?id=" + ldap2, "", 200, "security_services.0.share_networks.0", networkID},
		{"the old one is not", ann, "", action, add("remove_security_service", ldap), 400, "", ""},
		{"reset", c.admin, "", action, `{"reset_status": {"status": "error"}}`, 202, "", ""},
		{"add in that status", ann, "", action, add("add_security_service", kerberos), 400, "", ""},
		{"reset again", c.admin, "", action, `{"reset_status": {"status": "active"}}`, 202, "", ""},
		{"second default subnet, too early", ann, "2.69", subnets, `{"share-network-subnet": {}}`, 409, "", ""},
		{"second default subnet", ann, "2.70", subnets, `{"share-network-subnet": {}}`, 200, "share_network_subnet.share_network_id", networkID},
		{"ambiguous Neutron IDs", ann, "", "PUT " + network, `{"share_network": {"neutron_net_id": "m"}}`, 400, "", ""},
	} {
		if step.version == "" {
			step.version = "latest"
		}
		got := step.by.do(step.request, step.body, "X-OpenStack-Manila-API-Version: "+step.version)
		if got.status != step.status || got.get(step.field) != step.want {
			t.Errorf("%s: got %d %s, want %d with %s = %s", step.name, got.status, got.body, step.status, step.field, step.want)
		}
	}
}

func TestSubnetsGetSegments(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	_, err := c.api.Networks().CreateSegmentRange(t.Context(), &pb.CreateSegmentRangeRequest{Range: &pb.SegmentRange{
		Name: "tenants", PhysicalNetwork: "tenants", Kind: "vxlan", FirstTag: 7, LastTag: 8, Ipv4: &pb.Addressing{Cidr: "10.0.0.0/24", First: "10.0.0.2", Last: "10.0.0.9"},
	}})
	c.must(err)
	c.admin.expect(200, "POST /share/v2/types", `{"share_type": {"name": "served", "extra_specs": {"driver_handles_share_servers": "True"}}}`)
	newNetwork := func(fields, wantTag string) string {
		t.Helper()
		got := ann.expect(200, "POST /share/v2/share-networks", `{"share_network": {`+fields+`}}`)
		if tag := got.get("share_network.share_network_subnets.0.segmentation_id"); tag != wantTag {
			t.Errorf("network with %q: got the tag %s, want %s", fields, tag, wantTag)
		}
		return got.get("share_network.id")
	}
	neutron := newNetwork(`"neutron_net_id": "n", "neutron_subnet_id": "s"`, "null")
	usable, twice := newNetwork(`"segmentation_id": 8`, "7"), newNetwork("", "8")
	exhausted := newNetwork("", "null")
	ann.expect(200, "POST /share/v2/share-networks/"+twice+"/subnets", `{"share-network-subnet": {}}`)
	for _, step := range []struct {
		name, shareType, network string
		status                   int
		want                     string
	}{
		{"type needs a network", "served", "", 400, "share_network_id: is missing"},
		{"type rejects a network", "default", usable, 400, "share_network_id: must be empty"},
		{"unknown network", "served", unusedID, 404, unusedID},
		{"Neutron", "served", neutron, 400, "has no section [openstack.keystone]"},
		{"no segment", "served", exhausted, 400, "no segment range"},
		{"two subnets", "served", twice, 200, `"status":"error"`},
		{"no node reaches the segment", "served", usable, 200, `"share_network_id":"` + usable},
	} {
		got := ann.do("POST /share/v2/shares", fmt.Sprintf(`{"share": {"size": 1, "share_proto": "NFS", "share_type": %q, "share_network_id": %q}}`, step.shareType, step.network))
		if got.status != step.status || !strings.Contains(got.body, step.want) {
			t.Errorf("%s: got %d %s, want %d with %s", step.name, got.status, got.body, step.status, step.want)
		}
	}
	if got := ann.expect(200, "GET /share/v2/messages", ""); !strings.Contains(got.body, "several subnets") {
		t.Errorf("no message explains the share in the network with two subnets: %s", got.body)
	}

	ann.expect(202, "DELETE /share/v2/share-networks/"+usable, "")
	got := ann.expect(200, "PUT /share/v2/share-networks/"+neutron, `{"share_network": {"neutron_net_id": null, "neutron_subnet_id": null}}`)
	if got.get("share_network.share_network_subnets.0.segmentation_id") != "7" {
		t.Errorf("a subnet that no longer names Neutron did not get the free segment: %s", got.body)
	}
}
