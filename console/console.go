// Package console is the page that shows the cluster in a browser: who may see it, and what it is told. Every node serves it at
// /console/ of its HTTP port.
//
// It has no rights and no state of its own. What a page shows and changes are calls of the API in the name of the user who is logged in. It
// does not know the state machine, who may call what, or how a node is reached.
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

// Path is where a node serves the console.
const Path = "/console/"

// policy lets the page load what is in web, and nothing else; no text can become a script.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Config is what a console is made of. All fields are needed unless their comment says otherwise.
type Config struct {
	Self cairn.NodeID
	// Key is a secret of the cluster, the same on all nodes. Sessions end when it changes.
	Key func() []byte
	// URL is the node's HTTPS port as browsers know it, without a path.
	URL string
	// Connect returns the API as the person has it, whose browser is at the address.
	Connect func(who Person, address string) grpc.ClientConnInterface
	// API and OnBehalf are used if Connect is nil. API is a connection to this node's own gRPC port,
	// which the console closes. OnBehalf makes a call one of the person's.
	API      *grpc.ClientConn
	OnBehalf func(ctx context.Context, who Person, address string) context.Context
	// Grants yields the user's roles in further projects. May be nil.
	Grants func(user string) iter.Seq[*cairn.Grant]
	// User is the person's user. ErrUnauthenticated says that the certificate is not the newest one of a user, and ErrUnavailable that the node does not know yet.
	User func(Person) (*cairn.User, error)
	// Certificate is who the client's certificate is for, if it has shown one that is good.
	Certificate func(*http.Request) (Person, bool)
	// Redeem asks another node whom a login link is for.
	Redeem func(ctx context.Context, node cairn.NodeID, secret string) (Person, error)
	Audit  func(audit.Entry)
	Logger *slog.Logger
}

// Person is a user with one certificate.
type Person struct {
	User   string `json:"user"`
	Serial string `json:"serial"` // of the certificate, hex
}

// Console answers browsers. Close ends what is being answered.
type Console struct {
	config  Config
	logins  logins
	pages   openPages
	handler http.Handler
	closing context.Context
	close   context.CancelFunc
}

// New returns a console that is ready.
func New(config Config) (*Console, error) {
	pages, err := fs.Sub(files, "web")
	if err != nil {
		return nil, err
	}
	c := &Console{config: config, logins: logins{open: make(map[string]login)}}
	c.closing, c.close = context.WithCancel(context.Background())
	mux := http.NewServeMux()
	mux.Handle("GET "+Path, http.StripPrefix(Path, http.FileServerFS(pages)))
	mux.HandleFunc("GET "+Path+"session", c.showSession)
	mux.HandleFunc("POST "+Path+"session", c.beginSession)
	mux.HandleFunc("DELETE "+Path+"session", c.endSession)
	mux.HandleFunc("GET "+Path+"live", c.live)
	mux.HandleFunc("POST "+Path+"call", c.call)
	c.handler = http.NewCrossOriginProtection().Handler(mux)
	return c, nil
}

// ServeHTTP implements http.Handler.
func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", policy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Cross-Origin-Opener-Policy", "same-origin")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("Cache-Control", "no-cache") // the next version of the node has other files
	c.handler.ServeHTTP(w, r)
}

// Close ends all streams, so that the node can stop, and the connection to its API.
func (c *Console) Close() {
	c.close()
	if c.config.API != nil {
		_ = c.config.API.Close() // only says that it was closed before
	}
}

// connect returns the API for a person's request, and the context of calls to it.
func (c *Console) connect(r *http.Request, who Person) (context.Context, grpc.ClientConnInterface) {
	if c.config.Connect == nil {
		return c.config.OnBehalf(r.Context(), who, addressOf(r)), c.config.API
	}
	return r.Context(), c.config.Connect(who, addressOf(r))
}

// answer sends JSON that nobody keeps.
func answer(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // the browser has gone
}

// problem is an error as pages get it: one line for people.
type problem struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

func refuse(w http.ResponseWriter, status int, err error) {
	answer(w, status, struct {
		Error problem `json:"error"`
	}{problem{http.StatusText(status), err.Error()}})
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, cairn.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, cairn.ErrUnauthenticated):
		return http.StatusUnauthorized
	}
	return http.StatusServiceUnavailable
}

func addressOf(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	return host
}

// unixTime is a time in a cookie: whole seconds.
type unixTime int64

func at(t time.Time) unixTime { return unixTime(t.Unix()) }

func (u unixTime) time() time.Time { return time.Unix(int64(u), 0) }
