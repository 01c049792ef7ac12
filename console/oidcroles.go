package console

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// MaxGroupRoles limits OIDCConfig.Roles. A session's cookie has one bit for each.
const MaxGroupRoles = 4096

// GroupRole gives the members of a provider's group a role.
type GroupRole struct {
	Group   string
	Role    cairn.UserRole
	Project cairn.ProjectID // empty for all projects
}

// groupSet records which entries of OIDCConfig.Roles apply to a user. Its size does not depend on
// the number of the user's groups, which could exceed the 4 KiB of a cookie.
type groupSet struct {
	// Config identifies the provider and the entries, so that changing them ends the session.
	Config []byte `json:"config"`
	Bits   []byte `json:"bits"`
}

func (p *oidcProvider) hashConfig() []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q", p.Issuer, p.ClientID, p.UsernameClaim, p.GroupsClaim, p.Roles))
	return sum[:16]
}

func (p *oidcProvider) matchGroups(groups []string) groupSet {
	groups = slices.Sorted(slices.Values(groups))
	set := groupSet{Config: p.configHash, Bits: make([]byte, (len(p.Roles)+7)/8)}
	for i, entry := range p.Roles {
		if _, isMember := slices.BinarySearch(groups, entry.Group); isMember {
			set.Bits[i/8] |= 1 << (i % 8)
		}
	}
	return set
}

// rolesOf returns the highest role of the set in the cluster and in each project. It returns nil if
// the set is empty or belongs to another configuration.
func (p *oidcProvider) rolesOf(set groupSet) *Roles {
	if !bytes.Equal(set.Config, p.configHash) || len(set.Bits)*8 < len(p.Roles) {
		return nil
	}
	ascending := []cairn.UserRole{cairn.UserReader, cairn.UserMember, cairn.UserOperator, cairn.UserAdmin}
	highest := make(map[cairn.ProjectID]cairn.UserRole)
	for i, entry := range p.Roles {
		if set.Bits[i/8]&(1<<(i%8)) != 0 && slices.Index(ascending, entry.Role) > slices.Index(ascending, highest[entry.Project]) {
			highest[entry.Project] = entry.Role
		}
	}
	if len(highest) == 0 {
		return nil
	}
	roles := &Roles{Cluster: highest[""], Projects: highest}
	delete(roles.Projects, "")
	return roles
}
