package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var ruleView = view[*pb.AccessRule]{
	ref: func(r *pb.AccessRule) string { return string(cairn.KindRule) + "/" + r.GetId() },
	columns: []Column[*pb.AccessRule]{
		{Header: "KIND", Cell: func(_ formatter, r *pb.AccessRule) string { return r.GetKind() }},
		{Header: "WHO", Cell: func(_ formatter, r *pb.AccessRule) string { return r.GetWho() }},
		{Header: "LEVEL", Cell: func(_ formatter, r *pb.AccessRule) string { return cmp.Or(r.GetRole(), r.GetLevel()) }},
		{Header: "STATE", Cell: func(_ formatter, r *pb.AccessRule) string { return formatRuleState(r) }},
		{Header: "AGE", Cell: func(f formatter, r *pb.AccessRule) string { return f.formatAge(r.GetCreatedAt()) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, r *pb.AccessRule) string { return r.GetId() }},
		{Header: "LOGIN", Wide: true, Cell: func(_ formatter, r *pb.AccessRule) string { return r.GetLogin() }},
		{Header: "METADATA", Wide: true, Cell: func(_ formatter, r *pb.AccessRule) string { return formatPairs(r.GetMetadata()) }},
		{Header: "ACCOUNT", Wide: true, Cell: func(_ formatter, r *pb.AccessRule) string { return r.GetAccount() }},
	},
}

func formatRuleState(r *pb.AccessRule) string {
	if r.GetSuspended() && r.GetState() == string(cairn.RuleActive) {
		return "suspended"
	}
	return r.GetState()
}

var (
	kindArg  = arg{"KIND", completeFixed("ip", "user", "group", "cert", "domain")}
	whoArg   = arg{name: "WHO"}
	levelArg = arg{"LEVEL", completeFixed("rw", "ro", "admin", "home")}
)

const passwordHelp = `

KIND is ip (WHO is an address or CIDR), user (a name), cert (the common name of a certificate) or, for SMB, group (of the
project's users) or domain (a user or group of Active Directory).

Cairn generates a password for each new rule of kind user and shows it only once, because it stores only a hash. Over SMB, a
user of the cluster who has a role in the share's project uses its own password instead.`

func (a *App) newAccessCmd() *cobra.Command {
	return a.newParentCommand("access", "Access rules of shares", a.newAccessAllowCmd(), a.newAccessDenyCmd(), a.newAccessSetCmd(), a.newAccessResetPasswordCmd(), a.newAccessListCmd())
}

// newAccessRuleTarget returns the object that access rules apply to: a share, or one of its
// snapshots.
func (r *runner) newAccessRuleTarget(share, snapshot string) *pb.AccessTarget {
	return &pb.AccessTarget{Share: trimKindPrefix(cairn.KindShare, share), Snapshot: snapshot}
}

func formatAccessRuleTarget(t *pb.AccessTarget) string {
	if t.GetSnapshot() != "" {
		return string(cairn.KindSnapshot) + "/" + t.GetShare() + "/" + t.GetSnapshot()
	}
	return shareNameToRef(t.GetShare())
}

func (a *App) newAccessAllowCmd() *cobra.Command {
	var password passwordFlags
	return password.addTo(a.newCommand(commandSpec{
		use: "allow", args: []arg{shareArg, kindArg, whoArg, levelArg}, short: "Give a client access to a share",
		long: `Give a client access to a share. LEVEL is rw (read and write) or ro (read only). If the client already has access, its
level changes and its password stays the same.

Users and groups of an SMB share can have two further levels, which include rw. With admin they can open all files, and set
owners and access lists. With home each user gets a closed folder with its name. While a share has a rule with one of these
levels, only admin can change lists and owners, and users see only what they can open.` + passwordHelp + chosenPasswordHelp,
		example: `
cairn access allow docs ip 10.0.0.0/8 ro
cairn access allow docs user alice rw
cairn access allow docs user bob rw --password
cairn access allow docs user ann admin
cairn access allow homes group staff home`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return allowAccess(ctx, r, r.newAccessRuleTarget(args[0], ""), args[1], args[2], args[3], &password)
		},
	}))
}

