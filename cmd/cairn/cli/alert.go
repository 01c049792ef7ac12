package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newAlertCmd() *cobra.Command {
	cmd := a.newParentCommand("alert", "Mail and webhooks about changes of health",
		a.newAlertAddCmd(), a.newAlertListCmd(), a.newAlertTestCmd(), a.newAlertRemoveCmd())
	cmd.Aliases = []string{"alerts"}
	return cmd
}

func alertRef(t *pb.Alert) string { return kindRef(cairn.KindAlert, t.GetName()) }

func newAlertView() view[*pb.Alert] {
	return view[*pb.Alert]{ref: alertRef, columns: []Column[*pb.Alert]{
		{Header: "NAME", Cell: func(_ formatter, t *pb.Alert) string { return t.GetName() }},
		{Header: "KIND", Cell: func(_ formatter, t *pb.Alert) string { return t.GetKind() }},
		{Header: "SERVER", Cell: func(_ formatter, t *pb.Alert) string { return cmp.Or(t.GetMail().GetServer(), t.GetHost()) }},
		{Header: "TO", Cell: func(_ formatter, t *pb.Alert) string { return strings.Join(t.GetMail().GetTo(), ",") }},
		{Header: "STATE", Cell: func(_ formatter, t *pb.Alert) string {
			if len(t.GetFailures()) > 0 {
				return "failing"
			}
			return "active"
		}},
		{Header: "FORMAT", Wide: true, Cell: func(_ formatter, t *pb.Alert) string { return t.GetFormat() }},
		{Header: "FROM", Wide: true, Cell: func(_ formatter, t *pb.Alert) string { return t.GetMail().GetFrom() }},
		{Header: "TLS", Wide: true, Cell: func(_ formatter, t *pb.Alert) string { return t.GetMail().GetTls() }},
		{Header: "USER", Wide: true, Cell: func(_ formatter, t *pb.Alert) string { return t.GetMail().GetUser() }},
	}}
}

func (a *App) newAlertAddCmd() *cobra.Command {
	in, mail := &pb.AddAlertRequest{}, &pb.AlertMail{}
	var passwordFile, webhookFile string
	var noTest bool
	cmd := a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}}, short: "Send changes of health by mail or webhook, or a heartbeat", features: withOutput | withDryRun,
		long: `Send a message when cairn status gets a problem, and one when the problem ends. This also works without a quorum. A heartbeat
lets an outside monitor notice the loss of all nodes.

The command stores the alert, replacing all values of one with that name, and then sends a test. It fails if the test does.`,
		example: `
cairn alert add ops --mail admin@example.com --smtp mail.example.com --user cairn@example.com
cairn alert add pager --webhook https://hooks.example.com/cairn
cairn alert add chat --webhook-file slack-url.txt --format slack
cairn alert add watchdog --heartbeat https://monitor.example.com/ping/cairn`,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name = r.newMutationOptions(), trimKindPrefix(cairn.KindAlert, args[0])
			if proto.Size(mail) > 0 {
				in.Mail = mail
			}
			return r.addAlert(ctx, in, !noTest)
		},
	})
	// The time to type the password must not count towards --timeout.
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if webhookFile != "" {
			if in.WebhookUrl, err = a.readWebhookURL(webhookFile); err != nil {
				return err
			}
		}
		if in.GetWebhookUrl()+in.GetHeartbeatUrl() == "" && (len(mail.GetTo()) == 0 || mail.GetServer() == "") {
			return usagef("alert add: needs --mail with --smtp, or --webhook, or --heartbeat")
		}
		if mail.GetUser() != "" || passwordFile != "" {
			in.Password, err = a.readNewPassword(cmd.Context(), passwordFile)
		}
		return err
	}
	f := cmd.Flags()
	f.StringSliceVar(&mail.To, "mail", nil, "send mail to this `ADDRESS`; can be repeated")
	f.StringVar(&mail.Server, "smtp", "", "`HOST[:PORT]` of the mail server; the default port is 587, 465 or 25, depending on --tls")
	f.StringVar(&mail.Tls, "tls", "", "`MODE` of encryption: starttls, implicit or none; default: implicit on port 465, otherwise starttls")
	f.StringVar(&mail.From, "from", "", "`ADDRESS` of the sender; default: --user if that is an address, otherwise the first recipient")
	f.StringVar(&mail.User, "user", "", "log in to the mail server as `NAME`; the password is read from --password-file, the terminal or stdin")
	f.StringVar(&passwordFile, "password-file", "", "`FILE` with the password of --user")
	f.StringVar(&mail.Ehlo, "ehlo", "", "greet the mail server with this domain `NAME`; default: the node's host name if it has a domain, otherwise its address")
	f.StringVar(&in.WebhookUrl, "webhook", "", "post to this `URL`")
	f.StringVar(&webhookFile, "webhook-file", "", "`FILE` with that URL, or - for stdin, which keeps it out of the shell's history")
	f.StringVar(&in.Format, "format", "", "`SERVICE` that receives the webhook: slack, teams or ntfy; default: Cairn's signed JSON")
	f.StringVar(&in.HeartbeatUrl, "heartbeat", "", "request this `URL` every minute while the cluster has a leader")
	f.BoolVar(&noTest, "no-test", false, "send no test")
	cmd.MarkFlagsMutuallyExclusive("webhook", "webhook-file")
	return cmd
}

