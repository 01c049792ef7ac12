package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
)

// Principal is the user on whose behalf a front end, such as the web console, calls the API. A
// principal never has more rights than that user has at the time of the call.
type Principal struct {
	User string `json:"user"`
	// Project, if set, confines the call to one project, with at most the member role.
	Project cairn.ProjectID `json:"project,omitempty"`
	// Role, if set, caps the user's roles for this call.
	Role cairn.UserRole `json:"role,omitempty"`
	// FrontEnd and Address are recorded in events and in the audit log.
	FrontEnd string `json:"frontEnd"`
	Address  string `json:"address,omitempty"`
	// Serial (a certificate's serial number, in hex) or Token identifies the credential that the
	// front end verified. Calls fail once that credential is revoked. If both are empty, the server
	// trusts the front end's authentication of the user.
	Serial string        `json:"serial,omitempty"`
	Token  cairn.TokenID `json:"token,omitempty"`
	// Session is set by Login and VerifySession. Calls fail once that session has ended.
	Session SessionRef `json:"session,omitzero"`
	// Subject, if set, is the ID of a user of another identity service, for whom User acts. Events,
	// the audit log, the limits per user and the creator of a resource name the subject.
	Subject string `json:"subject,omitempty"`
	// External, if set, holds the roles of a user whom the front end authenticated at an identity
	// provider. User is then not a stored user, but a name such as "oidc:ann".
	External *Roles `json:"external,omitempty"`
	// CachedImage, if set, names a cached image that the front end has authorized the user to read.
	// CreateShare then clones that image or fails, and ImportVolume adds it to the cache.
	CachedImage string `json:"cachedImage,omitempty"`
	// IsLocalRoot marks an external user who has presented a node's certificate to that node; see
	// LocalRootKey. Front ends never set it.
	IsLocalRoot bool `json:"isLocalRoot,omitempty"`
}

type principalKey struct{}

func (p Principal) validate() error {
	switch {
	case p.User == "" || p.FrontEnd == "":
		return fmt.Errorf("principal: needs a user and a front end: %w", cairn.ErrUnauthenticated)
	case p.Serial != "" && p.Token != "":
		return fmt.Errorf("principal: has both a certificate and a token: %w", cairn.ErrUnauthenticated)
	case p.Role != "" && roleRank[p.Role] == 0:
		return fmt.Errorf("principal: role %s: want admin, operator, member or reader: %w", quoteTruncated(string(p.Role)), cairn.ErrInvalid)
	case p.Subject != "" && cairn.CheckName("user", p.Subject) != nil:
		return fmt.Errorf("principal: subject %s: is not a valid user name: %w", quoteTruncated(p.Subject), cairn.ErrUnauthenticated)
	}
	if p.External != nil {
		if err := p.validateExternal(); err != nil {
			return err
		}
	}
	if p.Project != "" {
		return cairn.CheckName("project", string(p.Project))
	}
	return nil
}

// person returns the name under which the limits per user are counted.
func (p Principal) person() string { return cmp.Or(p.Subject, p.User) }

func (p Principal) toCaller() *caller {
	return &caller{address: p.Address, via: p.FrontEnd, cachedImage: p.CachedImage, claim: claim{
		user: p.User, serial: p.Serial, token: p.Token, isVouchedFor: p.Serial == "" && p.Token == "", role: p.Role, project: p.Project,
		session: p.Session, subject: p.Subject, external: p.External, isLocalRoot: p.IsLocalRoot,
	}}
}

// Metadata keys with which a node identifies the user whose request it forwards. The leader accepts
// them only from node certificates. It checks the user's credential again, because the forwarding
// node may not know of a revocation.
const (
	forwardedFor     = "cairn-forwarded-for"
	forwardedSerial  = "cairn-forwarded-serial"
	forwardedAddress = "cairn-forwarded-address" // caller's IP address; nodes of Cairn's first release omit it
	forwardedVia     = "cairn-forwarded-via"     // front end that took the call; nodes of Cairn's first release omit it
	// forwardedPrincipal is the metadata key for a caller who has no certificate or has restricted
	// rights. It is sent without the other keys. An older leader then finds no user and rejects the
	// call, instead of ignoring the restrictions.
	forwardedPrincipal = "cairn-forwarded-principal-bin"
)

// forwardedMetadata returns the gRPC metadata that identifies the caller to the leader.
func (c *caller) forwardedMetadata() (metadata.MD, error) {
	who := c.claim
	if who.isUnrestrictedCert() && c.cachedImage == "" {
		return metadata.Pairs(forwardedFor, who.user, forwardedSerial, who.serial, forwardedAddress, c.address, forwardedVia, c.via), nil
	}
	text, err := json.Marshal(Principal{
		User: who.user, Project: who.project, Role: who.role, FrontEnd: c.via, Address: c.address, Serial: who.serial, Token: who.token,
		Session: who.session, Subject: who.subject, External: who.external, CachedImage: c.cachedImage, IsLocalRoot: who.isLocalRoot,
	})
	if err != nil {
		return nil, fmt.Errorf("principal: %w", err)
	}
	return metadata.Pairs(forwardedPrincipal, string(text)), nil
}

// forwardedCaller reads the original caller from the gRPC metadata of a forwarded request. It
// returns nil if the metadata names no valid caller.
func forwardedCaller(ctx context.Context) *caller {
	value := func(key string) string {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) == 1 {
			return values[0]
		}
		return ""
	}
	p := Principal{User: value(forwardedFor), Serial: value(forwardedSerial), Address: value(forwardedAddress), FrontEnd: value(forwardedVia)}
	if p.FrontEnd == "" {
		p.FrontEnd = cairn.ViaGRPC
	}
	if text := value(forwardedPrincipal); text != "" {
		// Reject unknown fields: a field from a later release could restrict the caller's rights.
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.DisallowUnknownFields()
		if p = (Principal{}); decoder.Decode(&p) != nil {
			return nil
		}
	} else if p.Serial == "" {
		return nil
	}
	if p.validate() != nil {
		return nil
	}
	c := p.toCaller()
	c.forwarded = true
	return c
}
