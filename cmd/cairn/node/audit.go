package node

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/gateway"
)

// auditWebDAV records an audit entry for each request that a share's access rules reject. A 401
// response to a request without credentials is only a challenge and is not recorded.
func auditWebDAV(state viewer, record func(audit.Entry), next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		recorder := &statusRecorder{ResponseWriter: w}
		next.ServeHTTP(recorder, r)
		name, _, login := r.BasicAuth()
		if recorder.status != http.StatusForbidden && (recorder.status != http.StatusUnauthorized || !login) {
			return
		}
		e := audit.Entry{User: name, Via: cairn.ViaWebDAV, Call: r.Method, Outcome: "PermissionDenied", Refused: true}
		if recorder.status == http.StatusUnauthorized {
			e.Outcome = "Unauthenticated"
		}
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			if user := userForCertificate(state.View(), r.TLS); user != nil {
				e.User, e.Role = user.Name, string(user.Role)
			}
		}
		e.Address, _, _ = net.SplitHostPort(r.RemoteAddr)
		switch parts := strings.SplitN(r.URL.Path, "/", 5); { // File names must not appear in the audit log.
		case len(parts) > 3 && strings.HasPrefix(r.URL.Path, gateway.FilesPath):
			e.Resource = map[string]string{string(cairn.KindShare): parts[2] + "/" + parts[3]}
		case gateway.IsIndexPath(r.URL.Path): // Record no resource: this path is a virtual directory that lists shares.
		case len(parts) > 2:
			e.Resource = map[string]string{strings.TrimSuffix(parts[1], "s"): parts[2]}
		}
		record(e)
	})
}

// newRejectedCertAuditor returns a callback that records an audit entry for a client with an
// invalid or expired certificate. The TLS handshake fails, so no interceptor sees such a client.
func newRejectedCertAuditor(record func(audit.Entry)) func(net.Addr, error) {
	return func(peer net.Addr, cause error) {
		e := audit.Entry{Via: cairn.ViaGRPC, Call: "login", Outcome: "Unauthenticated", Refused: true}
		e.Address, _, _ = net.SplitHostPort(peer.String())
		if bad, ok := errors.AsType[*tls.CertificateVerificationError](cause); ok && len(bad.UnverifiedCertificates) > 0 {
			if uris := bad.UnverifiedCertificates[0].URIs; len(uris) == 1 {
				e.User = strings.TrimPrefix(uris[0].Path, "/")
			}
		}
		record(e)
	}
}

// statusRecorder records the status code of an HTTP response.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (o *statusRecorder) WriteHeader(status int) {
	o.status = status
	o.ResponseWriter.WriteHeader(status)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (o *statusRecorder) Unwrap() http.ResponseWriter { return o.ResponseWriter }
