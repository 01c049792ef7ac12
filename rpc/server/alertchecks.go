package server

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Limits of an alert. Lengths are in bytes.
const (
	maxRecipients   = 16
	maxMailText     = 254
	maxMailPassword = 1 << 10
	maxAlertURL     = 2 << 10
)

// parseAlert validates a request and fills in its defaults. Its errors quote no secret.
func parseAlert(req *pb.AddAlertRequest) (row cairn.Alert, secrets seal.AlertSecrets, err error) {
	row.Name = req.GetName()
	secrets = seal.AlertSecrets{Password: req.GetPassword(), URL: cmp.Or(req.GetWebhookUrl(), req.GetHeartbeatUrl())}
	switch {
	case (req.GetMail() != nil) == (secrets.URL != "") || req.GetWebhookUrl() != "" && req.GetHeartbeatUrl() != "":
		err = errors.New("want exactly one of mail, a webhook and a heartbeat")
	case (secrets.Password == "") != (req.GetMail().GetUser() == ""):
		err = errors.New("a login needs both a user and a password")
	case !isLineOf(secrets.Password, maxMailPassword):
		err = fmt.Errorf("password: want one line of up to %d bytes", maxMailPassword)
	case req.GetFormat() != "" && req.GetWebhookUrl() == "":
		err = errors.New("only a webhook has a format")
	case req.GetMail() != nil:
		row.Kind = cairn.AlertMail
		row.Mail, err = parseMailRoute(req.GetMail())
	default:
		if row.Kind = cairn.AlertWebhook; req.GetHeartbeatUrl() != "" {
			row.Kind = cairn.AlertHeartbeat
		}
		row.Format = cairn.WebhookFormat(req.GetFormat())
		row.Host, err = parseAlertURL(secrets.URL, row.Format)
	}
	return row, secrets, err
}

func isLineOf(text string, maxBytes int) bool {
	return len(text) <= maxBytes && !strings.ContainsFunc(text, unicode.IsControl)
}

func parseAlertURL(text string, format cairn.WebhookFormat) (host string, _ error) {
	u, err := url.Parse(text)
	if err != nil || len(text) > maxAlertURL || u.Scheme != "https" && u.Scheme != "http" || !hasHostAndValidPort(u) {
		return "", fmt.Errorf("URL: want up to %d bytes with https:// or http:// and a host, such as https://hooks.example.com/cairn", maxAlertURL)
	}
	switch format {
	case "", cairn.WebhookSlack, cairn.WebhookTeams:
	case cairn.WebhookNtfy:
		if strings.Trim(u.Path, "/") == "" {
			return "", errors.New("URL: has no topic; want one such as https://ntfy.example.com/TOPIC")
		}
	default:
		return "", fmt.Errorf("format %s: want slack, teams or ntfy", quoteTruncated(string(format)))
	}
	return u.Host, nil
}

func hasHostAndValidPort(u *url.URL) bool {
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	return u.Hostname() != "" && (u.Port() == "" || err == nil && port > 0)
}

func isMailAddress(text string) bool {
	parsed, err := mail.ParseAddress(text)
	return err == nil && parsed.Address == text && isLineOf(text, maxMailText)
}

func isQualifiedName(name string) bool {
	labels := strings.Split(name, ".")
	return len(name) <= maxMailText && len(labels) > 1 && !slices.ContainsFunc(labels, func(label string) bool {
		return label == "" || strings.Trim(label, "-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz") != ""
	})
}

func parseMailRoute(m *pb.AlertMail) (route cairn.MailRoute, err error) {
	route = cairn.MailRoute{To: m.GetTo(), From: m.GetFrom(), User: m.GetUser(), EHLO: m.GetEhlo()}
	if len(route.To) == 0 || len(route.To) > maxRecipients {
		return route, fmt.Errorf("want 1 to %d recipients", maxRecipients)
	}
	// Many servers accept only the address of the login as the sender.
	if route.From == "" && isMailAddress(route.User) {
		route.From = route.User
	}
	route.From = cmp.Or(route.From, route.To[0])
	for _, address := range append([]string{route.From}, route.To...) {
		if !isMailAddress(address) {
			return route, fmt.Errorf("address %s: want up to %d bytes such as admin@example.com, without a name", quoteTruncated(address), maxMailText)
		}
	}
	switch route.Server, route.TLS, err = parseMailServer(m.GetServer(), cairn.MailTLS(m.GetTls())); {
	case !isLineOf(route.User, maxMailText):
		err = fmt.Errorf("user: want one line of up to %d bytes", maxMailText)
	case route.EHLO != "" && !isQualifiedName(route.EHLO):
		err = fmt.Errorf("EHLO name %s: want up to %d bytes with a domain, such as storage.example.com", quoteTruncated(route.EHLO), maxMailText)
	case route.User != "" && route.TLS == cairn.MailNoTLS:
		err = errors.New("a login without TLS would expose the password; choose starttls or implicit")
	}
	return route, err
}

func parseMailServer(server string, mode cairn.MailTLS) (string, cairn.MailTLS, error) {
	u, err := url.Parse("smtp://" + server)
	if err != nil || u.Host != server || len(server) > maxMailText || !hasHostAndValidPort(u) || strings.Contains(u.Hostname(), ":") && server[0] != '[' {
		return "", "", errors.New("SMTP server: want HOST or HOST:PORT, such as mail.example.com:587 or [2001:db8::1]:587")
	}
	ports := map[cairn.MailTLS]string{cairn.MailStartTLS: "587", cairn.MailImplicitTLS: "465", cairn.MailNoTLS: "25"}
	if mode == "" && u.Port() == ports[cairn.MailImplicitTLS] {
		mode = cairn.MailImplicitTLS
	}
	if mode = cmp.Or(mode, cairn.MailStartTLS); ports[mode] == "" {
		return "", "", fmt.Errorf("TLS %s: want starttls, implicit or none", quoteTruncated(string(mode)))
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), ports[mode])), mode, nil
}
