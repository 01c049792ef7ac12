package openstack_test

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestShareNetworksAndSecurityServices(t *testing.T) {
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
		{"an update keeps the password", ann, "", "PUT " + service, `{"security_service": {"name": "x"}}`, 200, "security_service.password", "hunter2"},
		{"a check adds nothing", ann, "", action, add("add_security_service_check", ldap), 202, "compatible", "true"},
		{"add", ann, "", action, add("add_security_service", ldap), 200, "", ""},
		{"check of a second one of the type", ann, "", action, add("add_security_service_check", ldap2), 409, "", ""},
		{"replace with another type", ann, "", action, replace(ldap, kerberos), 409, "", ""},
		{"replace", ann, "", action, replace(ldap, ldap2), 202, "", ""},
		{"the new one is used", ann, "", "GET /share/v2/security-services/detail?id=" + ldap2, "", 200, "security_services.0.share_networks.0", networkID},
		{"the old one is not", ann, "", action, add("remove_security_service", ldap), 400, "", ""},
		{"reset", c.admin, "", action, `{"reset_status": {"status": "error"}}`, 202, "", ""},
		{"add in that status", ann, "", action, add("add_security_service", kerberos), 400, "", ""},
		{"second default subnet, too early", ann, "2.69", subnets, `{"share-network-subnet": {}}`, 409, "", ""},
		{"second default subnet", ann, "2.70", subnets, `{"share-network-subnet": {}}`, 200, "share_network_subnet.share_network_id", networkID},
		{"ambiguous Neutron IDs", ann, "", "PUT " + network, `{"share_network": {"neutron_net_id": "m"}}`, 400, "", ""},
		{"no share can use it", ann, "", "POST /share/v2/shares", `{"share": {"size": 1, "share_proto": "WEBDAV", "share_network_id": "` + networkID + `"}}`, 400, "", ""},
	} {
		if step.version == "" {
			step.version = "latest"
		}
		got := step.by.do(step.request, step.body, "X-OpenStack-Manila-API-Version: "+step.version)
		if got.status != step.status || got.get(step.field) != step.want {
			t.Errorf("%s: got %d %s, want %d with %s = %s", step.name, got.status, got.body, step.status, step.field, step.want)
		}
	}

	stored, err := c.api.Annotations().GetDocument(t.Context(), &pb.GetDocumentRequest{Kind: "manila.security-service", Id: ldap})
	c.must(err)
	if d := stored.GetDocument(); d.GetSecret() != "hunter2" || strings.Contains(d.GetData(), "hunter2") {
		t.Errorf("the password is not only in the secret: %v", d)
	}
	stored.Document.Data = "not JSON"
	_, err = c.api.Annotations().PutDocument(t.Context(), &pb.PutDocumentRequest{Document: stored.GetDocument()})
	c.must(err)
	ann.expect(409, "GET "+service, "")
	ann.expect(202, "DELETE "+service, "")
}
