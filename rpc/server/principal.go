package server

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
)

// Principal is the party that a front end calls the API for. It never has more rights than its user
// has at the time of the call.
type Principal struct {
	User string `json:"user"`
	// Project confines the call to one project, where the role is at most member. "" does not.
	Project cairn.ProjectID `json:"project,omitempty"`
	// Role is the highest role of the call. "" leaves the user's roles as they are.
	Role cairn.UserRole `json:"role,omitempty"`
	// FrontEnd and Address are recorded in events and in the audit log.
	FrontEnd string `json:"frontEnd"`
	Address  string `json:"address,omitempty"`
	// Serial (of a certificate, in hex) or Token names the credential that the front end has
	// verified. Calls fail once it is revoked. With neither, the front end vouches for the user.
	Serial string        `json:"serial,omitempty"`
	Token  cairn.TokenID `json:"token,omitempty"`
}

type principalKey struct{}

func (p Principal) validate() error {
	switch {
	case p.User == "" || p.FrontEnd == "":
		return fmt.Errorf("principal: needs a user and a front end: %w", cairn.ErrUnauthenticated)
	case p.Serial != "" && p.Token != "":
		return fmt.Errorf("principal: has both a certificate and a token: %w", cairn.ErrUnauthenticated)
	case p.Role != "" && rank[p.Role] == 0:
		return fmt.Errorf("principal: role %s: want admin, operator, member or reader: %w", shown(string(p.Role)), cairn.ErrInvalid)
	case p.Project != "":
		return cairn.CheckName("project", string(p.Project))
	}
	return nil
}

func (p Principal) caller() *caller {
	return &caller{address: p.Address, via: p.FrontEnd, claim: claim{
		user: p.User, serial: p.Serial, token: p.Token, isVouchedFor: p.Serial == "" && p.Token == "", role: p.Role, project: p.Project,
	}}
}

// What a node reports about the user whose request it forwards. The leader accepts it from node
// certificates only, and checks the credential again: the node may not know that it was revoked.
const (
	forwardedFor     = "cairn-forwarded-for"
	forwardedSerial  = "cairn-forwarded-serial"
	forwardedAddress = "cairn-forwarded-address" // not from the first release
	forwardedVia     = "cairn-forwarded-via"     // likewise
	// forwardedPrincipal replaces the other keys for every caller but a plain certificate. An older
	// leader then finds no user and rejects the call, instead of ignoring the limits.
	forwardedPrincipal = "cairn-forwarded-principal-bin"
)

// forwardedMetadata describes the caller to the leader.
func (c *caller) forwardedMetadata() (metadata.MD, error) {
	who := c.claim
	if who.isCertificate() {
		return metadata.Pairs(forwardedFor, who.user, forwardedSerial, who.serial, forwardedAddress, c.address, forwardedVia, c.via), nil
	}
	text, err := json.Marshal(Principal{
		User: who.user, Project: who.project, Role: who.role, FrontEnd: c.via, Address: c.address, Serial: who.serial, Token: who.token,
	})
	if err != nil {
		return nil, fmt.Errorf("principal: %w", err)
	}
	return metadata.Pairs(forwardedPrincipal, string(text)), nil
}

// forwardedCaller reverses forwardedMetadata. It returns nil if the metadata names no valid caller.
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
		// A field of a later version could be a limit, so it must not be ignored.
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
	c := p.caller()
	c.forwarded = true
	return c
}
