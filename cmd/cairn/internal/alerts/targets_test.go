package alerts

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"mime"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
	"github.com/cairn-storage/cairn/internal/testkit/smtptest"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

// newTarget returns the function that the service uses for a row.
func newTarget(t *testing.T, row cairn.Alert, secrets seal.AlertSecrets) sendFunc {
	s := newTestService()
	s.Key = seal.Key(strings.Repeat("k", 32))
	var err error
	if row.SealedSecrets, err = s.Key.SealAlert(row.Name, secrets); err != nil {
		t.Fatal(err)
	}
	return s.newSendFunc(&row)
}

func TestNewCAIsTrustedWithoutRestart(t *testing.T) {
	// All these servers have the certificate of httptest.
	web := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	web.Config.ErrorLog = log.New(io.Discard, "", 0)
	web.StartTLS()
	defer web.Close()
	startTLS, implicit := smtptest.Start(t, cairn.MailStartTLS), smtptest.Start(t, cairn.MailImplicitTLS)
	secrets := seal.AlertSecrets{Password: smtptest.Password, URL: web.URL + "/token", SigningSecret: "whsec_c2VjcmV0"}
	for name, row := range map[string]cairn.Alert{
		"STARTTLS":     {Kind: cairn.AlertMail, Mail: newTestMailer(startTLS, cairn.MailStartTLS).route},
		"implicit TLS": {Kind: cairn.AlertMail, Mail: newTestMailer(implicit, cairn.MailImplicitTLS).route},
		"webhook":      {Kind: cairn.AlertWebhook},
		"Slack":        {Kind: cairn.AlertWebhook, Format: cairn.WebhookSlack},
		"heartbeat":    {Kind: cairn.AlertHeartbeat},
	} {
		t.Run(name, func(t *testing.T) {
			dir, send := t.TempDir(), newTarget(t, row, secrets)
			t.Setenv("SSL_CERT_DIR", dir)
			err := send.attempt(t.Context(), newTestService().newMessage(kindTest))
			if text := fmt.Sprint(err); !strings.Contains(text, "add its CA") || strings.Contains(text, "token") {
				t.Fatalf("got %v, want an unknown authority and no URL", err)
			}
			if err := os.Symlink(startTLS.PEMFile, filepath.Join(dir, "company.pem")); err != nil {
				t.Fatal(err)
			}
			if err := send.attempt(t.Context(), newTestService().newMessage(kindTest)); err != nil {
				t.Error(err)
			}
		})
	}
}

// post returns the request that a receiver gets for shares with these messages.
func post(t *testing.T, format cairn.WebhookFormat, messages ...string) (header http.Header, body string) {
	var conditions []cairn.Condition
	for i, message := range messages {
		c := shareCondition(fmt.Sprint("docs", i), cairn.HealthAtRisk, cairn.Reason(fmt.Sprint("reason", i)))
		c.Message = message
		conditions = append(conditions, c)
	}
	started, worst := groupConditions(conditions, nil)
	m := newTestService().describeUpdate(update{started: started}, Health{Level: cairn.HealthAtRisk}, worst)
	m.At = time.Unix(0, 0)
	requests := make(chan http.Header, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		data, err := io.ReadAll(r.Body)
		if err != nil || r.Method != http.MethodPost {
			t.Errorf("method %s, error %v", r.Method, err)
		}
		body = string(data)
		requests <- r.Header
	}))
	defer receiver.Close()
	if err := newTarget(t, cairn.Alert{Kind: cairn.AlertWebhook, Format: format}, seal.AlertSecrets{URL: receiver.URL}).attempt(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	header = <-requests
	return header, body
}

func TestFormatsKeepUsersTextAsText(t *testing.T) {
	const text = "<!channel> @here *ü* [a](https://example.com) {{DATE(x)}} =?utf-8?q?x?=\nX-Click: x"
	for _, format := range []cairn.WebhookFormat{cairn.WebhookSlack, cairn.WebhookTeams, cairn.WebhookNtfy} {
		t.Run(string(format), func(t *testing.T) {
			header, body := post(t, format, text)
			var got strings.Builder
			for _, name := range []string{"Content-Type", "X-Title", "X-Priority"} {
				value, err := new(mime.WordDecoder).DecodeHeader(header.Get(name))
				if err != nil {
					t.Fatal(err)
				} else if value != "" {
					fmt.Fprintf(&got, "%s: %s\n", name, value)
				}
			}
			if document := any(nil); json.Unmarshal([]byte(body), &document) == nil {
				encoder := json.NewEncoder(&got)
				encoder.SetEscapeHTML(false)
				encoder.SetIndent("", " ")
				if err := encoder.Encode(document); err != nil {
					t.Fatal(err)
				}
			} else {
				fmt.Fprintln(&got, body)
			}
			golden := filepath.Join("testdata", string(format)+".txt")
			if *rewrite {
				if err := os.WriteFile(golden, []byte(got.String()), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if want, err := os.ReadFile(golden); err != nil || string(want) != got.String() {
				t.Errorf("%s differs (%v); got:\n%s", golden, err, &got)
			}
		})
	}
}

func TestFormatsFitTheirLimits(t *testing.T) {
	for name, text := range map[string]string{"letters": "a", "escaped": "&", "multibyte": "😀", "links": "://"} {
		var messages []string
		for range 100 {
			messages = append(messages, strings.Repeat(text, maxText))
		}
		_, body := post(t, cairn.WebhookSlack, messages...)
		var slack struct {
			Blocks []struct{ Text struct{ Text string } }
		}
		if err := json.Unmarshal([]byte(body), &slack); err != nil {
			t.Fatal(err)
		}
		_, teams := post(t, cairn.WebhookTeams, messages...)
		header, ntfy := post(t, cairn.WebhookNtfy, messages...)
		for part, test := range map[string]struct {
			text, want string
			limit      int
		}{
			"Slack's header":  {slack.Blocks[0].Text.Text, "at risk", 150},
			"Slack's section": {slack.Blocks[1].Text.Text, omitted, 3000},
			"Teams' request":  {teams, omitted, 28000 / 2},
			"ntfy's title":    {header.Get("X-Title"), "", 1024},
			"ntfy's message":  {ntfy, omitted, 4095},
		} {
			if len(test.text) > test.limit || !utf8.ValidString(test.text) || !strings.Contains(test.text, test.want) {
				t.Errorf("%s: %s has %d bytes, want at most %d with %q:\n%s", name, part, len(test.text), test.limit, test.want, test.text)
			}
		}
	}
}
