package nbd

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// level is what a client may do; a higher one includes the lower.
type level int

const (
	levelNone level = iota
	levelRead
	levelWrite
)

// credential is what a client shows: the name that it asks for, "<volume>/<secret>", and the name in its certificate, if it has one.
type credential struct {
	volume      string
	secret      string
	certificate string
}

func newCredential(name, certificate string) credential {
	volume, secret, _ := strings.Cut(name, "/")
	return credential{volume, secret, certificate}
}

// terms are how a volume is served at one time: immutable, replaced as a whole.
type terms struct {
	spec drivers.ExportSpec
	size int64
}

func checkSpec(spec drivers.ExportSpec) error {
	switch {
	case spec.ID.Replica == "" || spec.Share == "" && spec.ID.Snapshot == "":
		return fmt.Errorf("spec names no replica or no volume: %w", cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("a volume of a replica that is not active would change under its readers: %w", cairn.ErrNotSupported)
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

// readOnly reports whether nobody may write, whatever the rules say.
func readOnly(spec drivers.ExportSpec) bool { return spec.ReadOnly || spec.ID.Snapshot != "" }

// nameOf is the volume's name for clients, without their secret.
func nameOf(spec drivers.ExportSpec) string {
	if spec.ID.Snapshot != "" {
		return string(spec.ID.Snapshot)
	}
	return string(spec.Share)
}

// excludes reports whether a connection relies on something that these terms no longer grant: its
// level of access, or being the volume's only writer.
func (t *terms) excludes(c *connection) bool {
	return t.levelOf(c.credential) < c.level || c.knowsState && t.spec.MultiAttach && !c.state.IsShared
}

// levelOf is the highest level of all rules that the credential fits.
func (t *terms) levelOf(c credential) level {
	have := levelNone
	for _, rule := range t.spec.Rules {
		var fits bool
		switch rule.Kind {
		case cairn.AccessHost, cairn.AccessUser:
			fits = rule.Secret.Matches(c.secret)
		case cairn.AccessCert:
			fits = c.certificate != "" && rule.Who == c.certificate
		}
		switch {
		case !fits || rule.State.Denied():
		case rule.Level == cairn.AccessRW && !readOnly(t.spec):
			have = max(have, levelWrite)
		default:
			have = max(have, levelRead)
		}
	}
	return have
}
