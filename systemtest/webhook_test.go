package systemtest

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
)

// TestWebhookGetsEventsDespiteFailures checks that a webhook receives signed events, even across
// receiver errors and server restarts.
func TestWebhookGetsEventsDespiteFailures(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Servers()[0]
	const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYqr"
	verifier, err := standardwebhooks.NewWebhook(secret)
	c.mustSucceed(err)
	received, failOnce := make(chan string, 100), make(chan bool, 1)
	failOnce <- true // Fail the first delivery only.
	seen := map[string]bool{}
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var message struct {
			Type string
			Data struct{ Resource string }
		}
		body, err := io.ReadAll(r.Body)
		if err != nil || verifier.Verify(body, r.Header) != nil || json.Unmarshal(body, &message) != nil {
			t.Errorf("%v, or invalid signature: %s", err, body)
		}
		select {
		case <-failOnce:
			w.WriteHeader(http.StatusBadGateway)
		default:
			// Ignore duplicates, because a killed server may send an event again.
			if id := r.Header.Get(standardwebhooks.HeaderWebhookID); !seen[id] {
				seen[id] = true
				received <- message.Type + " " + message.Data.Resource
			}
		}
	}))
	defer receiver.Close()
	file := filepath.Join(t.TempDir(), "secret")
	// Some editors save files with a byte order mark and CRLF.
	c.mustSucceed(os.WriteFile(file, []byte("\ufeff"+secret+"\r\n"), 0o600))
	page, err := os.ReadFile("../docs/operations/monitoring.md")
	c.mustSucceed(err)
	section := regexp.MustCompile("(?ms)^```toml\n(.*?)^```$").FindSubmatch(page)
	ours := strings.NewReplacer("https://hooks.example.com/cairn", receiver.URL, "/etc/cairn/webhook.secret", file, `"health.changed", `, "", "share.failover", "share.created")
	config, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, append(config, ours.Replace(string(section[1]))...), 0o600))
	expect := func(want string) {
		t.Helper()
		select {
		case got := <-received:
			if got != want {
				t.Errorf("the receiver got %q, want %q", got, want)
			}
		case <-time.After(time.Minute):
			t.Fatalf("the receiver did not get %q; the server's last log line is: %s", want, server.LastLine())
		}
	}
	c.mustSucceed(server.Kill())
	c.mustSucceed(server.Start())
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	c.mustRun(nil, "share", "create", "media", "--size", "1GiB")
	expect("share.created share/docs")
	expect("share.created share/media")
	if strings.Contains(server.LastLine(), receiver.URL) {
		t.Error("the log contains the webhook URL, which may be secret")
	}
	c.mustSucceed(server.Kill())
	c.mustSucceed(server.Start())
	c.mustRun(nil, "share", "create", "mail", "--size", "1GiB")
	expect("share.created share/mail")
}
