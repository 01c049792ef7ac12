package alerts

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	netmail "net/mail"
	"net/netip"
	"net/textproto"
	"os"
	"strings"

	"github.com/wneessen/go-mail"
	"github.com/wneessen/go-mail/smtp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/systemroots"
)

// A mail server blocks a client that soon repeats what it has rejected, so these errors cause a long pause.
var (
	errLoginRejected = errors.New("the login is rejected")
	errMailRejected  = errors.New("mail from this node is rejected")
)

// errOthersAccepted marks the rejection of a recipient by a server that has accepted another one.
var errOthersAccepted = errors.New("other recipients are accepted")

// mailer sends messages through an SMTP server.
type mailer struct {
	route    cairn.MailRoute
	password string
}

// send implements sendFunc.
func (r mailer) send(ctx context.Context, m *Message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client, session, err := r.connect(ctx)
	if err != nil {
		return fmt.Errorf("SMTP server %s: %w", r.route.Server, classifyResponse(err))
	}
	defer client.CloseWithSMTPClient(session) //nolint:errcheck // An error of QUIT does not undo the delivery.
	if m == nil {
		return r.checkEnvelope(session)
	}
	// Each recipient gets a separate mail, because one rejected address would cancel it for all.
	var failures error
	for _, to := range r.route.To {
		if m.accepted[to] {
			continue
		}
		msg, err := r.compose(m, to)
		if err == nil {
			err = client.SendWithSMTPClient(session, msg)
		}
		if msg.IsDelivered() {
			m.accepted[to] = true
		} else {
			failures = errors.Join(failures, fmt.Errorf("mail to %s: %w", to, err))
		}
	}
	return failures
}

// checkEnvelope starts a mail to each recipient, and cancels it. Postfix judges a client's address and
// name only at RCPT TO, so a greeting and a login do not show that this node can send.
func (r mailer) checkEnvelope(session *smtp.Client) error {
	for i, to := range r.route.To {
		err := r.checkRecipient(session, to)
		if err == nil {
			continue
		}
		// Only one more is tried, because a server counts the rejections.
		if errors.Is(err, errMailRejected) && (i > 0 || len(r.route.To) > 1 && session.Reset() == nil && r.checkRecipient(session, r.route.To[1]) == nil) {
			return fmt.Errorf("%w; %w", err, errOthersAccepted)
		}
		return err
	}
	return nil
}

func (r mailer) checkRecipient(session *smtp.Client, to string) error {
	toPath := func(address string) string { return (&netmail.Address{Address: address}).String() }
	err := session.Mail(toPath(r.route.From))
	if err == nil {
		err = session.Rcpt(toPath(to))
	}
	if err == nil {
		err = session.Reset()
	}
	if err != nil {
		return fmt.Errorf("SMTP server %s: recipient %s: %w", r.route.Server, to, classifyResponse(err))
	}
	return nil
}

// classifyResponse marks the permanent rejections of RFC 5321 and RFC 4954.
func classifyResponse(err error) error {
	switch response, ok := errors.AsType[*textproto.Error](err); {
	case !ok || response.Code < 500:
		return err
	case strings.HasPrefix(response.Msg, "5.7.139 "), strings.HasPrefix(response.Msg, "5.7.30 "):
		return fmt.Errorf("%w; Microsoft 365 takes mail without a login, on port 25 of the domain's MX host: %w", errLoginRejected, err)
	case response.Code == 534 || response.Code == 535:
		return fmt.Errorf("%w: %w", errLoginRejected, err)
	}
	return fmt.Errorf("%w: %w", errMailRejected, err)
}

// connect returns a session whose connection is closed when ctx ends. The library ignores ctx once it
// is connected, and leaves the connection open after a failed login.
func (r mailer) connect(ctx context.Context) (*mail.Client, *smtp.Client, error) {
	host, _, err := net.SplitHostPort(r.route.Server)
	if err != nil {
		return nil, nil, err
	}
	hostName, err := os.Hostname()
	if err != nil {
		return nil, nil, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", r.route.Server)
	if err != nil {
		return nil, nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	config := &tls.Config{ServerName: host, RootCAs: systemroots.Load(), MinVersion: tls.VersionTLS12}
	dial := func(context.Context, string, string) (net.Conn, error) {
		if r.route.TLS == cairn.MailImplicitTLS {
			return tls.Client(conn, config), nil
		}
		return conn, nil
	}
	options := []mail.Option{
		mail.WithDialContextFunc(dial), mail.WithTLSConfig(config), mail.WithTimeout(attemptTimeout),
		mail.WithHELO(cmp.Or(r.route.EHLO, chooseEHLO(hostName, conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr()))),
	}
	if r.route.TLS != cairn.MailStartTLS {
		options = append(options, mail.WithTLSPolicy(mail.NoTLS))
	}
	if r.route.User != "" {
		options = append(options, mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin), mail.WithUsername(r.route.User), mail.WithPassword(r.password))
	}
	client, err := mail.NewClient(host, options...)
	if err != nil {
		return nil, nil, err
	}
	session, err := client.DialToSMTPClientWithContext(ctx)
	if err != nil && strings.Contains(err.Error(), "does not support STARTTLS") { // The library has no sentinel.
		err = errors.New("it offers no STARTTLS; to send without encryption, choose the TLS mode none, and no login")
	}
	return client, session, err
}

// chooseEHLO returns a fully qualified name or an address literal, as RFC 5321 requires in section
// 2.3.5. Debian's host names have no domain.
func chooseEHLO(hostName string, local netip.Addr) string {
	switch local = local.Unmap().WithZone(""); {
	case strings.Contains(hostName, ".") && !strings.HasSuffix(hostName, ".localdomain"):
		return hostName
	case local.Is6():
		return "[IPv6:" + local.String() + "]"
	}
	return "[" + local.String() + "]"
}

func (r mailer) compose(m *Message, to string) (*mail.Msg, error) {
	msg := mail.NewMsg(mail.WithNoDefaultUserAgent())
	msg.Subject(escapeEncodedWords(m.Subject))
	msg.SetDateWithValue(m.At)
	msg.SetMessageIDWithValue(m.ID + r.route.From[strings.LastIndexByte(r.route.From, '@'):])
	msg.SetGenHeader("Auto-Submitted", "auto-generated") // suppresses vacation replies (RFC 3834)
	msg.SetBodyString(mail.TypeTextPlain, m.text())
	return msg, errors.Join(msg.FromFormat("Cairn", r.route.From), msg.To(to))
}
