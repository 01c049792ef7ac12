package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestAlertDefaultsAndLimits(t *testing.T) {
	type request = pb.AddAlertRequest
	for name, test := range map[string]struct {
		edit func(*request)
		want string
	}{
		"defaults":            {func(*request) {}, "a@example.com mail:587 starttls"},
		"port 465":            {func(r *request) { r.Mail.Server = "[::1]:465" }, "[::1]:465 implicit"},
		"no TLS":              {func(r *request) { r.Mail.Tls = "none" }, "mail:25 none"},
		"user is the sender":  {func(r *request) { r.Mail.User, r.Password = "b@example.com", "secret" }, "b@example.com mail:587"},
		"login without TLS":   {func(r *request) { r.Mail.User, r.Password, r.Mail.Tls = "b", "secret", "none" }, "would expose"},
		"no user":             {func(r *request) { r.Password = "secret" }, "needs both"},
		"long password":       {func(r *request) { r.Mail.User, r.Password = "b", strings.Repeat("secret", 200) }, "1024 bytes"},
		"line in an address":  {func(r *request) { r.Mail.From = "a@example.com\r\nBcc: b@example.com" }, "without a name"},
		"many recipients":     {func(r *request) { r.Mail.To = slices.Repeat(r.Mail.To, 17) }, "1 to 16"},
		"URL as the server":   {func(r *request) { r.Mail.Server = "smtp://b:secret@mail" }, "want HOST"},
		"port out of range":   {func(r *request) { r.Mail.Server = "mail:65536" }, "want HOST"},
		"unknown mode":        {func(r *request) { r.Mail.Tls = "ssl" }, "want starttls"},
		"two kinds":           {func(r *request) { r.WebhookUrl = "https://example.com" }, "exactly one"},
		"no kind":             {func(r *request) { r.Mail = nil }, "exactly one"},
		"heartbeat":           {func(r *request) { r.Mail, r.HeartbeatUrl = nil, "https://b:secret@example.com/secret" }, " example.com "},
		"EHLO name":           {func(r *request) { r.Mail.Ehlo = "n1.example.com" }, " n1.example.com}"},
		"EHLO without domain": {func(r *request) { r.Mail.Ehlo = "n1" }, "with a domain"},
		"line in EHLO":        {func(r *request) { r.Mail.Ehlo = "n1.example\r\nQUIT" }, "with a domain"},
		"format":              {func(r *request) { r.Mail, r.WebhookUrl, r.Format = nil, "https://example.com/secret", "teams" }, "teams}"},
		"unknown format":      {func(r *request) { r.Mail, r.WebhookUrl, r.Format = nil, "https://example.com/secret", "irc" }, "want slack"},
		"format of mail":      {func(r *request) { r.Format = "slack" }, "only a webhook"},
		"no topic":            {func(r *request) { r.Mail, r.WebhookUrl, r.Format = nil, "https://example.com/?auth=secret", "ntfy" }, "no topic"},
		"no scheme":           {func(r *request) { r.Mail, r.WebhookUrl = nil, "example.com/secret" }, "URL: want"},
		"long URL":            {func(r *request) { r.Mail, r.WebhookUrl = nil, "https://example.com/"+strings.Repeat("a", maxAlertURL) }, "URL: want"},
	} {
		req := &request{Name: "ops", Mail: &pb.AlertMail{To: []string{"a@example.com"}, Server: "mail"}}
		test.edit(req)
		row, _, err := parseAlert(req)
		got := fmt.Sprint(row)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, test.want) || strings.Contains(got, "secret") {
			t.Errorf("%s: got %q, want %q and no secret", name, got, test.want)
		}
	}
}
