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
		{Header: "KIND", Cell: func(_ format, r *pb.AccessRule) string { return r.GetKind() }},
		{Header: "WHO", Cell: func(_ format, r *pb.AccessRule) string { return r.GetWho() }},
		{Header: "LEVEL", Cell: func(_ format, r *pb.AccessRule) string { return r.GetLevel() }},
		{Header: "STATE", Cell: func(_ format, r *pb.AccessRule) string { return r.GetState() }},
		{Header: "AGE", Cell: func(f format, r *pb.AccessRule) string { return f.age(r.GetCreatedAt()) }},
		{Header: "ID", Wide: true, Cell: func(_ format, r *pb.AccessRule) string { return r.GetId() }},
		{Header: "LOGIN", Wide: true, Cell: func(_ format, r *pb.AccessRule) string { return r.GetLogin() }},
	},
}

var (
	kindArg  = arg{"KIND", oneOf("ip", "user", "cert")}
	whoArg   = arg{name: "WHO"}
	levelArg = arg{"LEVEL", oneOf("rw", "ro")}
)

const passwordHelp = `

KIND is ip (WHO is an address or CIDR), user (a name) or cert (the common name of a certificate). Cairn generates a
password for each new user and shows it only once, because it stores only a hash.`

func (a *App) access() *cobra.Command {
	return a.group("access", "Access rules of shares", a.accessAllow(), a.accessDeny(), a.accessSet(), a.accessResetPassword(), a.accessList())
}

// target is what rules open: a share, or one of its snapshots.
func (r *request) target(share, snapshot string) *pb.AccessTarget {
	return &pb.AccessTarget{Share: bare(cairn.KindShare, share), Snapshot: snapshot}
}

func targetRef(t *pb.AccessTarget) string {
	if t.GetSnapshot() != "" {
		return string(cairn.KindSnapshot) + "/" + t.GetShare() + "/" + t.GetSnapshot()
	}
	return refOf(t.GetShare())
}

func (a *App) accessAllow() *cobra.Command {
	return a.command(spec{
		use: "allow", args: []arg{shareArg, kindArg, whoArg, levelArg}, short: "Give a client access to a share",
		long: `Give a client access to a share: LEVEL is rw (read and write) or ro (read only). If the client has access already, its
level changes and its password stays the same.` + passwordHelp,
		example: `
cairn access allow docs ip 10.0.0.0/8 ro
cairn access allow docs user alice rw`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return allowAccess(ctx, r, r.target(args[0], ""), args[1], args[2], args[3])
		},
	})
}

func allowAccess(ctx context.Context, r *request, target *pb.AccessTarget, kind, who, level string) error {
	in := &pb.AllowAccessRequest{Mutation: r.mutation(), Target: target, Kind: kind, Who: who, Level: level}
	answer, err := r.AllowAccess(ctx, in)
	if err != nil {
		return err
	}
	rule := answer.GetRule()
	// The password is printed even if the waiting ends badly: it is in this answer and nowhere else.
	r.would("give %s %s %s access to %s", kind, rule.GetWho(), level, targetRef(target))
	rules, waiting := r.waitForRules(ctx, target, nil, in, answer)
	rule = updated(rule, rules)
	answer.Rule = rule
	if r.flags.change.dryRun {
		answer.Password = nil // nobody has it
	}
	var passwords []*pb.NewPassword
	if answer.GetPassword() != nil {
		passwords = append(passwords, answer.GetPassword())
	} else if rule.GetKind() == string(cairn.AccessUser) && !r.flags.change.dryRun {
		r.notef("user %s keeps its password", cmp.Or(rule.GetLogin(), rule.GetWho()))
	}
	res := ruleView.row(rule)
	res.messages[0] = answer
	return errors.Join(r.printAccess(res, passwords), waiting)
}

var passwordView = view[*pb.NewPassword]{
	columns: []Column[*pb.NewPassword]{
		{Header: "USER", Cell: func(_ format, p *pb.NewPassword) string { return p.GetWho() }},
		{Header: "PASSWORD", Cell: func(_ format, p *pb.NewPassword) string { return p.GetPassword() }},
	},
}

// printAccess prints rules with the passwords that are shown once. Names alone leave no room for them, so there they go to
// stderr: nobody else has them.
func (r *request) printAccess(res result, passwords []*pb.NewPassword) error {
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
			passwordView.table(out, p, passwords)
		}
	}
	return r.print(res)
}

func (a *App) accessDeny() *cobra.Command {
	return a.command(spec{
		use: "deny", args: []arg{shareArg, {"KIND|RULE", kindArg.complete}, {name: "[WHO]"}}, short: "Remove a client's access to a share",
		long: "Remove a client's access to a share, even if it is connected. Name the rule by kind and client, or by its ID.",
		example: `
cairn access deny docs user alice`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return denyAccess(ctx, r, r.target(args[0], ""), args[1:])
		},
	})
}

// denyAccess takes a rule away: rule is KIND and WHO, or an ID.
func denyAccess(ctx context.Context, r *request, target *pb.AccessTarget, rule []string) error {
	in := &pb.DenyAccessRequest{Mutation: r.mutation(), Target: target}
	if len(rule) == 2 {
		in.Kind, in.Who = rule[0], rule[1]
	} else {
		in.Rule = bare(cairn.KindRule, rule[0])
	}
	answer, err := r.DenyAccess(ctx, in)
	if err != nil {
		return err
	}
	ref := string(cairn.KindRule) + "/" + answer.GetId()
	if !r.would("remove %s's access to %s", strings.Join(rule, " "), targetRef(target)) {
		if err := r.waitFor(ctx, targetRef(target), in, answer); err != nil {
			return err
		}
	}
	return r.print(sentence(ref, ref+" "+r.done("removed", "is being removed"), answer))
}

