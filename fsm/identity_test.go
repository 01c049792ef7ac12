package fsm

import (
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

func newAPIToken(v *View, user, name string) *CreateAPIToken {
	c := &CreateAPIToken{Token: cairn.APIToken{
		ID: cairn.TokenID(name), User: user, Name: name, Role: cairn.UserMember, Secret: cairn.HashSecret([]byte{1}, name), ExpiresAt: 1 << 40,
	}}
	if row := v.User(user); row != nil {
		c.UserCreatedAt = row.CreatedAt
	}
	return c
}

func (h *history) randomTokenOrGrantCommand() Command {
	user, project := h.pickOne("alice", "bob"), cairn.ProjectID(h.pickOne("web", "shop"))
	switch h.rng.IntN(8) {
	case 0, 1:
		return &CreateUser{cairn.User{Name: "bob", Role: cairn.UserMember, Project: "web"}}
	case 2:
		return &DeleteUser{"bob"}
	case 3:
		return &GrantRole{cairn.Grant{User: user, Project: project, Role: cairn.UserRole(h.pickOne("member", "reader"))}}
	case 4:
		return &RevokeRole{user, project}
	case 5:
		return &DeleteAPIToken{cairn.TokenID(h.pickOne("t1", "t2"))}
	}
	c := newAPIToken(h.a.View(), user, h.pickOne("t1", "t2"))
	c.Token.Parent = cairn.TokenID(h.pickOne("", "", "t1"))
	return c
}

// checkNoOrphanedTokensOrGrants verifies that no API token or grant outlives its user, and no token
// outlives its parent.
func checkNoOrphanedTokensOrGrants(t rapid.TB, v *View) {
	for token := range v.APITokens("") {
		if v.User(token.User) == nil || token.Parent != "" && v.APIToken(token.Parent) == nil {
			t.Errorf("token %+v is left over", token)
		}
	}
	for grant := range v.Grants("") {
		if v.User(grant.User) == nil {
			t.Errorf("grant %+v is left over", grant)
		}
	}
}

func TestTokensAndGrantsAreLimited(t *testing.T) {
	for name, test := range map[string]struct {
		limit   int
		command func(v *View, name string) Command
	}{
		"tokens": {maxAPITokens, func(v *View, name string) Command { return newAPIToken(v, "mia", name) }},
		"grants": {maxGrants, func(_ *View, name string) Command {
			return &GrantRole{cairn.Grant{User: "mia", Project: cairn.ProjectID(name), Role: cairn.UserReader}}
		}},
	} {
		m := newMachineWithProjectMember(t)
		for i := range test.limit {
			mustApply(t, m, test.command(m.View(), fmt.Sprint("n", i)))
		}
		if err := tryApply(t, m, Meta{At: 1}, test.command(m.View(), "last")).Err; !errors.Is(err, cairn.ErrQuota) {
			t.Errorf("%s: got %v, want ErrQuota", name, err)
		}
	}
}

func TestTokenRequestOfDeletedUserIsRejected(t *testing.T) {
	m := newMachineWithProjectMember(t)
	late := newAPIToken(m.View(), "mia", "ci")
	mustApply(t, m, &DeleteUser{"mia"})
	if err := tryApply(t, m, Meta{At: 5}, &CreateUser{cairn.User{Name: "mia", Role: cairn.UserAdmin}}).Err; err != nil {
		t.Fatal(err)
	}
	if err := tryApply(t, m, Meta{At: 6}, late).Err; !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}

// TestProjectLimitsApplyToEveryUserActingAsMember checks that a project's limits apply to every
// user who acts as its member.
func TestProjectLimitsApplyToEveryUserActingAsMember(t *testing.T) {
	m := newMachineWithProjectMember(t)
	mustApply(t, m, &GrantRole{cairn.Grant{User: "mia", Project: "shop", Role: cairn.UserMember}})
	for _, test := range []struct {
		meta    Meta
		project cairn.ProjectID
		want    error
	}{
		{Meta{Actor: "user/mia"}, "shop", cairn.ErrQuota},
		{Meta{Actor: "user/alice", Project: "lab"}, "lab", cairn.ErrQuota},
		{Meta{Actor: "user/alice"}, "lab", nil},
	} {
		mustApply(t, m, &ChangeQuota{Project: test.project, Records: newQuotaLimit(0)})
		if err := tryApply(t, m, test.meta, &CreateGroup{Group: cairn.Group{ID: "g", Project: test.project, Name: "g"}}).Err; !errors.Is(err, test.want) {
			t.Errorf("%+v: got %v, want %v", test.meta, err, test.want)
		}
	}
}
