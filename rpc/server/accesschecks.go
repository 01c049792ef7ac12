package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func isDomainRule(r cairn.AccessRule) bool { return r.Kind == cairn.AccessDomain }

// checkDomainRules rejects rules that no node could apply beside those that the target retains. The
// node checks them again, because the network or the rules can change meanwhile.
func checkDomainRules(v *fsm.View, target accessTarget, retained []cairn.AccessRule, rules ...cairn.AccessRule) error {
	share, addsDomain := v.Share(target.share), slices.ContainsFunc(rules, isDomainRule)
	// The commands for rules are older than domain rules, so their version does not prevent them.
	if old := v.OutdatedNodeNames(fsm.ShareNetworksVersion); addsDomain && len(old) > 0 {
		return fmt.Errorf("domain rules: %s must be upgraded first: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	if !share.Protocol.Traits().Logins {
		return nil // The state machine rejects domain rules.
	}
	// Without a network, only the node knows whether it is in a domain.
	if network := v.ShareNetwork(share.Network); addsDomain && network != nil && !hasActiveDirectory(v, network.SecurityServices) {
		return fmt.Errorf("%s: a domain rule needs Active Directory, which %s does not have; attach such a security service first: %w",
			share.Ref(), network.Ref(), cairn.ErrPrecondition)
	}
	for _, rule := range rules {
		conflicts := func(other cairn.AccessRule) bool { return isDomainRule(other) != isDomainRule(rule) }
		if i := slices.IndexFunc(retained, conflicts); i >= 0 {
			return fmt.Errorf("%s: has a rule for %s %s, and SMB cannot combine %[2]s and %[4]s rules; remove its %[2]s rules first: %[5]w",
				share.Ref(), retained[i].Kind, retained[i].Who, rule.Kind, cairn.ErrPrecondition)
		}
	}
	if addsDomain && slices.ContainsFunc(rules, func(r cairn.AccessRule) bool { return !isDomainRule(r) }) {
		return fmt.Errorf("%s: SMB cannot combine domain rules with other kinds; give rules of one kind: %w", share.Ref(), cairn.ErrInvalid)
	}
	return nil
}

// checkDomainRetained rejects an update that leaves domain rules without Active Directory.
func checkDomainRetained(v *fsm.View, network *cairn.ShareNetwork, update *fsm.UpdateShareNetwork) error {
	retained := slices.DeleteFunc(slices.Clone(network.SecurityServices), func(id cairn.SecurityServiceID) bool { return slices.Contains(update.Detach, id) })
	if !hasActiveDirectory(v, network.SecurityServices) || hasActiveDirectory(v, append(retained, update.Attach...)) {
		return nil
	}
	var names []string
	for share := range v.SharesInNetwork(network.ID) {
		for rule := range v.AllRulesOf(share.ID) {
			if isDomainRule(*rule) && !rule.State.Denied() && !share.Deleted() {
				names = append(names, share.Name)
				break
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return fmt.Errorf("%s: the domain rules of %s need its Active Directory; remove those rules first, or replace the service: %w",
		network.Ref(), namelist.Join(names), cairn.ErrPrecondition)
}

func hasActiveDirectory(v *fsm.View, services []cairn.SecurityServiceID) bool {
	return slices.ContainsFunc(services, func(id cairn.SecurityServiceID) bool {
		return v.SecurityService(id).Kind == cairn.SecurityActiveDirectory
	})
}

// grantedRules returns the target's rules, except those that are being revoked.
func grantedRules(v *fsm.View, target accessTarget) (rules []cairn.AccessRule) {
	for rule := range v.RulesOf(target.share, target.snapshot) {
		if !rule.State.Denied() {
			rules = append(rules, *rule)
		}
	}
	return rules
}

// findRuleFailures returns why the node rejected the rules of a share and its snapshots, keyed by
// ruleKey. Only events record the causes, so an old failure may be missing.
func findRuleFailures(v *fsm.View, share *cairn.Share) map[string]string {
	causes := make(map[string]string)
	for e := range v.EventsOf(share.Project, 0) {
		if e.Kind == "access.error" && len(e.Args) == 4 && (e.Ref.ID == string(share.ID) || e.Share == share.ID) {
			causes[ruleKey(e.Args[0], e.Args[1])] = trimRuleFailure(e.Args[3])
		}
	}
	return causes
}

func ruleKey(kind, who string) string { return kind + " " + who }

// trimRuleFailure removes the step, the export's ID and the sentinel from an exporter's error.
func trimRuleFailure(text string) string {
	for strings.HasPrefix(text, "export") && strings.Contains(text, ": ") {
		_, text, _ = strings.Cut(text, ": ")
	}
	for _, sentinel := range []error{cairn.ErrNotSupported, cairn.ErrInvalid} {
		text = strings.TrimSuffix(text, ": "+sentinel.Error())
	}
	return text
}

// addRuleFailure appends the cause to the fault of a task that failed for a rejected rule.
func addRuleFailure(v *fsm.View, task *cairn.Task, out *pb.Task) {
	rest, isRule := strings.CutPrefix(out.GetFault().GetMessage(), "the rule for ")
	if share := v.Share(task.Share); isRule && share != nil {
		if cause := findRuleFailures(v, share)[strings.TrimSuffix(rest, " cannot be applied")]; cause != "" {
			out.Fault.Message += ": " + cause
		}
	}
}
