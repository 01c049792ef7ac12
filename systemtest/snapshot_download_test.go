package systemtest

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"

	"github.com/cairn-storage/cairn/chaos/local"
)

// consoleClient is an HTTP client with the administrator's session at one node's console.
type consoleClient struct {
	*cluster
	http *http.Client
	url  string
}

func (f *snapshotFiles) logInToConsole() consoleClient {
	f.t.Helper()
	ca, err := f.CA()
	f.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	jar, err := cookiejar.New(nil)
	f.mustSucceed(err)
	c := consoleClient{
		f.cluster, &http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}},
		"https://" + f.other.HTTPAddress() + "/console/",
	}
	link := f.runCLIAt([]*local.Server{f.other}, "user", "login")
	f.mustSucceed(errorIfFailed(link))
	_, token, _ := strings.Cut(strings.TrimSpace(link.stdout), "login=")
	if response := c.send(http.MethodPost, "session", "same-origin", fmt.Sprintf(`{"token": %q}`, token)); response.status != http.StatusOK {
		f.t.Fatalf("login: status %d", response.status)
	}
	return c
}

// consoleResponse is a response whose body is closed when the test ends.
type consoleResponse struct {
	status int
	header http.Header
	body   io.Reader
}

// send sends a request. site is the origin of the request, as browsers report it.
func (c consoleClient) send(method, path, site, body string) consoleResponse {
	c.t.Helper()
	request, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(body))
	c.mustSucceed(err)
	request.Header.Set("Sec-Fetch-Site", site)
	response, err := c.http.Do(request)
	c.mustSucceed(err)
	c.t.Cleanup(func() { response.Body.Close() })
	return consoleResponse{response.StatusCode, response.Header, response.Body}
}

func (c consoleClient) get(path, site string) consoleResponse {
	c.t.Helper()
	return c.send(http.MethodGet, path, site, "")
}

func (f *snapshotFiles) downloadPath(path string) string {
	return "download?" + url.Values{"snapshot": {f.snapshot}, "path": {path}}.Encode()
}

// expectInterrupted checks that the client can tell that it has received only a part of the file.
func (f *snapshotFiles) expectInterrupted(response consoleResponse) {
	f.t.Helper()
	if got, err := io.ReadAll(response.body); !errors.Is(err, io.ErrUnexpectedEOF) || !bytes.HasPrefix(f.big, got) {
		f.t.Errorf("interrupted download from the console: status %d, %d bytes, %v", response.status, len(got), err)
	}
}

func (f *snapshotFiles) testConsoleDownload() {
	console := f.logInToConsole()
	for _, test := range []struct {
		path, name string
		want       []byte
	}{{"big", "big", f.big}, {"empty", "empty", nil}, {"odd\xff", "odd_", []byte("odd")}} {
		response := console.get(f.downloadPath(test.path), "same-origin")
		if got, err := io.ReadAll(response.body); err != nil || !bytes.Equal(got, test.want) {
			f.t.Errorf("%q: status %d, %d bytes, %v", test.path, response.status, len(got), err)
		}
		for name, want := range map[string]string{
			"Content-Disposition": "attachment; filename=" + test.name, "Content-Type": "application/octet-stream", "Content-Length": fmt.Sprint(len(test.want)),
			"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox;", "Cache-Control": "no-store",
		} {
			if got := response.header.Get(name); !strings.HasPrefix(got, want) {
				f.t.Errorf("%q: %s is %q, want %q", test.path, name, got, want)
			}
		}
	}
	f.awaitAuditEntry(`user=admin .*via=console call=ReadSnapshotFile .*path=big .*outcome=ok`)

	expectError := func(path, site string, status int, want string) {
		f.t.Helper()
		response := console.get(f.downloadPath(path), site)
		got, err := io.ReadAll(response.body)
		isText := strings.HasPrefix(response.header.Get("Content-Type"), "text/plain") && response.header.Get("Content-Disposition") == ""
		if err != nil || response.status != status || !isText || !strings.Contains(string(got), want) {
			f.t.Errorf("%q from %s: status %d, %v, %.200q, %v; want %d, %q", path, site, response.status, response.header, got, err, status, want)
		}
	}
	expectError("missing", "same-origin", http.StatusNotFound, "not found")
	expectError("big\x00", "same-origin", http.StatusBadRequest, "NUL")
	expectError("big", "cross-site", http.StatusUnauthorized, "log in")
	expectError("big", "same-site", http.StatusUnauthorized, "log in")
	console.send(http.MethodDelete, "session", "same-origin", "")
	expectError("big", "same-origin", http.StatusUnauthorized, "log in")
}
