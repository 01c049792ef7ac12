package webdav

import (
	"fmt"
	"net/http"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// level is a client's access level. A higher level includes the lower ones.
type level int

const (
	levelNone level = iota
	levelRead
	levelWrite
)

// settings describe how an export is served. They are immutable and replaced as a whole.
type settings struct {
	spec  drivers.ExportSpec
	rules []grant
	// maxUserLevel is the highest level that any password rule grants.
	maxUserLevel level
	// usage tracks the share's used space. It is nil unless the exporter enforces the share's size.
	usage *spaceTracker
	locks *lockTable
}

// grant is an access rule in parsed form.
type grant struct {
	kind   cairn.AccessKind
	who    string
	client netip.Prefix
	secret cairn.Secret
	level  level
}

func newSettings(spec drivers.ExportSpec) (*settings, error) {
	t := &settings{spec: spec}
	switch {
	case spec.ID.Replica == "" || spec.Share == "" && spec.ID.Snapshot == "":
		return nil, fmt.Errorf("spec names no replica or no share: %w", cairn.ErrInvalid)
	case spec.Standby && spec.ID.Snapshot == "":
		return nil, fmt.Errorf("a standby must be exported from a snapshot: %w", cairn.ErrInvalid)
	case !t.isReadOnly() && spec.Staging == "":
		return nil, fmt.Errorf("a writable replica needs a staging directory: %w", cairn.ErrInvalid)
	}
	for _, rule := range spec.Rules {
		if rule.State.Denied() {
			continue
		}
		g, err := newGrant(rule)
		if err != nil {
			return nil, fmt.Errorf("access rule %s: %w", rule.ID, err)
		}
		if g.kind == cairn.AccessUser {
			t.maxUserLevel = max(t.maxUserLevel, g.level)
		}
		t.rules = append(t.rules, g)
	}
	return t, nil
}

func newGrant(rule cairn.AccessRule) (grant, error) {
	g := grant{kind: rule.Kind, who: rule.Who, secret: rule.Secret}
	switch rule.Level {
	case cairn.AccessRO:
		g.level = levelRead
	case cairn.AccessRW:
		g.level = levelWrite
	default:
		return grant{}, fmt.Errorf("level %q is not rw or ro: %w", rule.Level, cairn.ErrInvalid)
	}
	var err error
	switch {
	case rule.Who == "":
		err = fmt.Errorf("has no client: %w", cairn.ErrInvalid)
	case rule.Kind == cairn.AccessIP:
		g.client, err = cairn.ParseClient(rule.Who)
	case rule.Kind != cairn.AccessUser && rule.Kind != cairn.AccessCert:
		err = fmt.Errorf("kind %q is not ip, user or cert: %w", rule.Kind, cairn.ErrInvalid)
	}
	return g, err
}

// isReadOnly reports whether the export rejects all writes, regardless of its access rules.
func (t *settings) isReadOnly() bool { return t.spec.ReadOnly || t.spec.ID.Snapshot != "" }

// routingPriority orders exports that share a URL path. The writable export comes first and serves
// the requests.
func (t *settings) routingPriority() int {
	if t.isReadOnly() {
		return 1
	}
	return 0
}

// authorize returns nil if the client has the wanted level, and otherwise the HTTP error to send.
// It returns 401 if the client has not sent a valid password and a password could grant access.
func (t *settings) authorize(r *http.Request, want level) error {
	have, hasPassword := t.accessLevel(r)
	switch {
	case have >= want:
		return nil
	case !hasPassword && (t.maxUserLevel >= want || have == levelNone && t.maxUserLevel > levelNone):
		return newHTTPError(http.StatusUnauthorized, "this share needs the user and password of one of its access rules")
	case have == levelNone:
		return newHTTPError(http.StatusForbidden, "no access rule of this share allows this client; ask its owner to add one")
	}
	return newHTTPError(http.StatusForbidden, "the access rules of this share allow this client only to read")
}

// identity holds the client's credentials that access rules match against.
type identity struct {
	user        string // user name; set only if the client sent a valid password
	certificate string
	address     netip.Addr
}

// holder identifies the client that owns a lock, by the strongest credential that the client
// presented.
type holder struct {
	Kind cairn.AccessKind `json:"kind"`
	Name string           `json:"name"`
}

func (t *settings) identifyClient(r *http.Request) identity {
	client := identity{certificate: certificateName(r), address: clientAddress(r)}
	user, password, _ := r.BasicAuth()
	for _, g := range t.rules {
		if g.kind == cairn.AccessUser && g.who == user && g.secret.Matches(password) {
			client.user = user
		}
	}
	return client
}

func (i identity) asLockHolder() holder {
	switch {
	case i.user != "":
		return holder{cairn.AccessUser, i.user}
	case i.certificate != "":
		return holder{cairn.AccessCert, i.certificate}
	}
	return holder{cairn.AccessIP, i.address.String()}
}

// matchesLockHolder reports whether the client's credentials match the lock holder h.
func (i identity) matchesLockHolder(h holder) bool {
	switch h.Kind {
	case cairn.AccessUser:
		return i.user == h.Name
	case cairn.AccessCert:
		return i.certificate == h.Name
	}
	return i.address.String() == h.Name
}

// accessLevel returns the highest level of all matching rules, and whether a user rule matched.
func (t *settings) accessLevel(r *http.Request) (have level, hasPassword bool) {
	user, password, _ := r.BasicAuth()
	client, name := clientAddress(r), certificateName(r)
	for _, g := range t.rules {
		var match bool
		switch g.kind {
		case cairn.AccessIP:
			match = g.client.Contains(client)
		case cairn.AccessUser:
			match = g.who == user && g.secret.Matches(password)
			hasPassword = hasPassword || match
		case cairn.AccessCert:
			match = g.who == name
		}
		if match {
			have = max(have, g.level)
		}
	}
	return have, hasPassword
}

// MayRead reports whether any of the rules grants read access to the request's client.
func MayRead(rules []cairn.AccessRule, r *http.Request) bool {
	t, err := newSettings(drivers.ExportSpec{ID: drivers.ExportID{Replica: "any"}, Share: "any", ReadOnly: true, Rules: rules})
	if err != nil {
		return false
	}
	have, _ := t.accessLevel(r)
	return have >= levelRead
}

// clientAddress returns the client's IP address. If the address cannot be parsed, it returns the
// zero Addr, which matches no prefix.
func clientAddress(r *http.Request) netip.Addr {
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	return peer.Addr().Unmap().WithZone("")
}

// certificateName returns the common name of the verified TLS client certificate, or "" if there is
// none.
func certificateName(r *http.Request) string {
	if r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return ""
	}
	return r.TLS.VerifiedChains[0][0].Subject.CommonName
}
