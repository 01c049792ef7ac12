package alerts

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/wneessen/go-mail"

	"github.com/cairn-storage/cairn"
)

// mailer sends messages through an SMTP server.
type mailer struct {
	route    cairn.MailRoute
	password string
	roots    *x509.CertPool // nil means those of the system
}

// send implements sendFunc.
func (r mailer) send(ctx context.Context, m *Message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client, err := r.newClient(ctx)
	if err == nil {
		err = client.DialWithContext(ctx)
	}
	if err != nil {
		return fmt.Errorf("SMTP server %s: %w", r.route.Server, err)
	}
	defer client.Close() // An error of QUIT does not undo the delivery.
	if m == nil {
		return nil
	}
	// Each recipient gets a separate mail, because one rejected address would cancel it for all.
	var failures error
	for _, to := range r.route.To {
		if m.accepted[to] {
			continue
		}
		msg, err := r.compose(m, to)
		if err == nil {
			err = client.Send(msg)
		}
		if msg.IsDelivered() {
			m.accepted[to] = true
		} else {
			failures = errors.Join(failures, fmt.Errorf("mail to %s: %w", to, err))
		}
	}
	return failures
}

// newClient returns a client whose connection is closed when ctx ends. The library ignores ctx once it
// is connected, and leaves the connection open after a failed login.
func (r mailer) newClient(ctx context.Context) (*mail.Client, error) {
	host, _, err := net.SplitHostPort(r.route.Server)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{ServerName: host, RootCAs: r.roots, MinVersion: tls.VersionTLS12}
	dial := func(context.Context, string, string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", r.route.Server)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		if r.route.TLS == cairn.MailImplicitTLS {
			return tls.Client(conn, config), nil
		}
		return conn, nil
	}
	options := []mail.Option{mail.WithDialContextFunc(dial), mail.WithTLSConfig(config), mail.WithTimeout(attemptTimeout)}
	if r.route.TLS != cairn.MailStartTLS {
		options = append(options, mail.WithTLSPolicy(mail.NoTLS))
	}
	if r.route.User != "" {
		options = append(options, mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin), mail.WithUsername(r.route.User), mail.WithPassword(r.password))
	}
	return mail.NewClient(host, options...)
}

func (r mailer) compose(m *Message, to string) (*mail.Msg, error) {
	msg := mail.NewMsg(mail.WithNoDefaultUserAgent())
	// A mail program would decode "=?" as the start of an encoded word (RFC 2047).
	msg.Subject(strings.ReplaceAll(m.Subject, "=?", "= ?"))
	msg.SetDateWithValue(m.At)
	msg.SetMessageIDWithValue(m.ID + r.route.From[strings.LastIndexByte(r.route.From, '@'):])
	msg.SetGenHeader("Auto-Submitted", "auto-generated") // suppresses vacation replies (RFC 3834)
	msg.SetBodyString(mail.TypeTextPlain, m.text())
	return msg, errors.Join(msg.FromFormat("Cairn", r.route.From), msg.To(to))
}
