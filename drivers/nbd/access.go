package nbd

import (
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// credential identifies a client. It consists of the requested export name, "<volume>/<secret>",
// and the common name of the client's certificate, if any.
type credential struct {
	volume      string
	secret      string
	certificate string
}

func newCredential(name, certificate string) credential {
	volume, secret, _ := strings.Cut(name, "/")
	return credential{volume, secret, certificate}
}

// matches reports whether the rule is for this client.
func (c credential) matches(rule *cairn.AccessRule) bool {
	switch rule.Kind {
	case cairn.AccessHost, cairn.AccessUser:
		return rule.Secret.Matches(c.secret)
	case cairn.AccessCert:
		return c.certificate != "" && rule.Who == c.certificate
	}
	return false
}

// IsRevoked implements export.Host. It is true if the client's access level was lowered, or if the
// client was told that it is the only writer and the volume is now multi-attached.
func (c *connection) IsRevoked(s *export.Settings) bool {
	return export.LevelOf(s.Spec, c.credential.matches) < c.level || c.knowsState && s.Spec.MultiAttach && !c.state.IsShared
}