func allowAccess(ctx context.Context, r *runner, target *pb.AccessTarget, kind, who, level string, password *passwordFlags) error {
	chosen, err := password.read(ctx, r)
	if err != nil {
		return err
	}
	in := &pb.AllowAccessRequest{Mutation: r.newMutationOptions(), Target: target, Kind: kind, Who: who, Level: level, Password: chosen}
	resp, err := r.AllowAccess(ctx, in)
	if err != nil {
		return err
	}
	rule := resp.GetRule()
	// Print the password even if waiting fails, because no other response contains it.
	r.printIfDryRun("give %s %s %s access to %s", kind, rule.GetWho(), level, formatAccessRuleTarget(target))
	rules, waitErr := r.waitForAccessRulesApplied(ctx, target, nil, in, resp)
	rule = findUpdatedItem(rule, rules)
	resp.Rule = rule
	if r.flags.change.dryRun {
		resp.Password = nil // A dry run's password is never valid.
	}
	switch {
	case rule.GetAccount() != "":
		r.notef("%s logs in with the password of %s", rule.GetLogin(), kindRef(cairn.KindUser, rule.GetAccount()))
	case resp.GetPassword() == nil && rule.GetKind() == string(cairn.AccessUser) && !r.flags.change.dryRun:
		r.notef("user %s keeps its password", cmp.Or(rule.GetLogin(), rule.GetWho()))
	}
	r.printNotes(formatAccessRuleTarget(target), resp.GetNotes())
	passwords, ignoredErr := r.passwordsToShow(chosen, resp.GetPassword())
	res := ruleView.newRowResult(rule)
	res.messages[0] = resp
	return errors.Join(r.printRulesAndPasswords(res, passwords), cmp.Or(ignoredErr, waitErr))
}

var passwordView = view[*pb.NewPassword]{
	columns: []Column[*pb.NewPassword]{
		{Header: "USER", Cell: func(_ formatter, p *pb.NewPassword) string { return p.GetWho() }},
		{Header: "PASSWORD", Cell: func(_ formatter, p *pb.NewPassword) string { return p.GetPassword() }},
	},
}

// printRulesAndPasswords prints rules together with their new passwords, which are shown only once.
// With -o name, stdout has no place for the passwords, so they go to stderr rather than being lost.
func (r *runner) printRulesAndPasswords(res result, passwords []*pb.NewPassword) error {
	if len(passwords) > 0 {
		r.notef("warning: a password is shown only once; save it now")
	}
	if len(passwords) > 0 && r.flags.output.style == "name" {
		for _, password := range passwords {
			r.notef("%s %s", password.GetWho(), password.GetPassword())
		}
	}
	rules := res.text
	res.text = func(out *bytes.Buffer, p printer) {
		rules(out, p)
		if len(passwords) > 0 {
			out.WriteByte('\n')
			passwordView.writeTable(out, p, passwords)
		}
	}
	return r.print(res)
}

func (a *App) newAccessDenyCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "deny", args: []arg{shareArg, {"KIND|RULE", kindArg.complete}, {name: "[WHO]"}}, short: "Remove a client's access to a share",
		long: "Remove a client's access to a share, even if it is connected. Name the rule by kind and client, or by its ID.",
		example: `
cairn access deny docs user alice`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return denyAccess(ctx, r, r.newAccessRuleTarget(args[0], ""), args[1:])
		},
	})
}

// denyAccess removes an access rule. The rule argument holds either KIND and WHO, or a rule ID.
func denyAccess(ctx context.Context, r *runner, target *pb.AccessTarget, rule []string) error {
	in := &pb.DenyAccessRequest{Mutation: r.newMutationOptions(), Target: target}
	if len(rule) == 2 {
		in.Kind, in.Who = rule[0], rule[1]
	} else {
		in.Rule = trimKindPrefix(cairn.KindRule, rule[0])
	}
	resp, err := r.DenyAccess(ctx, in)
	if err != nil {
		return err
	}
	ref := string(cairn.KindRule) + "/" + resp.GetId()
	if !r.printIfDryRun("remove %s's access to %s", strings.Join(rule, " "), formatAccessRuleTarget(target)) {
		if err := r.waitForOperation(ctx, formatAccessRuleTarget(target), in, resp); err != nil {
			return err
		}
	}
	return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("removed", "is being removed"), resp))
}

func (a *App) newAccessSetCmd() *cobra.Command {
	var none bool
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{shareArg, {name: "KIND:WHO:LEVEL..."}}, short: "Replace all access rules of a share",
		long: `Replace all access rules of a share, in one step. Clients that are not listed lose access and their passwords; on a
terminal the command lists them and asks first. Existing rules that are listed keep their passwords. To add one client or
change its level, use cairn access allow.` + passwordHelp,
		example:  "cairn access set docs ip:10.0.0.0/8:ro ip:fd00::/64:rw user:alice:rw",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			if none != (len(args) == 1) {
				return usagef("share %s: give the rules as KIND:WHO:LEVEL, or --none to remove all", args[0])
			}
			var rules []*pb.AccessRule
			for _, text := range args[1:] {
				rule, err := parseAccessRule(text)
				if err != nil {
					return err
				}
				rules = append(rules, rule)
			}
			return setAccess(ctx, r, r.newAccessRuleTarget(args[0], ""), rules)
		},
	})
	cmd.Flags().BoolVar(&none, "none", false, "remove all rules: no client has access")
	return cmd
}

