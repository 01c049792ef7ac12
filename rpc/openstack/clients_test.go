package openstack_test

import (
	"testing"

	"github.com/google/uuid"
)

// TestClientExpectations checks what gophercloud, Terraform, openstacksdk and Nova rely on, and
// tempest does not test.
func TestClientExpectations(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	web := c.member("web")
	const types = "/volume/v3/types"
	createType := func(fields string) string {
		return types + "/" + c.admin.expect(200, "POST "+types, `{"volume_type": {`+fields+`}}`).get("volume_type.id")
	}
	private := createType(`"name": "private", "os-volume-type-access:is_public": false`)
	encryption := createType(`"name": "secret"`) + "/encryption"
	c.admin.expect(200, "POST "+encryption, `{"encryption": {"provider": "luks", "control_location": "front-end"}}`)
	v := web.newTestVolume(t, `"volume_type": "__DEFAULT__", `)
	if got := uuid.MustParse(v.id).Version(); got != 4 {
		t.Errorf("the volume's ID has version %d; gophercloud's scheduler hints need 1 to 5", got)
	}

	const (
		credentials   = "POST /identity/v3/users/admin/application_credentials"
		expiry        = "application_credential.expires_at"
		privateVolume = `{"volume": {"size": 1, "volume_type": "private"}}`
		retype        = `{"os-retype": {"new_type": "private"}}`
	)
	for _, step := range []struct {
		name          string
		caller        *session
		request, body string
		status        int
		field, want   string
	}{
		{"the default type's name", web, "GET " + v.path, "", 200, "volume.volume_type", "__DEFAULT__"},
		{"a second type with that name", c.admin, "POST " + types, `{"volume_type": {"name": "__DEFAULT__"}}`, 409, "", ""},
		{"a rename to that name", c.admin, "PUT " + private, `{"volume_type": {"name": "__DEFAULT__"}}`, 409, "", ""},
		{"a member creates with a private type", web, "POST /volume/v3/volumes", privateVolume, 404, "", ""},
		{"a member retypes to it", web, "POST " + v.path + "/action", retype, 404, "", ""},
		{"an administrator creates with it", c.admin, "POST /volume/v3/volumes", privateVolume, 202, "volume.volume_type", "private"},
		{"an administrator retypes to it", c.admin, "POST " + v.path + "/action", retype, 202, "", ""},
		{"the new type", c.admin, "GET " + v.path, "", 200, "volume.volume_type", "private"},
		{"the type stays private", web, "GET " + private, "", 404, "", ""},
		{"a volume's encryption", web, "GET " + v.path + "/encryption", "", 200, "encryption_key_id", "null"},
		{"an empty provider", c.admin, "PUT " + encryption + "/x", `{"encryption": {"provider": "", "control_location": "back-end"}}`, 200, "encryption.control_location", "back-end"},
		{"a node's capabilities", c.admin, "GET /volume/v3/capabilities/n1", "", 200, "pool_name", "data"},
		{"an unknown node's capabilities", c.admin, "GET /volume/v3/capabilities/n", "", 404, "", ""},
		{"a credential without an expiry", c.admin, credentials, `{"application_credential": {"name": "a"}}`, 201, expiry, "null"},
	} {
		if got := step.caller.do(step.request, step.body); got.status != step.status || got.get(step.field) != step.want {
			t.Errorf("%s: got %d %s, want %d and %s = %s", step.name, got.status, got.body, step.status, step.field, step.want)
		}
	}
}
