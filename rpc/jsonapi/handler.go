// Package jsonapi serves every method of the API as JSON over HTTPS: POST /v1/SERVICE/METHOD. It
// derives routes, messages and the OpenAPI document from the proto descriptors, so it has no
// per-method code. It authenticates the client, and leaves everything else to server.Invoke.
package jsonapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	// Path is the prefix of all URLs of this package.
	Path = "/v1/"
	// documentPath is the URL of the OpenAPI document. It needs no credential, because the document
	// is the same for all clusters of a version.
	documentPath = Path + "openapi.json"

	keyHeader     = "Idempotency-Key"
	timeoutHeader = "Cairn-Timeout"
	maxTimeout    = 7 * 24 * time.Hour
)

// API is the subset of server.Server that the handler calls.
type API interface {
	Authenticate(ctx context.Context, secret, frontEnd, address, method string) (server.Principal, error)
	Invoke(ctx context.Context, p server.Principal, method string, request proto.Message) (proto.Message, error)
	InvokeStream(ctx context.Context, p server.Principal, method string) (grpc.ClientStream, error)
}

// Config configures a Handler. All fields are required.
type Config struct {
	API API
	// Certificate returns the user and serial of the request's client certificate, if it is valid.
	Certificate func(*http.Request) (user, serial string, ok bool)
	// Reserve charges a buffer to the user's memory budget.
	Reserve func(user string, bytes int64) (release func(), err error)
}

// Handler serves the URLs below Path.
type Handler struct {
	config   Config
	mux      *runtime.ServeMux
	json     runtime.Marshaler
	document func() ([]byte, error)
	closing  context.Context
	close    context.CancelFunc
}

// New returns a handler for all services of package cairn.v1.
func New(config Config) (*Handler, error) {
	h := &Handler{
		config: config, document: sync.OnceValues(OpenAPI),
		// Emit default values, as the CLI's JSON output does.
		json: &runtime.JSONPb{MarshalOptions: protojson.MarshalOptions{EmitDefaultValues: true}},
	}
	h.closing, h.close = context.WithCancel(context.Background())
	h.mux = runtime.NewServeMux(runtime.WithRoutingErrorHandler(h.handleRoutingError), runtime.WithDisablePathLengthFallback())
	for _, method := range apiMethods() {
		r, err := newRoute(method)
		if err == nil {
			err = h.mux.HandlePath(http.MethodPost, methodPath(method), func(w http.ResponseWriter, req *http.Request, _ map[string]string) { h.serveCall(w, req, r) })
		}
		if err != nil {
			return nil, fmt.Errorf("method %s: %w", method.FullName(), err)
		}
	}
	return h, h.mux.HandlePath(http.MethodGet, documentPath, h.serveOpenAPI)
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	h.mux.ServeHTTP(&responseWriter{ResponseWriter: w}, r)
}

// Close ends the streams in progress, so that the HTTP server can shut down.
func (h *Handler) Close() { h.close() }

// apiMethods returns the methods of the public API in order of name. A stream of requests needs gRPC.
func apiMethods() (all []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFilesByPackage("cairn.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				if !methods.Get(j).IsStreamingClient() {
					all = append(all, methods.Get(j))
				}
			}
		}
		return true
	})
	slices.SortFunc(all, func(a, b protoreflect.MethodDescriptor) int {
		return strings.Compare(string(a.FullName()), string(b.FullName()))
	})
	return all
}

func methodPath(m protoreflect.MethodDescriptor) string {
	return Path + string(m.Parent().Name()) + "/" + string(m.Name())
}

// route is one method of the API.
type route struct {
	protoreflect.MethodDescriptor
	fullMethod        string
	request, response protoreflect.MessageType
}

func newRoute(m protoreflect.MethodDescriptor) (r route, err error) {
	r = route{MethodDescriptor: m, fullMethod: "/" + string(m.Parent().FullName()) + "/" + string(m.Name())}
	if r.request, err = protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()); err != nil {
		return r, err
	}
	r.response, err = protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	return r, err
}

func (h *Handler) serveOpenAPI(w http.ResponseWriter, r *http.Request, _ map[string]string) {
	document, err := h.document()
	if err != nil {
		h.writeError(w, r, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(document) // A failed write means that the client has disconnected.
}

func (h *Handler) handleRoutingError(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, status int) {
	if status == http.StatusMethodNotAllowed {
		w.Header().Set("Allow", http.MethodPost)
		if r.URL.Path == documentPath {
			w.Header().Set("Allow", http.MethodGet)
		}
	}
	h.writeError(w, r, withHTTPStatus(status, fmt.Errorf("%.20s %.100q: want POST %sSERVICE/METHOD; GET %s lists them: %w", r.Method, r.URL.Path, Path, documentPath, cairn.ErrNotSupported)))
}

// serveCall handles one request to an API method.
func (h *Handler) serveCall(w http.ResponseWriter, r *http.Request, route route) {
	// The type assertion holds, because ServeHTTP wraps every ResponseWriter.
	c := &call{Handler: h, route: route, w: w.(*responseWriter), r: r}
	if err := c.authenticateAndInvoke(); err != nil {
		h.writeError(w, r, err)
	}
}

// authenticate identifies the client. A bearer token takes precedence over a client certificate.
func (h *Handler) authenticate(r *http.Request, method string) (server.Principal, error) {
	address, _, _ := net.SplitHostPort(r.RemoteAddr) // On error the address stays empty.
	if r.TLS == nil && !net.ParseIP(address).IsLoopback() {
		return server.Principal{}, fmt.Errorf("connection: is not encrypted; use HTTPS, and replace any token that was sent: %w", cairn.ErrDenied)
	}
	header := r.Header.Get("Authorization")
	// To prevent CSRF, ignore the client certificate on requests from browsers. A browser sends the
	// certificate whichever site starts the request, but always adds an Origin header to a POST.
	if header == "" && r.Header.Get("Origin") == "" && r.Header.Get("Sec-Fetch-Site") == "" {
		if user, serial, ok := h.config.Certificate(r); ok {
			return server.Principal{User: user, Serial: serial, FrontEnd: cairn.ViaJSON, Address: address}, nil
		}
	}
	scheme, secret, _ := strings.Cut(header, " ")
	if !strings.EqualFold(scheme, "Bearer") {
		secret = ""
	}
	return h.config.API.Authenticate(r.Context(), strings.TrimSpace(secret), cairn.ViaJSON, address, method)
}

// writeError writes a google.rpc.Status with its details.
func (h *Handler) writeError(w http.ResponseWriter, r *http.Request, err error) {
	if _, hasStatus := errors.AsType[*runtime.HTTPStatusError](err); !hasStatus {
		err = errs.ToStatus(err)
	}
	runtime.HTTPError(r.Context(), h.mux, h.json, w, r, err)
}

// withHTTPStatus overrides the HTTP status that would be derived from the error's gRPC code.
func withHTTPStatus(status int, err error) error {
	return &runtime.HTTPStatusError{HTTPStatus: status, Err: errs.ToStatus(err)}
}