func (a *App) readWebhookURL(file string) (string, error) {
	in := a.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			// A URL that was given in place of the file must not be printed.
			return "", usagef("--webhook-file: %v", errors.Unwrap(err))
		}
		defer f.Close()
		in = f
	}
	const maxInput = 64 << 10 // far above the server's limit
	data, err := io.ReadAll(io.LimitReader(in, maxInput))
	if err != nil {
		return "", fmt.Errorf("--webhook-file: %w", err)
	}
	if url := strings.TrimSpace(string(data)); url != "" {
		return url, nil
	}
	return "", usagef("--webhook-file: is empty; want the webhook's URL")
}

func (r *runner) addAlert(ctx context.Context, in *pb.AddAlertRequest, sendsTest bool) error {
	resp, err := r.client.Alerts().AddAlert(ctx, in)
	if err != nil {
		return err
	}
	ref := alertRef(resp.GetAlert())
	// An earlier server ignores these fields. Teams would accept its requests, and show nothing.
	if resp.GetAlert().GetFormat() != in.GetFormat() || resp.GetAlert().GetMail().GetEhlo() != in.GetMail().GetEhlo() {
		return preconditionf("%s: the server has ignored --format or --ehlo; upgrade all nodes, and add the alert again", ref)
	}
	if secret := resp.GetSigningSecret(); secret != "" {
		r.notef("%s: the receiver can verify its requests with the secret %s", ref, secret)
	}
	if !r.printIfDryRun("add %s", ref) && sendsTest {
		if _, err := r.client.Alerts().TestAlert(ctx, &pb.TestAlertRequest{Name: in.GetName()}); err != nil {
			return err
		}
		r.notef("%s: its server accepted a test; check that it has arrived", ref)
	}
	shown := newAlertView().newRowResult(resp.GetAlert())
	shown.messages = []proto.Message{resp}
	return r.print(shown)
}

func completeAlerts(ctx context.Context, r *runner, _ []string) ([]string, error) {
	resp, err := r.client.Alerts().ListAlerts(ctx, &pb.ListAlertsRequest{Read: r.readOptions()})
	return mapToStrings(resp.GetAlerts(), (*pb.Alert).GetName), err
}

func (a *App) newAlertListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the alerts, and why they fail", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.client.Alerts().ListAlerts(ctx, &pb.ListAlertsRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			for _, t := range resp.GetAlerts() {
				for _, failure := range t.GetFailures() {
					r.notef("%s", failure)
				}
			}
			return r.print(newAlertView().newListResult(resp.GetAlerts(), "no alerts"))
		},
	})
}

func (a *App) newAlertTestCmd() *cobra.Command {
	return a.newAlertVerbCmd("test", "tested", "Send a test message", func(ctx context.Context, r *runner, name string) (proto.Message, error) {
		return r.client.Alerts().TestAlert(ctx, &pb.TestAlertRequest{Mutation: r.newMutationOptions(), Name: name})
	})
}

func (a *App) newAlertRemoveCmd() *cobra.Command {
	return a.newAlertVerbCmd("remove", "removed", "Stop sending an alert", func(ctx context.Context, r *runner, name string) (proto.Message, error) {
		return r.client.Alerts().RemoveAlert(ctx, &pb.RemoveAlertRequest{Mutation: r.newMutationOptions(), Name: name})
	})
}

func (a *App) newAlertVerbCmd(verb, done, short string, call func(context.Context, *runner, string) (proto.Message, error)) *cobra.Command {
	return a.newCommand(commandSpec{
		use: verb, args: []arg{{"NAME", completeAlerts}}, short: short, features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindAlert, args[0])
			resp, err := call(ctx, r, name)
			if err != nil {
				return err
			}
			ref := kindRef(cairn.KindAlert, name)
			r.printIfDryRun("%s %s", verb, ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText(done), resp))
		},
	})
}
