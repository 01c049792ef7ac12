// Package console serves the web console: it authenticates browsers and sends them the cluster's
// state. Every node serves the console at /console/ on its HTTP port.
//
// The console has no privileges and no persistent state. Pages read and change the cluster through
// API calls made as the logged-in user. The package does not depend on the state machine, the
// authorization rules or the transport between nodes.
package console

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
)

//go:embed web
var files embed.FS

// Path is the URL path under which a node serves the console.
const Path = "/console/"

// contentSecurityPolicy lets a page load only the console's own static files, and prevents any text
// from being run as a script.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Config configures a Console. All fields are required unless their comment says otherwise.
type Config struct {
	Self cairn.NodeID
	// Key returns a secret that all nodes of the cluster share. Changing it invalidates all
	// sessions.
	Key func() []byte
	// URL is the base URL at which browsers reach the node's HTTPS port, without a path.
	URL string
	// Connect returns an API connection that acts as the given person. address is the browser's
	// address.
	Connect func(who Person, address string) grpc.ClientConnInterface
	// API and OnBehalf are used if Connect is nil. API is a connection to this node's own gRPC
	// port, which the console closes. OnBehalf returns a context whose calls act as the given
	// person.
	API      *grpc.ClientConn
	OnBehalf func(ctx context.Context, who Person, address string) context.Context
	// Grants yields the user's roles in additional projects. It may be nil.
	Grants func(user string) iter.Seq[*cairn.Grant]
	// User returns the stored user for a name and certificate serial number. It returns
	// ErrUnauthenticated if the certificate is not the user's newest one, and ErrUnavailable if the
	// node cannot tell yet.
	User func(Person) (*cairn.User, error)
	// Certificate returns the owner of the request's client certificate, or false if the client
	// presented no valid certificate.
	Certificate func(*http.Request) (Person, bool)
	// Redeem redeems a login link at the node that created it, and returns the link's owner.
	Redeem func(ctx context.Context, node cairn.NodeID, secret string) (Person, error)
	// Accounts enables logins with passwords and API tokens. It may be nil, and needs Connect.
	Accounts Accounts
	// OIDC enables logins at an OpenID Connect provider. It may be nil, and needs Accounts.
	OIDC   *OIDCConfig
	Audit  func(audit.Entry)
	Logger *slog.Logger
}

// Console is the HTTP handler of the web console. Close cancels its open streams.
type Console struct {
	config        Config
	logins        logins
	provider      *oidcProvider // nil without OpenID Connect
	pages         openPages
	handler       http.Handler
	closing       context.Context
	cancelStreams context.CancelFunc
}

// New returns a Console that is ready to serve requests.
func New(config Config) (*Console, error) {
	pages, err := fs.Sub(files, "web")
	if err != nil {
		return nil, err
	}
	c := &Console{config: config, logins: logins{bySecret: make(map[string]login)}}
	if config.OIDC != nil {
		c.provider = newOIDCProvider(*config.OIDC)
	}
	c.closing, c.cancelStreams = context.WithCancel(context.Background())
	mux := http.NewServeMux()
	mux.Handle("GET "+Path, http.StripPrefix(Path, http.FileServerFS(pages)))
	mux.HandleFunc("GET "+Path+"session", c.handleGetSession)
	mux.HandleFunc("POST "+Path+"session", c.handleLogin)
	mux.HandleFunc("DELETE "+Path+"session", c.handleLogout)
	mux.HandleFunc("POST "+Path+"oidc", c.handleStartOIDCLogin)
	mux.HandleFunc("GET "+Path+"live", c.handleLiveUpdates)
	mux.HandleFunc("POST "+Path+"call", c.handleCall)
	mux.HandleFunc("GET "+Path+"download", c.handleDownload)
	c.handler = http.NewCrossOriginProtection().Handler(mux)
	return c, nil
}

// ServeHTTP implements http.Handler.
func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Cross-Origin-Opener-Policy", "same-origin")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	// Make browsers revalidate, because a node upgrade changes the static files.
	header.Set("Cache-Control", "no-cache")
	c.handler.ServeHTTP(w, r)
}

// Close cancels all open streams, so that the node can stop, and closes the API connection.
func (c *Console) Close() {
	c.cancelStreams()
	if c.config.API != nil {
		_ = c.config.API.Close() // Close fails only if the connection is already closed.
	}
}

// apiConnForUser returns the context and the connection for API calls made as the given person.
func (c *Console) apiConnForUser(r *http.Request, who Person) (context.Context, grpc.ClientConnInterface) {
	if c.config.Connect == nil {
		return c.config.OnBehalf(r.Context(), who, remoteHost(r)), c.config.API
	}
	return r.Context(), c.config.Connect(who, remoteHost(r))
}

// writeJSON writes a JSON response that must not be cached.
func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // Encode fails only if the browser has disconnected.
}

// errorBody is the JSON form of an error, with a one-line message for the user.
type errorBody struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

func writeError(w http.ResponseWriter, status int, err error) {
	writeJSON(w, status, struct {
		Error errorBody `json:"error"`
	}{errorBody{http.StatusText(status), cairn.TrimSentinels(err.Error())}})
}

func httpStatusForError(err error) int {
	switch {
	case errors.Is(err, cairn.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, cairn.ErrUnauthenticated):
		return http.StatusUnauthorized
	}
	return http.StatusServiceUnavailable
}

func remoteHost(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	return host
}

// unixTime is a timestamp in a cookie, in seconds since the Unix epoch.
type unixTime int64

func toUnixTime(t time.Time) unixTime { return unixTime(t.Unix()) }

func (u unixTime) toTime() time.Time { return time.Unix(int64(u), 0) }
