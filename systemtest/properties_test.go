package systemtest

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// TestPromotionKeepsETagsAndProperties checks that a file keeps its entity tag and its WebDAV
// properties after a promotion, so that clients need not download it again.
func TestPromotionKeepsETagsAndProperties(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	s := c.createReplicatedShare("docs", 2)
	ca, err := c.CA()
	c.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}, Timeout: 20 * time.Second}
	defer client.CloseIdleConnections()
	send := func(method, body string) (tag, text string) {
		t.Helper()
		request, err := http.NewRequestWithContext(t.Context(), method, "https://"+c.Servers()[0].HTTPAddress()+"/files/default/docs/file", strings.NewReader(body))
		c.mustSucceed(err)
		request.SetBasicAuth("tester", s.password)
		response, err := client.Do(request)
		c.mustSucceed(err)
		defer response.Body.Close()
		all, err := io.ReadAll(response.Body)
		if err != nil || response.StatusCode >= 300 {
			t.Fatalf("%s: %d %s, %v", method, response.StatusCode, all, err)
		}
		return response.Header.Get("ETag"), string(all)
	}
	before, _ := send("PUT", "content")
	for _, colour := range []string{"red", "blue"} { // In the second round, the standby already has the file.
		send("PROPPATCH", `<D:propertyupdate xmlns:D="DAV:"><D:set><D:prop><x:colour xmlns:x="urn:x">`+colour+`</x:colour></D:prop></D:set></D:propertyupdate>`)
		c.mustRun(nil, "share", "promote", "docs")
		after, text := send("GET", "")
		if after != before || text != "content" {
			t.Errorf("the file has entity tag %s and %q, want %s", after, text, before)
		}
		if _, list := send("PROPFIND", ""); !strings.Contains(list, "colour") || !strings.Contains(list, ">"+colour+"<") {
			t.Errorf("the property is not %s: %s", colour, list)
		}
		s.awaitReplicasInSync(2)
	}
}
