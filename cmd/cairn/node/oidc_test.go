package node

import (
	"strings"
	"testing"
)

func TestInvalidOIDCConfig(t *testing.T) {
	const client = "issuer = 'https://sso.example.com'\nclient_id = 'cairn'\n"
	for name, test := range map[string]struct{ text, want string }{
		"plain HTTP":             {"issuer = 'http://sso.example.com'", "oidc.issuer: want an https URL"},
		"no client":              {"issuer = 'https://sso.example.com'", "oidc.client_id: is missing"},
		"relative secret file":   {client + "client_secret_file = 'secret'", "must be an absolute path"},
		"no roles":               {client, "add a section [[oidc.roles]]"},
		"no group":               {client + "[[oidc.roles]]\nrole = 'admin'", "must not be empty"},
		"unknown role":           {client + "[[oidc.roles]]\ngroup = 'g'\nrole = 'king'", "want admin, operator, member or reader"},
		"admin of a project":     {client + "[[oidc.roles]]\ngroup = 'g'\nrole = 'admin'\nproject = 'p'", "omit the project"},
		"member without project": {client + "[[oidc.roles]]\ngroup = 'g'\nrole = 'member'", "a member needs a project"},
	} {
		if _, err := ParseConfig([]byte("data_dir = '/d'\n[oidc]\n" + test.text)); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %s", name, err, test.want)
		}
	}
}
