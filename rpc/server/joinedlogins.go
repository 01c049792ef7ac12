package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxJoinProjects limits the projects of one request.
const maxJoinProjects = 64

func parseJoinProjects(req *pb.UpdateAccountRequest) (string, error) {
	switch n := len(req.GetJoinProjects()); {
	case n > maxJoinProjects:
		return "", fmt.Errorf("user %s: %d projects to join, at most %d are allowed: %w", req.GetUser(), n, maxJoinProjects, cairn.ErrInvalid)
	case n > 0 && req.GetPassword() == "":
		return "", fmt.Errorf("user %s: joining a login needs a new password: %w", req.GetUser(), cairn.ErrInvalid)
	}
	for _, project := range req.GetJoinProjects() {
		if err := cairn.CheckName("project", project); err != nil {
			return "", err
		}
	}
	return strings.Join(req.GetJoinProjects(), " "), nil
}

// addNTHash adds the NT hash of a new password to a command, if an SMB login may need it. It cannot
// be computed later, from the stored hash.
func (s *Server) addNTHash(v *fsm.View, cmd fsm.Command, password string) (err error) {
	if password == "" {
		return nil
	}
	key := seal.Key(s.cfg.AttachmentKey)
	switch c := cmd.(type) {
	case *fsm.CreateAccount:
		if v.NeedsNTHash(nil) {
			c.Account.NTHash, err = key.SealNTHash(password)
		}
	case *fsm.UpdateAccount:
		if c.JoinProjects != "" || v.NeedsNTHash(v.User(c.User)) {
			c.NTHash, err = key.SealNTHash(password)
		}
	}
	return err
}

// joinedAccountOf returns the user to whom the login of a new or existing rule is joined, or "".
func joinedAccountOf(v *fsm.View, rule *cairn.AccessRule) string {
	if share := v.Share(rule.Share); rule.Kind == cairn.AccessUser && share.Protocol.Traits().Logins {
		for other := range v.RulesOfLogin(share.Project, rule.Who) {
			return other.Account
		}
	}
	return ""
}

// separateRuleNotes names the shares whose rules for a user's name do not depend on the user. An
// empty project selects all.
func separateRuleNotes(v *fsm.View, name string, project cairn.ProjectID) []string {
	return noteSeparateRules(v, name, "warning: access rules for that name have passwords of their own, and still work; if they are this user's, remove them from ",
		func(user *cairn.User, rule *cairn.AccessRule) bool {
			return !rule.IsSuspended && !v.EndsWithUser(user, rule) && (project == "" || v.Share(rule.Share).Project == project)
		})
}

// endedRuleNotes names the shares whose rules with a password of their own end with the user.
func endedRuleNotes(v *fsm.View, name string) []string {
	return noteSeparateRules(v, name, "access rules for that name with passwords of their own end too, in ", v.EndsWithUser)
}

func noteSeparateRules(v *fsm.View, name, text string, isSelected func(*cairn.User, *cairn.AccessRule) bool) []string {
	user := v.User(name)
	if user == nil {
		return nil
	}
	var shares []string
	for rule := range v.SeparateRules(user) {
		if share := v.Share(rule.Share); isSelected(user, rule) {
			shares = append(shares, share.Name+" (project "+string(share.Project)+")")
		}
	}
	if len(shares) == 0 {
		return nil
	}
	slices.Sort(shares)
	return []string{text + namelist.Join(slices.Compact(shares))}
}
