package systemtest

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/monitor"
)

// TestMetricsFollowPrometheusConventions checks that /metrics follows the Prometheus conventions,
// includes the metrics that operators monitor, and reveals share names only to authorized clients.
func TestMetricsFollowPrometheusConventions(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	_, err := c.Prepare()
	c.mustSucceed(err)
	restricted, err := c.Prepare()
	c.mustSucceed(err)
	config, err := os.ReadFile(restricted.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(restricted.File, append(config, "\n[metrics]\nallow = [\"192.0.2.1\"]\n"...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 3))
	s := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "64MiB", 3)
	files, err := s.dialActiveReplica(t.Context())
	c.mustSucceed(err)
	c.mustSucceed(files.Put(t.Context(), "file", bytes.NewReader(make([]byte, 3<<20)), 3<<20))

	open := c.Servers()[0]
	code, common := c.scrapeMetrics(open, false)
	if code != http.StatusOK || !strings.Contains(common, `cairn_pool_free_bytes{pool="n1/data"}`) || strings.Contains(common, "docs") {
		t.Errorf("without a certificate: %d, %s", code, common)
	}
	if code, text := c.scrapeMetrics(restricted, false); code != http.StatusForbidden || !strings.Contains(text, "metrics.allow") {
		t.Errorf("from an address that is not allowed: %d, %s", code, text)
	}
	var all string
	c.waitUntil(time.Minute, "all metrics", func(context.Context) (bool, error) {
		all = ""
		for _, server := range c.Servers() {
			code, text := c.scrapeMetrics(server, true)
			if code != http.StatusOK {
				return false, fmt.Errorf("%s: %d: %s", server.Name, code, text)
			}
			all += text
		}
		for _, want := range []string{
			`cairn_share_size_bytes\{project="default",resource="share/docs"\} 6.7108864e\+07`,
			`cairn_share_used_bytes\{project="default",resource="share/docs"\} 3.145728e\+06`,
			`cairn_replica_lag_seconds\{pool="n2/data",project="default",resource="share/docs"\} \d`,
			`cairn_pool_size_bytes\{pool="n3/data"\} 1.073741824e\+10`, `cairn_pool_promised_bytes\{pool="n3/data"\} 6.7108864e\+07`,
			`cairn_pool_promisable_bytes\{`, `cairn_pool_healthy\{pool="n2/data"\} 1`,
			`cairn_driver_call_duration_seconds_count\{outcome="ok",pool="n1/data",verb="create"\} 1`,
			`cairn_lease_margin_seconds [1-9]`, `cairn_failovers_total 0`,
		} {
			if !regexp.MustCompile(`(?m)^` + want).MatchString(all) {
				return false, fmt.Errorf("no line %s in\n%s", want, all)
			}
		}
		return true, nil
	})
	_, text := c.scrapeMetrics(open, true)
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	c.mustSucceed(err)
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	known := labelsByMetric(all)
	for _, file := range []struct{ name, unit string }{{"deploy/monitoring/alerts.yaml", "- alert:"}, {"deploy/monitoring/dashboard.json", `"id":`}, {"docs/operations/monitoring.md", "\n|"}} {
		content, err := os.ReadFile("../" + file.name)
		c.mustSucceed(err)
		for unit := range strings.SplitSeq(string(content), file.unit) {
			for _, unknown := range findUnknownMetrics(unit, known) {
				t.Errorf("%s: unknown metrics or labels %s in: %s", file.name, unknown, unit)
			}
		}
	}
}

// labelsByMetric returns the label names of every Cairn metric. It covers the metrics in the
// scraped text and the metrics that appear only during faults.
func labelsByMetric(scraped string) map[string][]string {
	known := make(map[string][]string)
	for _, line := range regexp.MustCompile(`(?m)^(cairn_\w+)(?:\{(.*)\})? `).FindAllStringSubmatch(scraped, -1) {
		known[line[1]] = nil
		for _, label := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(line[2], -1) {
			known[line[1]] = append(known[line[1]], label[1])
		}
	}
	rare := make(chan *prometheus.Desc, 100)
	monitor.NewShares(monitor.Node{}).Describe(rare)
	monitor.NewConditions(monitor.Node{}).Describe(rare)
	close(rare)
	for desc := range rare {
		parts := regexp.MustCompile(`fqName: "(\w+)".*variableLabels: \{([^}]*)\}`).FindStringSubmatch(desc.String())
		known[parts[1]] = strings.Split(parts[2], ",")
	}
	return known
}

// findUnknownMetrics returns the metrics that text mentions but Cairn does not export, and the
// labels in text that none of the mentioned metrics has.
func findUnknownMetrics(text string, known map[string][]string) (unknown []string) {
	has := []string{"instance", "job"}
	metrics := regexp.MustCompile(`cairn_\w+`).FindAllString(text, -1)
	for _, name := range metrics {
		labels, ok := known[name]
		if !ok {
			unknown = append(unknown, "metric "+name)
		}
		has = append(has, labels...)
	}
	if len(metrics) == 0 {
		return nil
	}
	for _, use := range regexp.MustCompile(`\{\{ ?(?:\$labels\.)?([a-z_]+)|by \(([^)]*)\)|([a-z_]+)(?:=~|!~|!=|=)\\?"`).FindAllStringSubmatch(text, -1) {
		for label := range strings.SplitSeq(use[1]+use[2]+use[3], ", ") {
			if !slices.Contains(has, label) {
				unknown = append(unknown, "label "+label)
			}
		}
	}
	return unknown
}

// scrapeMetrics fetches a server's /metrics, with the administrator's client certificate or with
// none.
func (c *cluster) scrapeMetrics(server *local.Server, asAdmin bool) (code int, text string) {
	c.t.Helper()
	admin, err := c.ClientConfig(server)
	c.mustSucceed(err)
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(admin.CA)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}}
	defer transport.CloseIdleConnections()
	if asAdmin {
		certificate, err := tls.X509KeyPair(admin.Certificate, admin.Key)
		c.mustSucceed(err)
		transport.TLSClientConfig.Certificates = []tls.Certificate{certificate}
	}
	request, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, "https://"+server.HTTPAddress()+"/metrics", nil)
	c.mustSucceed(err)
	response, err := transport.RoundTrip(request)
	c.mustSucceed(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	c.mustSucceed(err)
	return response.StatusCode, string(body)
}
