package alerts

import (
	"errors"
	"fmt"
	"net/netip"
	"net/textproto"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/smtptest"
)

func newTestMailer(server *smtptest.Server, mode cairn.MailTLS) mailer {
	r := mailer{route: cairn.MailRoute{To: []string{"ann@example.com"}, From: "cairn@example.com", Server: server.Address, TLS: mode}}
	if mode != cairn.MailNoTLS {
		r.route.User, r.password = "cairn", smtptest.Password
	}
	return r
}

func TestMailNeedsTrustedTLSAndLogin(t *testing.T) {
	for name, test := range map[string]struct {
		mode cairn.MailTLS
		edit func(*mailer)
		err  string
	}{
		"STARTTLS":           {mode: cairn.MailStartTLS},
		"implicit TLS":       {mode: cairn.MailImplicitTLS},
		"wrong password":     {cairn.MailStartTLS, func(r *mailer) { r.password = "wrong" }, "the login is rejected: SMTP AUTH failed: 535"},
		"rejected recipient": {cairn.MailNoTLS, func(r *mailer) { r.route.To = []string{"unknown@example.com"} }, "550"},
		"rejected name":      {cairn.MailNoTLS, func(r *mailer) { r.route.EHLO = "n1" }, "504"},
		"no downgrade":       {cairn.MailNoTLS, func(r *mailer) { r.route.TLS = cairn.MailStartTLS }, "offers no STARTTLS"},
	} {
		t.Run(name, func(t *testing.T) {
			server := smtptest.Start(t, test.mode)
			t.Setenv("SSL_CERT_FILE", server.PEMFile)
			r := newTestMailer(server, test.mode)
			if test.edit != nil {
				test.edit(&r)
			}
			for _, m := range []*Message{nil, newTestService().newMessage(kindTest)} {
				if err := r.send(t.Context(), m); (err == nil) != (test.err == "") || !strings.Contains(fmt.Sprint(err), test.err) {
					t.Fatalf("got %v, want %q", err, test.err)
				}
			}
			if test.err == "" && !strings.Contains(server.Next(t).Body, "This is a test") {
				t.Error("the mail is not the test")
			}
		})
	}
}

func TestUsersTextStaysText(t *testing.T) {
	server := smtptest.Start(t, cairn.MailNoTLS)
	c := shareCondition("docs", cairn.HealthAtRisk, cairn.ReasonDataLost)
	c.Message = "<b>ü\r\nBcc: eve@example.com\r\n.\r\n=?utf-8?q?x?="
	current, worst := groupConditions([]cairn.Condition{c}, nil)
	m := newTestService().describeUpdate(update{started: current}, Health{Level: c.Health}, worst)
	if err := newTestMailer(server, cairn.MailNoTLS).send(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	const line = "<b>ü  Bcc: eve@example.com  .  ="
	got := server.Next(t)
	if got.Headers["Bcc"] != "" || !strings.HasPrefix(got.Headers["Content-Type"], "text/plain") ||
		strings.TrimSpace(got.Headers["Subject"]) != "[prod] at risk: share/docs: "+line+" ?utf-8?q?x?=" || !strings.Contains(got.Body, line+"?utf-8?q?x?=\n  next step: repair it\n") {
		t.Errorf("got %q", got)
	}
}

func TestRejectedRecipientBlocksNoOther(t *testing.T) {
	server := smtptest.Start(t, cairn.MailNoTLS)
	r := newTestMailer(server, cairn.MailNoTLS)
	r.route.To = []string{"unknown@example.com", "ann@example.com"}
	w := &worker{send: r.send}
	for _, subject := range []string{"first", "second"} {
		s := &stream{pending: newTestService().newMessage(kindTest)}
		s.pending.Subject = subject
		w.deliver(t.Context(), s)
		w.deliver(t.Context(), s)
		if got := server.Next(t).Headers["Subject"]; got != subject || s.pending != nil || !strings.Contains(fmt.Sprint(w.rejectErr), "550") {
			t.Errorf("got %q, want %q; pending: %v; error: %v", got, subject, s.pending, w.rejectErr)
		}
	}
}

func TestOthersLearnOfFailingAlertsDespiteRejectedRecipient(t *testing.T) {
	server := smtptest.Start(t, cairn.MailNoTLS)
	failing := []cairn.Condition{newCondition(cairn.KindNode, "n1", cairn.HealthDegraded, cairn.LoopAlert.Reason())}
	for name, test := range map[string]struct {
		to         []string
		isReported bool
	}{
		"first": {[]string{"unknown@example.com", "ann@example.com"}, true},
		"last":  {[]string{"ann@example.com", "unknown@example.com"}, true},
		"only":  {[]string{"unknown@example.com"}, false},
		"all":   {[]string{"unknown@example.com", "unknown@example.org"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestMailer(server, cairn.MailNoTLS)
			r.route.To = test.to
			w := &worker{service: newTestService(), send: r.send}
			w.contact(t.Context(), 0)
			checkErr := w.err
			synctest.Test(t, func(t *testing.T) {
				s, o := &stream{reported: problems{}}, &Observation{HasQuorum: true, Health: func() Health { return Health{Conditions: failing} }}
				for range time.Minute / pollInterval {
					w.prepare(s, o, failing, true)
					time.Sleep(pollInterval)
				}
				if checkErr == nil || (s.pending != nil) != test.isReported {
					t.Errorf("the check returns %v, and the message is %v; want an error, and a message: %t", checkErr, s.pending, test.isReported)
				}
			})
		})
	}
}

func TestEHLOIsNameWithDomainOrAddress(t *testing.T) {
	for name, test := range map[string]struct{ host, address, want string }{
		"domain":      {"n1.example.com", "192.0.2.1", "n1.example.com"},
		"no domain":   {"n1", "::ffff:192.0.2.1", "[192.0.2.1]"},
		"placeholder": {"localhost.localdomain", "192.0.2.1", "[192.0.2.1]"},
		"IPv6":        {"n1", "fe80::1%eth0", "[IPv6:fe80::1]"},
	} {
		if got := chooseEHLO(test.host, netip.MustParseAddr(test.address)); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestOnlyPermanentResponsesAreRejections(t *testing.T) {
	for name, test := range map[string]struct {
		response textproto.Error
		class    error
		text     string
	}{
		"greylisting":   {response: textproto.Error{Code: 450, Msg: "4.2.0 try again"}},
		"relay":         {textproto.Error{Code: 554, Msg: "5.7.1 Relay access denied"}, errMailRejected, "Relay access denied"},
		"Microsoft 365": {textproto.Error{Code: 535, Msg: "5.7.139 Authentication unsuccessful"}, errLoginRejected, "port 25"},
	} {
		err := classifyResponse(&test.response)
		if errors.Is(err, errMailRejected) != errors.Is(test.class, errMailRejected) ||
			errors.Is(err, errLoginRejected) != errors.Is(test.class, errLoginRejected) || !strings.Contains(err.Error(), test.text) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
