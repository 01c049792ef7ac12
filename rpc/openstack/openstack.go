// Package openstack serves the REST APIs of OpenStack's Keystone, Manila and Cinder. It translates
// names and formats to calls of Cairn's API, and has no rules, locks or state of its own.
package openstack

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/cinder"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/manila"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	"github.com/cairn-storage/cairn/rpc/server"
)

// API is the subset of server.Server that the handler calls.
type API interface {
	Authenticate(ctx context.Context, secret, frontEnd, address, method string) (server.Principal, error)
	Conn(p server.Principal) grpc.ClientConnInterface
}

// Config configures a Handler.
type Config struct {
	API API
	// URL is the base of the URLs in the catalog and in links. If it is empty, they name the host that
	// the client addressed.
	URL    string
	Region string
	Logger *slog.Logger
}

// Handler serves each API below its own path, such as /share.
type Handler struct{ services []*rest.Service }

// New returns a handler for all three APIs.
func New(config Config) (*Handler, error) {
	host := rest.Host{URL: strings.TrimSuffix(config.URL, "/"), Logger: config.Logger, Authenticate: func(r *rest.Request) (rest.Caller, error) {
		address, _, _ := net.SplitHostPort(r.HTTP.RemoteAddr) // On error the address stays empty.
		p, err := config.API.Authenticate(r.Context(), r.HTTP.Header.Get("X-Auth-Token"), cairn.ViaOpenStack, address, "")
		return rest.Caller{User: p.User, Project: string(cairn.DefaultProject), Conn: config.API.Conn(p)}, err
	}}
	return &Handler{[]*rest.Service{manila.New(host), cinder.New(host)}}, nil
}

// Serves reports whether a URL's path belongs to one of the APIs.
func (h *Handler) Serves(path string) bool { return h.serviceOf(path) != nil }

func (h *Handler) serviceOf(path string) *rest.Service {
	for _, s := range h.services {
		if strings.HasPrefix(path+"/", s.Path+"/") {
			return s
		}
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s := h.serviceOf(r.URL.Path); s != nil {
		s.ServeHTTP(w, r)
		return
	}
	http.NotFound(w, r)
}
