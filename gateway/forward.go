package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// continueTimeout is how long the gateway waits for "100 Continue" before it sends the body
	// anyway. Withholding the body allows a rejected request to be retried on another node.
	continueTimeout = 5 * time.Second
	// idleTimeout and maxIdlePerNode limit idle connections. The remote node closes them after two
	// minutes.
	idleTimeout    = 30 * time.Second
	maxIdlePerNode = 64
	copyBufferSize = 64 << 10
)

func (g *Gateway) newTransport() *http.Transport {
	return &http.Transport{
		DialTLSContext:        g.dial,
		DisableCompression:    true,
		ExpectContinueTimeout: continueTimeout,
		IdleConnTimeout:       idleTimeout,
		MaxIdleConnsPerHost:   maxIdlePerNode,
		WriteBufferSize:       copyBufferSize,
		ReadBufferSize:        copyBufferSize,
	}
}

// dial connects to a node. The host part of address is the node ID, as set by rewriteRequest.
func (g *Gateway) dial(ctx context.Context, _, address string) (net.Conn, error) {
	id, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	row := g.config.State.View().Node(cairn.NodeID(id))
	if row == nil {
		return nil, fmt.Errorf("node %s: %w", id, cairn.ErrNotFound)
	}
	return g.config.Dial(ctx, row.ID, row.HTTPAddress)
}

// attempt is one try at forwarding a request to another node.
type attempt struct {
	path   string
	to     cairn.NodeID
	cancel context.CancelFunc

	sent atomic.Bool // a connection was obtained, so the node may have received the request
	err  error       // why the forwarded request got no response
}

// errUnchanged reports that the other node rejected the request without any effect.
var errUnchanged = errors.New("node does not serve the share")

// proxyToNode proxies the request to the node of route p.
func (g *Gateway) proxyToNode(w http.ResponseWriter, r *http.Request, p route) outcome {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	a := &attempt{path: r.URL.Path, to: p.node.ID, cancel: cancel}
	g.trackForwardedRequest(a)
	defer g.untrackForwardedRequest(a)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { a.sent.Store(true) }})
	proxy := &httputil.ReverseProxy{
		Rewrite:        func(p *httputil.ProxyRequest) { a.rewriteRequest(p) },
		Transport:      g.transport,
		BufferPool:     &g.buffers,
		FlushInterval:  10 * time.Millisecond, // Flush promptly, but send a small response in one write.
		ModifyResponse: g.detectNoEffectResponse,
		ErrorHandler:   func(_ http.ResponseWriter, _ *http.Request, err error) { a.err = err },
		// Discard the proxy's log of interrupted responses, because the client notices the
		// truncation itself.
		ErrorLog: log.New(io.Discard, "", 0),
	}
	proxy.ServeHTTP(&deadlineWriter{w, http.NewResponseController(w), !r.ProtoAtLeast(1, 1)}, r.WithContext(ctx))
	switch {
	case a.err == nil:
		g.counters.forwarded.Add(1)
		return outcomeResponded
	case !a.sent.Load(), errors.Is(a.err, errUnchanged):
		return outcomeUnchanged
	}
	g.config.Logger.Warn("gateway: no response to forwarded request", "node", p.node.Name, "method", r.Method, "path", r.URL.Path, "error", a.err)
	return outcomeUnknown
}

func (a *attempt) rewriteRequest(p *httputil.ProxyRequest) {
	p.Out.URL.Scheme, p.Out.URL.Host = "https", string(a.to)
	setClientHeaders(p.Out, p.In)
	// Remove both idempotency headers, because they would make http.Transport retry the request on
	// its own.
	p.Out.Header.Del("Idempotency-Key")
	p.Out.Header.Del("X-Idempotency-Key")
	p.Out.Header.Del("Expect")
	if p.In.ContentLength != 0 {
		p.Out.Header.Set("Expect", "100-continue")
	}
}

// detectNoEffectResponse returns errUnchanged if another node rejected the request without any
// effect. Such a response has status 503 and the header that Config.Unchanged names. For other
// responses it returns nil.
func (g *Gateway) detectNoEffectResponse(answer *http.Response) error {
	if answer.StatusCode == http.StatusServiceUnavailable && answer.Header.Get(g.config.Unchanged) != "" {
		return errUnchanged
	}
	return nil
}

func (g *Gateway) trackForwardedRequest(a *attempt) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight[a] = true
}

func (g *Gateway) untrackForwardedRequest(a *attempt) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.inFlight, a)
}

// bufferPool recycles the buffers for copying responses.
type bufferPool struct{ pool sync.Pool }

// Get implements httputil.BufferPool.
func (b *bufferPool) Get() []byte {
	if p, ok := b.pool.Get().(*[copyBufferSize]byte); ok {
		return p[:]
	}
	return make([]byte, copyBufferSize)
}

// Put implements httputil.BufferPool.
func (b *bufferPool) Put(p []byte) { b.pool.Put((*[copyBufferSize]byte)(p)) }
