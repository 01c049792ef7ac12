package browser

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/chromedp/chromedp"
)

// silentWriter is a proxy's buffer that never fills: only the headers reach the browser.
type silentWriter struct{ http.ResponseWriter }

func (silentWriter) Write(data []byte) (int, error) { return len(data), nil }
func (w silentWriter) Unwrap() http.ResponseWriter  { return w.ResponseWriter }

// startProxy publishes the node. fault selects what happens to the stream of live updates.
func (s *consoleFixture) startProxy(fault *atomic.Value) *httptest.Server {
	ca, err := s.cluster.CA()
	s.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: s.node.HTTPAddress()})
	proxy.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	proxy.ModifyResponse = func(response *http.Response) error {
		if response.Header.Get("Content-Type") == "text/event-stream" && response.Header.Get("X-Accel-Buffering") != "no" {
			s.t.Error("the stream does not turn off the buffering of nginx")
		}
		return nil
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch isLive := r.URL.Path == "/console/live"; {
		case isLive && fault.Load() == "buffer":
			proxy.ServeHTTP(silentWriter{w}, r)
		case isLive && fault.Load() == "reject":
			w.WriteHeader(http.StatusForbidden)
		default:
			proxy.ServeHTTP(w, r)
		}
	}))
	server.Config.ErrorLog = proxy.ErrorLog // The browser cancels handshakes with an unknown CA.
	server.StartTLS()
	return server
}

// testBehindProxy checks that a page reports why it gets no data, and recovers by itself.
func (s *consoleFixture) testBehindProxy() {
	var fault atomic.Value
	proxy := s.startProxy(&fault)
	defer proxy.Close()
	defer proxy.CloseClientConnections()
	s.allowConsoleErrors("status of 403")
	defer s.allowConsoleErrors()
	s.openURL(strings.Replace(s.createLoginLink(), s.nodeURL(""), proxy.URL, 1))
	s.awaitText("main", "Healthy")

	// Long timers expire early, so that the test does not wait for 20 s.
	runActionForResult(s.page, chromedp.Evaluate[bool](`(real => (window.setTimeout = (run, delay, ...args) => real(run, Math.min(delay, 2000), ...args), true))(setTimeout)`))
	fault.Store("buffer")
	s.goToPage("pools")
	s.awaitText("#connection", "Live updates do not arrive", "must not buffer")
	s.saveScreenshot("proxy")
	fault.Store("reject")
	s.awaitText("#connection", "status 403")
	fault.Store("")
	s.awaitText("main", "3 pools")
	s.awaitScript(`document.getElementById('connection').hidden`)
	s.runActions(chromedp.Navigate("about:blank"))
}
