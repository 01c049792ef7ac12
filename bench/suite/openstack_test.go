package suite

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	manilaClients   = 32
	manilaCreations = 1000
)

// manilaClient calls Manila's API on the leader.
type manilaClient struct {
	http       *http.Client
	url, token string
}

func (c *manilaClient) call(ctx context.Context, method, path, body string) (http.Header, []byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.url+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	request.Header = http.Header{"X-Auth-Token": {c.token}, "X-Openstack-Manila-Api-Version": {"2.73"}}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && (response.StatusCode >= 300 || bytes.Contains(text, []byte(`"status":"error"`))) {
		err = fmt.Errorf("%s %s: %s: %.500s", method, path, response.Status, text)
	}
	return response.Header, text, err
}

func newManilaClient(b *testing.B, p *inProcessCluster) *manilaClient {
	b.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(p.admin.CA)
	c := &manilaClient{http: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: manilaClients}}}
	b.Cleanup(c.http.CloseIdleConnections)
	for i, server := range p.perServer {
		if server == p.leaderClient() {
			c.url = "https://" + p.configs[i].HTTP
		}
	}
	_, err := p.anyServer.Accounts().SetPassword(b.Context(), &cairnv1.SetPasswordRequest{Password: "benchmark"})
	mustSucceed(b, err)
	header, _, err := c.call(b.Context(), http.MethodPost, "/identity/v3/auth/tokens",
		`{"auth": {"identity": {"methods": ["password"], "password": {"user": {"id": "admin", "password": "benchmark"}}}, "scope": {"project": {"id": "default"}}}}`)
	mustSucceed(b, err)
	c.token = header.Get("X-Subject-Token")
	return c
}

// benchManila compares creations through Manila's API with those through gRPC, and measures a
// detailed list.
func (r *report) benchManila(b *testing.B) {
	cluster := newInProcessCluster(b, tempDir(b, "cluster"))
	manila := newManilaClient(b, cluster)
	create := func(ctx context.Context, n int) error {
		_, _, err := manila.call(ctx, http.MethodPost, "/share/v2/shares", fmt.Sprintf(`{"share": {"name": "share %d", "size": 1, "share_proto": "WEBDAV", "share_type": %q}}`, n, shareType))
		return err
	}
	samples := measureInterleaved(b, manilaClients, manilaCreations, func() { cluster.deleteSharesExcept("") },
		func(round int) func(context.Context, int) error {
			return newCreateShareCall(cluster.leaderClient(), fmt.Sprintf("grpc%d", round))
		}, newConstantWorkload(create))
	title := "Manila's API, committed creation, " + formatClientCount(manilaClients)
	ratio := compareRates(title, samples[1], "gRPC", samples[0])
	ratio.goal = goalAtLeast(0.7)
	r.addRow(ratio)
	r.addRow(row{title: title, figures: mapToFloats(samples[1], func(s sample) float64 { return s.perSecond }), unit: "per second", goal: goalAtLeast(500)})

	cluster.deleteSharesExcept("")
	_, err := runLoad(b.Context(), manilaClients, manilaCreations, create)
	mustSucceed(b, err)
	var list []byte
	readList := func(ctx context.Context, _ int) (err error) {
		_, list, err = manila.call(ctx, http.MethodGet, "/share/v2/shares/detail", "")
		return err
	}
	cluster.waitUntil("the shares to be available", func(ctx context.Context) (bool, error) {
		err := readList(ctx, 0)
		return bytes.Count(list, []byte(`"status":"available"`)) == manilaCreations, err
	})
	r.addRow(row{title: "Manila's API, detailed list of 1,000 shares", unit: "ms", goal: goalAtMost(100), figures: measureRounds(func() float64 {
		result, err := runLoad(b.Context(), 1, 9, readList)
		mustSucceed(b, err)
		return toMilliseconds(result.p50)
	})})
}
