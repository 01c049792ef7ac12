package nbd

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// level is a client's access level. A higher level includes the lower ones.
type level int

const (
	levelNone level = iota
	levelRead
	levelIncoming // may read, and is offered a writable disk that it must first take over
	levelWrite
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

// settings are a volume's current export spec and size. They are immutable and replaced atomically.
type settings struct {
	spec drivers.ExportSpec
	size int64
}

func checkSpec(spec drivers.ExportSpec) error {
	switch {
	case spec.ID.Replica == "" || spec.Share == "" && spec.ID.Snapshot == "":
		return fmt.Errorf("export spec has no replica or volume ID: %w", cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("cannot export a standby replica, because its data would change under its readers: %w", cairn.ErrNotSupported)
	case spec.Size < 0:
		return fmt.Errorf("size %d: %w", spec.Size, cairn.ErrInvalid)
	}
	for _, rule := range spec.Rules {
		switch {
		case rule.State.Denied():
		case !rule.Kind.HasSecret() && rule.Kind != cairn.AccessCert:
			return fmt.Errorf("access rule %s: kind %q: NBD identifies clients by a secret (host, user) or a certificate (cert): %w", rule.ID, rule.Kind, cairn.ErrInvalid)
		case rule.Who == "":
			return fmt.Errorf("access rule %s: has no client: %w", rule.ID, cairn.ErrInvalid)
		case rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW:
			return fmt.Errorf("access rule %s: level %q is not rw or ro: %w", rule.ID, rule.Level, cairn.ErrInvalid)
		}
	}
	return nil
}

// isReadOnly reports whether the export is read-only regardless of the access rules.
func isReadOnly(spec drivers.ExportSpec) bool { return spec.ReadOnly || spec.ID.Snapshot != "" }

// exportName returns the volume's NBD export name without a secret.
func exportName(spec drivers.ExportSpec) string {
	if spec.ID.Snapshot != "" {
		return string(spec.ID.Snapshot)
	}
	return string(spec.Share)
}

// mustDisconnect reports whether these settings require closing c. That is the case if its access
// level was lowered, or if it was told that it is the only writer and the volume is now
// multi-attached.
func (t *settings) mustDisconnect(c *connection) bool {
	return t.accessLevel(c.credential) < c.level || c.knowsState && t.spec.MultiAttach && !c.state.IsShared
}

// accessLevel returns the highest level of all rules that match the credential.
func (t *settings) accessLevel(c credential) level {
	granted := levelNone
	for _, rule := range t.spec.Rules {
		var matches bool
		switch rule.Kind {
		case cairn.AccessHost, cairn.AccessUser:
			matches = rule.Secret.Matches(c.secret)
		case cairn.AccessCert:
			matches = c.certificate != "" && rule.Who == c.certificate
		}
		switch {
		case !matches || rule.State.Denied():
		case rule.Level != cairn.AccessRW || isReadOnly(t.spec):
			granted = max(granted, levelRead)
		case rule.IsIncoming():
			granted = max(granted, levelIncoming)
		default:
			granted = max(granted, levelWrite)
		}
	}
	return granted
}
