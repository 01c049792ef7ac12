package server

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// maxRuleNotes limits the warnings of one response.
const maxRuleNotes = 10

// ruleNotes returns the warnings about rules that a request gives to one target. existing has the
// other rules of the target, and may have earlier versions of the given ones.
func ruleNotes(v *fsm.View, existing []cairn.AccessRule, given ...cairn.AccessRule) (notes []string) {
	if len(given) == 0 {
		return nil
	}
	switch share := v.Share(given[0].Share); {
	case share == nil:
	case share.Protocol.Traits().Logins: // SMB rejects ip rules with different levels.
		for i := range given {
			if note := loginNote(v, share.Project, &given[i]); note != "" {
				notes = append(notes, note)
			}
		}
		notes = append(notes, groupOverrideNotes(v, given)...)
	default:
		notes = overriddenRuleNotes(existing, given)
	}
	if more := len(notes) - maxRuleNotes; more > 0 {
		notes = append(notes[:maxRuleNotes], fmt.Sprintf("warning: %d more rules have such a problem", more))
	}
	return notes
}

// loginNote warns if a login does not follow the user of its name, or is closed.
func loginNote(v *fsm.View, project cairn.ProjectID, rule *cairn.AccessRule) string {
	if rule.Kind != cairn.AccessUser {
		return ""
	}
	for stored := range v.RulesOfLogin(project, rule.Who) {
		if stored.IsSuspended && stored.Account == "" {
			return fmt.Sprintf("warning: %s cannot log in while the user with that name is disabled", rule.Who)
		} else if stored.IsSuspended {
			return fmt.Sprintf("warning: %s cannot log in while user/%s is disabled, or lacks a password or a role in the project", rule.Who, stored.Account)
		}
	}
	if user := v.NamesakeOfLogin(project, rule.Who); user != nil && v.AccountOfLogin(project, rule.Who) == nil {
		return fmt.Sprintf("warning: the login %s has a password of its own, not that of user/%s; an administrator can join them when setting that user's password", rule.Who, user.Name)
	}
	return ""
}

// overriddenRuleNotes warns of each read-only ip rule whose clients can all write through a wider
// rule, if one of the two is among the given rules.
func overriddenRuleNotes(existing, given []cairn.AccessRule) (notes []string) {
	levels, isGiven := make(map[netip.Prefix]cairn.AccessLevel), make(map[netip.Prefix]bool)
	names := make(map[netip.Prefix]string)
	for i, rule := range slices.Concat(existing, given) {
		if network, err := cairn.ParseClient(rule.Who); rule.Kind == cairn.AccessIP && err == nil {
			levels[network], isGiven[network], names[network] = rule.Level, i >= len(existing), rule.Who
		}
	}
	for narrow, level := range levels {
		for bits := narrow.Bits() - 1; bits >= 0 && level == cairn.AccessRO; bits-- {
			wide := netip.PrefixFrom(narrow.Addr(), bits).Masked()
			if levels[wide] == cairn.AccessRW && (isGiven[narrow] || isGiven[wide]) {
				notes = append(notes, fmt.Sprintf("warning: %s can write despite its rule ro, because the rule rw for %s includes it and the highest level applies; narrow that rule",
					names[narrow], names[wide]))
				break
			}
		}
	}
	slices.Sort(notes)
	return notes
}
