// Package admission bounds what clients can make a node spend on its HTTP and API ports, before a
// request reaches its handler: connections, concurrent requests, request sizes and log lines.
// docs/limits.md lists the values.
package admission

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

const (
	// maxHeaderBytes leaves space for a long path, the same path in a Destination header, and a
	// certificate.
	maxHeaderBytes = 64 << 10
	// stallTimeout limits reading a request's body and writing its response, unless the handler
	// sets its own deadlines.
	stallTimeout = 2 * time.Minute
)

// LimitHTTPListener limits the connections of the HTTP port. Its server must be set up with
// LimitHTTPRequests.
func LimitHTTPListener(inner net.Listener) net.Listener {
	return drivers.LimitConnections(inner, drivers.ConnLimits{Idle: 1024, Active: 2048, PerClient: 1024})
}

type connKey struct{}

// LimitHTTPRequests makes an HTTPS server enforce the request limits of its listener. The clientOf
// function returns the client that a request counts against, or "" to exempt the request.
func LimitHTTPRequests(server *http.Server, clientOf func(*http.Request) string) {
	next := server.Handler
	server.MaxHeaderBytes = maxHeaderBytes
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, unwrapLimitedConn(conn))
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// After the handler returns, net/http drains the body and flushes the response with no
		// timeout, so set deadlines for both. Setting a deadline fails only if the connection is
		// already closed.
		control := http.NewResponseController(w)
		limitBody := func() {
			if r.ContentLength != 0 {
				_ = control.SetReadDeadline(time.Now().Add(stallTimeout))
			}
		}
		limitBody()
		defer func() {
			limitBody()
			_ = control.SetWriteDeadline(time.Now().Add(stallTimeout))
		}()
		conn, _ := r.Context().Value(connKey{}).(*drivers.LimitedConn)
		if client := clientOf(r); conn != nil && client != "" {
			release, err := conn.Acquire(client)
			if err != nil {
				w.Header().Set("Retry-After", "2")
				w.Header().Set("Connection", "close")
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
			defer release()
		}
		next.ServeHTTP(w, r)
	})
}

// WithWriteTimeout wraps a handler so that clients that do not read the response in time are
// disconnected.
func WithWriteTimeout(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Setting the deadline fails only if the connection is already closed.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(stallTimeout))
		next.ServeHTTP(w, r)
	})
}

// unwrapLimitedConn returns the connection below TLS, or nil if its listener has no limits.
func unwrapLimitedConn(conn net.Conn) *drivers.LimitedConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	limited, _ := conn.(*drivers.LimitedConn)
	return limited
}
