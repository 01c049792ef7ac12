package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/gateway"
	"github.com/cairn-storage/cairn/rpc/jsonapi"
	"github.com/cairn-storage/cairn/rpc/openstack"
)

// headerTimeout limits how long a client may take to send its request line and headers. The
// exporter sets the deadlines for bodies.
const headerTimeout = 20 * time.Second

// httpHandlers holds the handlers of the HTTPS port, except for /healthz.
type httpHandlers struct {
	shares    *gateway.Gateway // serves shares and mounted snapshots
	folders   http.Handler     // serves the virtual folders that list the shares
	metrics   http.Handler
	console   *console.Console
	api       http.Handler
	openstack *openstack.Handler // nil if it is disabled
}

// newHTTPServer creates the server of the HTTPS port.
func newHTTPServer(member *cluster.Node, certs *certSelector, minVersion uint16, handlers httpHandlers, logger *slog.Logger) *http.Server {
	route := func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		// Route by hand: a ServeMux would redirect paths with dots or double slashes, but the
		// WebDAV exporter must validate those paths itself.
		case gateway.IsIndexPath(path):
			admission.WithWriteTimeout(handlers.folders).ServeHTTP(w, r)
		case strings.HasPrefix(path, "/shares/"), strings.HasPrefix(path, gateway.FilesPath), strings.HasPrefix(path, "/snapshots/"), strings.HasPrefix(path, "/replicas/"):
			handlers.shares.ServeHTTP(w, r)
		case path == "/metrics":
			admission.WithWriteTimeout(handlers.metrics).ServeHTTP(w, r)
		case strings.HasPrefix(path+"/", console.Path):
			admission.WithWriteTimeout(handlers.console).ServeHTTP(w, r)
		case strings.HasPrefix(path, jsonapi.Path):
			handlers.api.ServeHTTP(w, r)
		case handlers.openstack != nil && handlers.openstack.Serves(path):
			admission.WithWriteTimeout(handlers.openstack).ServeHTTP(w, r)
		case path == "/healthz":
			serveHealth(w, member)
		default:
			http.NotFound(w, r)
		}
	}
	// Offer only HTTP/1.1, which WebDAV clients use. Over HTTP/2 some clients (curl 7.88) lose the
	// error message of a rejected upload, and large files are no faster.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	server := &http.Server{
		Handler:           http.HandlerFunc(route),
		Protocols:         protocols,
		TLSConfig:         tlsConfigForClients(member.Identity(), certs, minVersion, "http/1.1"),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       2 * time.Minute,
		// The error log mostly reports handshakes that clients abort, so it uses the debug level.
		ErrorLog: slog.NewLogLogger(admission.NewRateLimitedLogger(logger, "http").Handler(), slog.LevelDebug),
	}
	admission.LimitHTTPRequests(server, func(r *http.Request) string {
		if r.URL.Path == "/healthz" {
			return "" // Exempt health checks from the request limits, because a busy node is still healthy.
		}
		return handlers.shares.ClientAddress(r)
	})
	return server
}

// tlsConfigForClients returns a server TLS configuration in which a client certificate is optional,
// but is verified against the cluster's CA if present.
func tlsConfigForClients(id *cluster.Identity, certs *certSelector, minVersion uint16, protocols ...string) *tls.Config {
	return id.WithClientCAs(&tls.Config{
		MinVersion:     minVersion,
		NextProtos:     protocols,
		ClientAuth:     tls.VerifyClientCertIfGiven,
		GetCertificate: certs.getCertificate,
	})
}

// viewer reads the node's local copy of the replicated state.
type viewer interface{ View() *fsm.View }

// stripStaleCertificates removes the client certificate from a request unless it is the current
// certificate of a cluster user. The CA's signature is not enough, because the user may have been
// deleted since.
func stripStaleCertificates(state viewer, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && userForCertificate(state.View(), r.TLS) == nil {
			bare := *r.TLS
			bare.PeerCertificates, bare.VerifiedChains = nil, nil
			r = r.Clone(r.Context())
			r.TLS = &bare
		}
		next.ServeHTTP(w, r)
	})
}

// userForCertificate returns the user whose current certificate the client presented, or nil.
func userForCertificate(v *fsm.View, state *tls.ConnectionState) *cairn.User {
	subject, err := identity.PeerOf(*state)
	if err != nil || subject.Kind != identity.SubjectUser {
		return nil
	}
	user := v.User(subject.Name)
	if user == nil || user.Serial != state.PeerCertificates[0].SerialNumber.Text(16) {
		return nil
	}
	return user
}

// serveHealth handles /healthz for load balancers and supervisors. It responds with 200 while this
// node can serve cluster requests.
func serveHealth(w http.ResponseWriter, member *cluster.Node) {
	leader, _ := member.Leader()
	index, diverged := member.Machine().Divergence()
	switch {
	case member.LogError() != nil:
		http.Error(w, "this node cannot write its log; its disk may be full", http.StatusServiceUnavailable)
	case diverged:
		http.Error(w, fmt.Sprintf("state differs from the leader's since log entry %d", index), http.StatusServiceUnavailable)
	case leader == "":
		http.Error(w, "no leader is known", http.StatusServiceUnavailable)
	case !member.Announced():
		http.Error(w, "the cluster does not know this server's pools and addresses yet", http.StatusServiceUnavailable)
	default:
		fmt.Fprintln(w, "ok")
	}
}

// serveHTTP serves until ctx is cancelled, then gives requests in progress closeTimeout to finish.
func serveHTTP(ctx context.Context, server *http.Server, listener net.Listener) error {
	stopped := make(chan struct{})
	defer func() { <-stopped }()
	cancelShutdown := context.AfterFunc(ctx, func() {
		defer close(stopped)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if server.Shutdown(grace) != nil {
			server.Close()
		}
	})
	err := server.ServeTLS(listener, "", "")
	if cancelShutdown() {
		close(stopped)
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("http port: %w", err)
}

// listen binds a TCP address. key is the configuration key to name in errors.
func listen(key, address string) (net.Listener, error) {
	listener, err := net.Listen("tcp", address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%s %q: another program listens there; stop it, or change %s in the configuration: %w", key, address, key, cairn.ErrInUse)
	case err != nil:
		return nil, fmt.Errorf("%s %q: %w", key, address, err)
	}
	return listener, nil
}
