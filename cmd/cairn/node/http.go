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
)

// headerTimeout bounds how long a client may take to send its request line and headers; bodies are the exporter's to bound.
const headerTimeout = 20 * time.Second

// pages are what the HTTPS port serves, besides health.
type pages struct {
	shares  *gateway.Gateway // and mounted snapshots
	folders http.Handler     // above them
	metrics http.Handler
	console *console.Console
	api     http.Handler
}

// httpServer makes the server of the HTTPS port.
func httpServer(member *cluster.Node, own *credentials, oldest uint16, pages pages, logger *slog.Logger) *http.Server {
	route := func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		// Not by a ServeMux, which would answer paths with dots and double slashes itself: the exporter judges its paths.
		case gateway.IsFolder(path):
			admission.WithWriteTimeout(pages.folders).ServeHTTP(w, r)
		case strings.HasPrefix(path, "/shares/"), strings.HasPrefix(path, gateway.FilesPath), strings.HasPrefix(path, "/snapshots/"), strings.HasPrefix(path, "/replicas/"):
			pages.shares.ServeHTTP(w, r)
		case path == "/metrics":
			admission.WithWriteTimeout(pages.metrics).ServeHTTP(w, r)
		case strings.HasPrefix(path+"/", console.Path):
			admission.WithWriteTimeout(pages.console).ServeHTTP(w, r)
		case strings.HasPrefix(path, jsonapi.Path):
			pages.api.ServeHTTP(w, r)
		case path == "/healthz":
			health(w, member)
		default:
			http.NotFound(w, r)
		}
	}
	// HTTP/1.1 alone, as WebDAV clients speak it: over HTTP/2 a refused upload loses its reason in some of them (curl 7.88), and
	// large files gain nothing from it.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	server := &http.Server{
		Handler:           http.HandlerFunc(route),
		Protocols:         protocols,
		TLSConfig:         clientTLS(member.Identity(), own, oldest, "http/1.1"),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(admission.Logger(logger, "http").Handler(), slog.LevelDebug), // handshakes that clients give up
	}
	admission.LimitHTTP(server, func(r *http.Request) string {
		if r.URL.Path == "/healthz" {
			return "" // a busy node is still healthy
		}
		return pages.shares.ClientAddress(r)
	})
	return server
}

// clientTLS takes certificates of the cluster's users where a client offers one, and asks none of those who do not.
func clientTLS(id *cluster.Identity, own *credentials, oldest uint16, protocols ...string) *tls.Config {
	return id.Trusting(&tls.Config{
		MinVersion:     oldest,
		NextProtos:     protocols,
		ClientAuth:     tls.VerifyClientCertIfGiven,
		GetCertificate: own.get,
	})
}

// viewer reads the node's own copy of the state.
type viewer interface{ View() *fsm.View }

// knownCertificates lets a request go on without its client certificate when that is not the newest one of a user of the
// cluster: the authority's signature alone says nothing about a user who was deleted since.
func knownCertificates(state viewer, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && userOf(state.View(), r.TLS) == nil {
			bare := *r.TLS
			bare.PeerCertificates, bare.VerifiedChains = nil, nil
			r = r.Clone(r.Context())
			r.TLS = &bare
		}
		next.ServeHTTP(w, r)
	})
}

// userOf is whose newest certificate the client has shown, or nil.
func userOf(v *fsm.View, state *tls.ConnectionState) *cairn.User {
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

// health answers load balancers and supervisors: 200 while this node can answer for the cluster.
func health(w http.ResponseWriter, member *cluster.Node) {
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

// serveHTTP serves until the context ends, then lets requests in progress finish for a while.
func serveHTTP(ctx context.Context, server *http.Server, listener net.Listener) error {
	stopped := make(chan struct{})
	defer func() { <-stopped }()
	ended := context.AfterFunc(ctx, func() {
		defer close(stopped)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if server.Shutdown(grace) != nil {
			server.Close()
		}
	})
	err := server.ServeTLS(listener, "", "")
	if ended() {
		close(stopped)
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("http port: %w", err)
}

// listen binds a port. key is the line of the configuration that says which.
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