func (a *App) accessSet() *cobra.Command {
	var none bool
	cmd := a.command(spec{
		use: "set", args: []arg{shareArg, {name: "KIND:WHO:LEVEL..."}}, short: "Replace all access rules of a share",
		long: `Replace all access rules of a share, in one step. Clients that are not listed lose access and their passwords; on a
terminal the command lists them and asks first. Existing rules that are listed keep their passwords. To add one client or
change its level, use cairn access allow.` + passwordHelp,
		example: "cairn access set docs ip:10.0.0.0/8:ro ip:fd00::/64:rw user:alice:rw",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			if none != (len(args) == 1) {
				return usagef("share %s: give the rules as KIND:WHO:LEVEL, or --none to remove all", args[0])
			}
			var rules []*pb.AccessRule
			for _, text := range args[1:] {
				rule, err := parseRule(text)
				if err != nil {
					return err
				}
				rules = append(rules, rule)
			}
			return setAccess(ctx, r, r.target(args[0], ""), rules)
		},
	})
	cmd.Flags().BoolVar(&none, "none", false, "remove all rules: no client has access")
	return cmd
}

// parseRule reads KIND:WHO:LEVEL; WHO may hold colons.
func parseRule(text string) (*pb.AccessRule, error) {
	first, last := strings.Index(text, ":"), strings.LastIndex(text, ":")
	if first < 0 || first == last {
		return nil, usagef("rule %q: want KIND:WHO:LEVEL, such as ip:10.0.0.0/8:rw", text)
	}
	return &pb.AccessRule{Kind: text[:first], Who: text[first+1 : last], Level: text[last+1:]}, nil
}

func setAccess(ctx context.Context, r *request, target *pb.AccessTarget, rules []*pb.AccessRule) error {
	lost, err := r.confirmLoss(ctx, target, rules)
	if err != nil {
		return err
	}
	in := &pb.SetAccessRequest{Mutation: r.mutation(), Target: target, Rules: rules}
	answer, err := r.SetAccess(ctx, in)
	if err != nil {
		return err
	}
	r.would("replace the access rules of %s%s", targetRef(target), lost)
	now, waiting := r.waitForRules(ctx, target, answer.GetRules(), in, answer)
	if r.flags.change.dryRun {
		answer.Passwords = nil // nobody has them
	}
	res := ruleView.list(now, "no rules: no client has access to "+targetRef(target))
	if len(answer.GetPasswords()) > 0 {
		answer.Rules = now
		res.messages, res.many = []proto.Message{answer}, false
	}
	return errors.Join(r.printAccess(res, answer.GetPasswords()), waiting)
}

// confirmLoss asks before a new set of rules takes access from clients that have it, and returns what a dry run says of them.
func (r *request) confirmLoss(ctx context.Context, target *pb.AccessTarget, rules []*pb.AccessRule) (would string, err error) {
	if !r.asks() && !r.flags.change.dryRun {
		return "", nil
	}
	now, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target})
	if err != nil {
		return "", err
	}
	// The server compares the rules: a dry run answers with the IDs of those that stay.
	stay := &pb.SetAccessResponse{}
	if len(rules) > 0 {
		if stay, err = r.SetAccess(ctx, &pb.SetAccessRequest{Mutation: &pb.Mutation{DryRun: true}, Target: target, Rules: rules}); err != nil {
			return "", err
		}
	}
	lost := clients(slices.DeleteFunc(now.GetRules(), func(rule *pb.AccessRule) bool {
		return slices.ContainsFunc(stay.GetRules(), func(s *pb.AccessRule) bool { return s.GetId() == rule.GetId() })
	}))
	if lost == "" {
		return "", nil
	}
	return "; these clients lose access: " + lost, r.confirm(ctx, false, "%s: these clients lose access and their passwords: %s", targetRef(target), lost)
}

// clients names whom rules let in.
func clients(rules []*pb.AccessRule) string {
	var names []string
	for _, rule := range rules {
		if !cairn.RuleState(rule.GetState()).Denied() {
			names = append(names, rule.GetKind()+" "+rule.GetWho())
		}
	}
	return strings.Join(names, ", ")
}

func (a *App) accessList() *cobra.Command {
	return a.command(spec{
		use: "list", args: []arg{shareArg}, short: "List the clients that have access to a share", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			return listAccess(ctx, r, r.target(args[0], ""))
		},
	})
}

func listAccess(ctx context.Context, r *request, target *pb.AccessTarget) error {
	answer, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target, Read: r.read()})
	if err != nil {
		return err
	}
	return r.print(ruleView.list(answer.GetRules(), "no rules: no client has access to "+targetRef(target)))
}

// waitForRules is waitFor, and returns the rules of the target as they are afterwards, or else known.
func (r *request) waitForRules(ctx context.Context, target *pb.AccessTarget, known []*pb.AccessRule, request, response proto.Message) ([]*pb.AccessRule, error) {
	waiting := r.waitFor(ctx, targetRef(target), request, response)
	if failed := (*client.TaskError)(nil); !r.waits() || waiting != nil && !errors.As(waiting, &failed) {
		return known, waiting
	}
	now, err := r.ListAccess(ctx, &pb.ListAccessRequest{Target: target})
	if err != nil {
		return known, cmp.Or(waiting, err)
	}
	return now.GetRules(), waiting
}
