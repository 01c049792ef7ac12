package systemtest

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/smtptest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestAlertsSurviveElectionsAndPowerCuts expects each start and end in exactly one mail.
func TestAlertsSurviveElectionsAndPowerCuts(t *testing.T) {
	t.Parallel()
	smtp := smtptest.Start(t, cairn.MailNoTLS)
	c := startCluster(t, 3)
	expect := func(heading, text string) {
		t.Helper()
		for start := time.Now(); ; {
			m := smtp.Next(t)
			t.Logf("after %s: %s\n%s", time.Since(start), m.Headers["Subject"], m.Body)
			news, _, _ := strings.Cut(m.Body, "Ongoing:")
			if _, section, _ := strings.Cut(news, heading); strings.Contains(section, text) {
				return
			}
			// A nearly full disk of the test machine causes other mails.
			if strings.Contains(news, "is down") || strings.Contains(news, "cannot reach a leader") {
				t.Fatalf("want %q under %q", text, heading)
			}
		}
	}
	c.mustRun(nil, "alert", "add", "ops", "--mail", "ann@example.com", "--smtp", smtp.Address, "--tls", "none")
	expect("", "This is a test")
	dead := c.leaderServer()
	others := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *local.Server) bool { return s == dead })
	c.mustSucceed(dead.Kill())
	expect("New:", "node "+dead.Name+" is down")
	// The leader records a mail just after it has sent it, and these calls take longer than that.
	c.mustRun(nil, "alert", "test", "ops")
	expect("", "This is a test")
	c.mustRun(nil, "project", "create", "web")

	c.mustSucceed(others[0].Kill())
	c.mustSucceed(others[1].Kill())
	c.mustSucceed(others[0].Start())
	missing := []string{dead.Name, others[1].Name}
	slices.Sort(missing)
	expect("New:", "no response from "+missing[0])
	c.expectCLIOutput([]string{"status"}, "is unavailable", missing[0], missing[1])
	c.mustSucceed(others[1].Start())
	expect("Ended:", "cannot reach a leader")
	c.mustSucceed(dead.Start())
	expect("Ended:", "node "+dead.Name+" is down")
}

// TestFailingAlertReachesOtherTargets also checks the signature, and that URLs stay secret.
func TestFailingAlertReachesOtherTargets(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	type post struct {
		header http.Header
		body   []byte
	}
	posts, routes := make(chan post, 100), http.NewServeMux()
	routes.HandleFunc("POST /token1", func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			posts <- post{r.Header, body}
		}
	})
	receiver := httptest.NewServer(routes)
	defer receiver.Close()
	added := &cairnv1.AddAlertResponse{}
	c.mustRun(added, "alert", "add", "pager", "--webhook", receiver.URL+"/token0", "--no-test")
	c.expectOutput("alert test pager", exitPrecondition, "404")
	c.awaitOutput("alert list", "pager .* failing")
	c.mustRun(nil, "alert", "add", "pager", "--webhook", receiver.URL+"/token1")
	c.awaitOutput("alert list", "pager .* active")
	operator := t.TempDir() + "/olga.toml"
	c.mustRun(nil, "user", "create", "olga", "--role", "operator", "--out", operator)
	if o := runCLIAs(t.Context(), operator, "export", "--project", "*"); o.code != 0 || !strings.Contains(o.stderr, "omits the alerts (pager)") {
		t.Errorf("export: exit %d: %s", o.code, o.stderr)
	}
	verifier, err := standardwebhooks.NewWebhook(added.GetSigningSecret())
	c.mustSucceed(err)
	if o := c.runCLI("alert", "add", "watchdog", "--heartbeat", receiver.URL+"/token2"); o.code == 0 || !strings.Contains(o.stderr, "404") {
		t.Errorf("the test of a wrong URL: exit code %d: %s", o.code, o.stderr)
	}
	var p post
	for !strings.Contains(string(p.body), `"reason":"alert_failing"`) {
		select {
		case p = <-posts:
			c.mustSucceed(verifier.Verify(p.body, p.header))
		case <-time.After(3 * time.Minute):
			t.Fatal("the failing heartbeat was not posted")
		}
	}
	if o := c.runCLI("alert", "list", "-o", "json"); !strings.Contains(o.stdout, "404") || strings.Contains(o.stdout+string(p.body), "/token") {
		t.Errorf("want the failure, but no URL: %s\n%s", o.stdout, p.body)
	}
	c.mustRun(nil, "alert", "remove", "watchdog")
	c.waitUntil(time.Minute, "the condition to end", func(context.Context) (bool, error) {
		o := c.runCLI("status")
		return o.stdout != "" && !strings.Contains(o.stdout, "watchdog"), nil
	})
}

// TestAlertChangesItsFormat replaces a webhook of Slack, whose URL is in a file, with a signed one.
func TestAlertChangesItsFormat(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	bodies := make(chan string, 100)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil && r.URL.Path == "/token" && strings.Contains(string(body), "test of alert") {
			bodies <- string(body)
		}
	}))
	defer receiver.Close()
	file := t.TempDir() + "/url"
	c.mustSucceed(os.WriteFile(file, []byte(receiver.URL+"/token\n"), 0o600))
	for _, test := range []struct{ format, want string }{{"slack", `"plain_text"`}, {"", `"health.test"`}} {
		added := &cairnv1.AddAlertResponse{}
		c.mustRun(added, "alert", "add", "chat", "--webhook-file", file, "--format", test.format)
		if len(bodies) != 1 || !strings.Contains(<-bodies, test.want) || (added.GetSigningSecret() == "") != (test.format != "") {
			t.Errorf("format %q: want one test with %s, and a secret only without a format; got %v", test.format, test.want, added)
		}
	}
	if o := c.runCLI("alert", "add", "chat", "--webhook-file", receiver.URL+"/token"); o.code == 0 || strings.Contains(o.stderr, "/token") {
		t.Errorf("a URL in place of the file: exit code %d: %s", o.code, o.stderr)
	}
}
