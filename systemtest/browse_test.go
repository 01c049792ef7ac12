package systemtest

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestBrowseSharesByName checks that on any node a client can list and use, by project and name,
// the shares that it may read. Other clients must not learn the names of those shares.
func TestBrowseSharesByName(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	docs, other := c.createShare("docs", "1GiB"), c.createShare("other", "1GiB")
	c.putFile(docs, "file", []byte("old"))
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", "docs", "user", "ann", "rw")
	password := access.GetPassword().GetPassword()
	ca, err := c.CA()
	c.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}, Timeout: 10 * time.Second}
	defer client.CloseIdleConnections()
	send := func(url, method, user, password string) (int, string) {
		t.Helper()
		request, err := http.NewRequestWithContext(t.Context(), method, url, nil)
		c.mustSucceed(err)
		request.Header.Set("Depth", "1")
		if user != "" {
			request.SetBasicAuth(user, password)
		}
		response, err := client.Do(request)
		c.mustSucceed(err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		c.mustSucceed(err)
		return response.StatusCode, string(text)
	}
	defer func() {
		log, err := os.ReadFile(c.Servers()[0].Log)
		if err != nil || !regexp.MustCompile(`msg=audit .*user=guess .*call=PROPFIND outcome=Unauthenticated`).Match(log) {
			t.Errorf("the audit log lacks the failed login (%v)", err)
		}
	}()
	for _, server := range c.Servers() {
		top := "https://" + server.HTTPAddress()
		if status, _ := send(top+"/", "OPTIONS", "", ""); status != http.StatusOK {
			t.Errorf("OPTIONS without credentials: %d", status)
		}
		for path, want := range map[string]string{"/": "/files/", "/files": "/files/default/", "/files/default/": "/files/default/docs/", "/shares": "/shares/" + docs.GetId() + "/"} {
			status, text := send(top+path, "PROPFIND", "ann", password)
			if status != http.StatusMultiStatus || !strings.Contains(text, "<D:href>"+want+"</D:href>") || strings.Contains(text, "other") || strings.Contains(text, other.GetId()) {
				t.Errorf("%s%s: %d %s, want only %s", top, path, status, text, want)
			}
		}
		for _, path := range []string{"/", "/files/default/", "/files/default/docs/", "/files/default/no-such-share/"} {
			for _, wrong := range []string{"", "guess"} {
				if status, text := send(top+path, "PROPFIND", wrong, wrong); status != http.StatusUnauthorized {
					t.Errorf("%s%s with wrong or no credentials: %d %s", top, path, status, text)
				}
			}
		}
		files, err := dav.New(dav.Config{URL: top + "/files/default/docs/", CA: ca, User: "ann", Password: password, Connections: 1, Timeout: 10 * time.Second})
		c.mustSucceed(err)
		name := "by-" + server.Name
		c.mustSucceed(files.Put(t.Context(), name, strings.NewReader("new"), 3))
		c.mustSucceed(files.Move(t.Context(), name, name+"-moved"))
		if list, err := files.List(t.Context()); err != nil || len(list.Files) < 2 {
			t.Errorf("%v, %v", list, err)
		}
		if got := c.getFile(docs, name+"-moved"); string(got) != "new" {
			t.Errorf("%s has unexpected content %q", name, got)
		}
		files.Close()
	}
}
