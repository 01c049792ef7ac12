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

// auditFiles tells the audit log of clients that the access rules of a share refuse. A client that has shown no password yet is only asked for one.
func auditFiles(state viewer, tell func(audit.Entry), next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen := &outcome{ResponseWriter: w}
		next.ServeHTTP(seen, r)
		name, _, login := r.BasicAuth()
		if seen.status != http.StatusForbidden && (seen.status != http.StatusUnauthorized || !login) {
			return
		}
		e := audit.Entry{User: name, Via: cairn.ViaWebDAV, Call: r.Method, Outcome: "PermissionDenied", Refused: true}
		if seen.status == http.StatusUnauthorized {
			e.Outcome = "Unauthenticated"
		}
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			if user := userOf(state.View(), r.TLS); user != nil {
				e.User, e.Role = user.Name, string(user.Role)
			}
		}
		e.Address, _, _ = net.SplitHostPort(r.RemoteAddr)
		switch parts := strings.SplitN(r.URL.Path, "/", 5); { // the name of a file is not for this log
		case len(parts) > 3 && strings.HasPrefix(r.URL.Path, gateway.FilesPath):
			e.Resource = map[string]string{string(cairn.KindShare): parts[2] + "/" + parts[3]}
		case gateway.IsFolder(r.URL.Path): // of nothing in particular
		case len(parts) > 2:
			e.Resource = map[string]string{strings.TrimSuffix(parts[1], "s"): parts[2]}
		}
		tell(e)
	})
}

// auditLogins tells the audit log of clients that show no good certificate, such as an expired one. The handshake fails, so there is no call.
func auditLogins(tell func(audit.Entry)) func(net.Addr, error) {
	return func(peer net.Addr, why error) {
		e := audit.Entry{Via: cairn.ViaGRPC, Call: "login", Outcome: "Unauthenticated", Refused: true}
		e.Address, _, _ = net.SplitHostPort(peer.String())
		if bad, ok := errors.AsType[*tls.CertificateVerificationError](why); ok && len(bad.UnverifiedCertificates) > 0 {
			if uris := bad.UnverifiedCertificates[0].URIs; len(uris) == 1 {
				e.User = strings.TrimPrefix(uris[0].Path, "/")
			}
		}
		tell(e)
	}
}

// outcome remembers the status of an answer.
type outcome struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (o *outcome) WriteHeader(status int) {
	o.status = status
	o.ResponseWriter.WriteHeader(status)
}

// Unwrap is for http.ResponseController.
func (o *outcome) Unwrap() http.ResponseWriter { return o.ResponseWriter }