// parseAccessRule parses KIND:WHO:LEVEL. WHO may contain colons.
func parseAccessRule(text string) (*pb.AccessRule, error) {
	first, last := strings.Index(text, ":"), strings.LastIndex(text, ":")
	if first < 0 || first == last {
		return nil, usagef("rule %q: want KIND:WHO:LEVEL, such as ip:10.0.0.0/8:rw", text)
	}
	return &pb.AccessRule{Kind: text[:first], Who: text[first+1 : last], Level: text[last+1:]}, nil
}

func setAccess(ctx context.Context, r *runner, target *pb.AccessTarget, rules []*pb.AccessRule) error {
	lost, err := r.confirmRevokedAccess(ctx, target, rules)
	if err != nil {
		return err
	}
	in := &pb.SetAccessRequest{Mutation: r.newMutationOptions(), Target: target, Rules: rules}
	resp, err := r.SetAccess(ctx, in)
	if err != nil {
		return err
	}
	r.printIfDryRun("replace the access rules of %s%s", formatAccessRuleTarget(target), lost)
	current, waitErr := r.waitForAccessRulesApplied(ctx, target, resp.GetRules(), in, resp)
	if r.flags.change.dryRun {
		resp.Passwords = nil // A dry run's passwords are never valid.
	}
	r.printNotes(formatAccessRuleTarget(target), resp.GetNotes())
	res := ruleView.newListResult(current, "no rules: no client has access to "+formatAccessRuleTarget(target))
	if len(resp.GetPasswords()) > 0 {
		resp.Rules = current
		res.messages, res.isList = []proto.Message{resp}, false
	}
	return errors.Join(r.printRulesAndPasswords(res, resp.GetPasswords()), waitErr)
}

// confirmRevokedAccess asks for confirmation if the new rules would revoke the access of any
// client. It returns a list of those clients as text to append to the dry-run message.
func (r *runner) confirmRevokedAccess(ctx context.Context, target *pb.AccessTarget, rules []*pb.AccessRule) (dryRunSuffix string, err error) {
	if !r.willPrompt() && !r.flags.change.dryRun {
		return "", nil
	}
	current, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target})
	if err != nil {
		return "", err
	}
	// Let the server compare the rules: a dry run returns the IDs of the rules that remain.
	remaining := &pb.SetAccessResponse{}
	if len(rules) > 0 {
		if remaining, err = r.SetAccess(ctx, &pb.SetAccessRequest{Mutation: &pb.Mutation{DryRun: true}, Target: target, Rules: rules}); err != nil {
			return "", err
		}
	}
	lost := formatAllowedClients(slices.DeleteFunc(current.GetRules(), func(rule *pb.AccessRule) bool {
		return slices.ContainsFunc(remaining.GetRules(), func(s *pb.AccessRule) bool { return s.GetId() == rule.GetId() })
	}))
	if lost == "" {
		return "", nil
	}
	return "; these clients lose access: " + lost, r.confirm(ctx, false, "%s: these clients lose access and their passwords: %s", formatAccessRuleTarget(target), lost)
}

// formatAllowedClients returns a comma-separated list of the clients that the rules grant access
// to.
func formatAllowedClients(rules []*pb.AccessRule) string {
	var names []string
	for _, rule := range rules {
		if !cairn.RuleState(rule.GetState()).Denied() {
			names = append(names, rule.GetKind()+" "+rule.GetWho())
		}
	}
	return strings.Join(names, ", ")
}

func (a *App) newAccessListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", args: []arg{shareArg}, short: "List the clients that have access to a share", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			return listAccess(ctx, r, r.newAccessRuleTarget(args[0], ""))
		},
	})
}

func listAccess(ctx context.Context, r *runner, target *pb.AccessTarget) error {
	resp, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target, Read: r.readOptions()})
	if err != nil {
		return err
	}
	return r.print(ruleView.newListResult(resp.GetRules(), "no rules: no client has access to "+formatAccessRuleTarget(target)))
}

// waitForAccessRulesApplied waits for an access change to take effect and returns the target's
// updated rules. If the command does not wait or cannot fetch the rules, it returns the rules that
// the caller passed in.
func (r *runner) waitForAccessRulesApplied(ctx context.Context, target *pb.AccessTarget, known []*pb.AccessRule, request, response proto.Message) ([]*pb.AccessRule, error) {
	waitErr := r.waitForOperation(ctx, formatAccessRuleTarget(target), request, response)
	if failed := (*client.TaskError)(nil); !r.shouldWait() || waitErr != nil && !errors.As(waitErr, &failed) {
		return known, waitErr
	}
	current, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target})
	if err != nil {
		return known, cmp.Or(waitErr, err)
	}
	return current.GetRules(), waitErr
}
