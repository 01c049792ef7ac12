package systemtest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestDocumentedPrometheusSetup follows docs/operations/monitoring.md, changing only the addresses,
// and starts a real Prometheus with the result. Prometheus must reach every node and detect a
// nearly full share.
func TestDocumentedPrometheusSetup(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"prometheus", "promtool"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is missing; run: apt-get install prometheus", program)
		}
	}
	c := startCluster(t, 2)
	docs := c.createShare("docs", "8MiB")
	c.putFile(docs, "file", make([]byte, 7900<<10))

	dir := t.TempDir()
	admin, err := c.ClientConfig()
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(filepath.Join(dir, "admin.toml"), admin.TOML(), 0o600))
	alerts, err := os.ReadFile("../deploy/monitoring/alerts.yaml")
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(filepath.Join(dir, "alerts.yaml"), alerts, 0o600))
	page, err := os.ReadFile("../docs/operations/monitoring.md")
	c.mustSucceed(err)
	var targets []string
	for _, server := range c.Servers() {
		targets = append(targets, fmt.Sprintf("%q", server.HTTPAddress()))
	}
	blocks := regexp.MustCompile("(?ms)^```(sh|yaml)\n(.*?)^```$").FindAllStringSubmatch(string(page), -1)
	if len(blocks) < 4 {
		t.Fatalf("the page has %d blocks", len(blocks))
	}
	for _, block := range blocks {
		if block[1] == "yaml" {
			config := regexp.MustCompile(`targets: \[.*\]`).ReplaceAllString(block[2], "targets: ["+strings.Join(targets, ", ")+"]")
			c.mustSucceed(os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte("global: {scrape_interval: 1s, evaluation_interval: 1s}\n"+config), 0o600))
			continue
		}
		runShell(t, dir, strings.Replace(block[2], "cp /usr/share/cairn/alerts.yaml .", ":", 1), "CAIRN_CONFIG=admin.toml")
	}
	c.awaitPrometheusAlert(dir, c.Servers()[0].Host+":19090", len(targets))
}

// awaitPrometheusAlert runs Prometheus until it has scraped all targets and raised an alert for the
// nearly full share. A pending alert suffices, because alerts fire only after 5 minutes.
func (c *cluster) awaitPrometheusAlert(dir, address string, targets int) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	var log bytes.Buffer
	server := exec.CommandContext(ctx, "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+address)
	server.Dir, server.Stdout, server.Stderr = dir, &log, &log
	c.mustSucceed(server.Start())
	defer func() {
		cancel()
		_ = server.Wait() // Wait returns an error because the process was killed.
		if c.t.Failed() {
			c.t.Logf("the log of Prometheus:\n%s", &log)
		}
	}()
	c.waitUntil(time.Minute, "Prometheus to see the share", func(ctx context.Context) (bool, error) {
		var up struct{ Data struct{ Result []any } }
		if err := getJSON(ctx, "http://"+address+"/api/v1/query?query=up==1", &up); err != nil || len(up.Data.Result) != targets {
			return false, fmt.Errorf("%d of %d nodes are reached: %w", len(up.Data.Result), targets, err)
		}
		var pending struct {
			Data struct {
				Alerts []struct{ Labels map[string]string }
			}
		}
		err := getJSON(ctx, "http://"+address+"/api/v1/alerts", &pending)
		for _, alert := range pending.Data.Alerts {
			if alert.Labels["alertname"] == "CairnShareFillsUp" && alert.Labels["resource"] == "share/docs" {
				return true, nil
			}
		}
		return false, fmt.Errorf("alerts: %v: %w", pending, err)
	})
}

// getJSON fetches a URL and decodes its JSON body.
func getJSON(ctx context.Context, url string, into any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, into)
}
