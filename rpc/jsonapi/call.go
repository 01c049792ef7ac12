package jsonapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	maxMessageBytes = 4 << 20
	// maxJSONTokens bounds the memory of a decoded request. It exceeds the API's own limit on the
	// number of values, which can be checked only after decoding.
	maxJSONTokens = 4 * 16384
	// transferTimeout limits reading one request, and writing one response.
	transferTimeout = 10 * time.Second
)

// call holds the state of one HTTP request to an API method.
type call struct {
	*Handler
	route     route
	w         *responseWriter
	r         *http.Request
	principal server.Principal
}

// authenticateAndInvoke authenticates and runs the call. It returns an error only if it has not
// started the response.
func (c *call) authenticateAndInvoke() (err error) {
	if c.principal, err = c.authenticate(c.r, c.route.fullMethod); err != nil {
		return err
	}
	// Reject query parameters, because silently ignoring ?dryRun=true would be dangerous.
	if c.r.URL.RawQuery != "" {
		return fmt.Errorf("URL: has a query; send all fields in the JSON body: %w", cairn.ErrInvalid)
	}
	c.w.reserve = func(bytes int64) (func(), error) { return c.config.Reserve(c.principal.User, bytes) }
	ctx := runtime.NewServerMetadataContext(c.r.Context(), runtime.ServerMetadata{})
	if text := c.r.Header.Get(timeoutHeader); text != "" {
		timeout, err := time.ParseDuration(text)
		if err != nil || timeout <= 0 || timeout > maxTimeout {
			return fmt.Errorf("header %s %.40q: want a time such as 90s or 2h, at most %.0fh: %w", timeoutHeader, text, maxTimeout.Hours(), cairn.ErrInvalid)
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	request, err := c.readBody()
	if err != nil {
		return err
	}
	if c.route.IsStreamingServer() {
		return c.serveStream(ctx, request)
	}
	response, err := c.config.API.Invoke(ctx, c.principal, c.route.fullMethod, request)
	if err == nil {
		runtime.ForwardResponseMessage(ctx, c.mux, c.json, c.w, c.r, response)
	}
	return err
}

// serveStream handles a server-streaming method. The response has one message per line.
func (c *call) serveStream(ctx context.Context, request proto.Message) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.closing, func() {
		cancel(fmt.Errorf("node: is stopping; call another one: %w", cairn.ErrUnavailable))
	})()
	stream, err := c.config.API.InvokeStream(ctx, c.principal, c.route.fullMethod)
	if err == nil {
		err = stream.SendMsg(request)
	}
	if err != nil {
		return err
	}
	runtime.ForwardResponseStream(ctx, c.mux, c.json, c.w, c.r, func() (proto.Message, error) {
		response := c.route.response.New().Interface()
		err := stream.RecvMsg(response)
		if errors.Is(err, io.EOF) {
			return nil, err
		} else if errors.Is(err, context.Canceled) {
			err = cmp.Or(context.Cause(ctx), err)
		}
		return response, errs.ToStatus(err)
	})
	return nil
}

// readBody reads and decodes the request message. An empty body is an empty message.
func (c *call) readBody() (proto.Message, error) {
	size := c.r.ContentLength
	if size > maxMessageBytes {
		return nil, requestTooLargeError()
	} else if size < 0 {
		size = maxMessageBytes
	}
	release, err := c.config.Reserve(c.principal.User, size)
	if err != nil {
		return nil, err
	}
	defer release()
	control := http.NewResponseController(c.w)
	// Setting the deadline fails only on a closed connection, and the read then reports that error.
	_ = control.SetReadDeadline(time.Now().Add(transferTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(nil, c.r.Body, maxMessageBytes))
	switch _, isTooLarge := errors.AsType[*http.MaxBytesError](err); {
	case isTooLarge:
		return nil, requestTooLargeError()
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, withHTTPStatus(http.StatusRequestTimeout, fmt.Errorf("request: did not arrive within %s: %w", transferTimeout, cairn.ErrInvalid))
	case err != nil:
		return nil, fmt.Errorf("request: %w: %w", err, cairn.ErrInvalid)
	}
	// Clear the read deadline, because its expiry would cancel the request's context.
	_ = control.SetReadDeadline(time.Time{})
	return c.decodeJSONRequest(body)
}

func requestTooLargeError() error {
	return withHTTPStatus(http.StatusRequestEntityTooLarge, fmt.Errorf("request: is larger than %s: %w", cairn.FormatSize(maxMessageBytes), cairn.ErrInvalid))
}

// decodeJSONRequest parses the JSON request. It rejects unknown fields, so that a misspelt dryRun
// cannot execute the request.
func (c *call) decodeJSONRequest(text []byte) (proto.Message, error) {
	request := c.route.request.New()
	if text = bytes.TrimSpace(bytes.TrimPrefix(text, []byte("\uFEFF"))); len(text) > 0 {
		if hasTooManyJSONTokens(text) {
			return nil, fmt.Errorf("request: has too many values; split it: %w", cairn.ErrInvalid)
		}
		if err := protojson.Unmarshal(text, request.Interface()); err != nil {
			cause := strings.TrimSpace(strings.TrimPrefix(err.Error(), "proto:"))
			return nil, fmt.Errorf("request: is not a valid %s: %.200s: %w", request.Descriptor().Name(), cause, cairn.ErrInvalid)
		}
	}
	if key := c.r.Header.Get(keyHeader); key != "" {
		return request.Interface(), setIdempotencyKey(request, key)
	}
	return request.Interface(), nil
}

// hasTooManyJSONTokens reports whether text has maxJSONTokens tokens or more. It returns false on a
// syntax error, which the decoder then reports.
func hasTooManyJSONTokens(text []byte) bool {
	if len(text) <= maxJSONTokens {
		return false
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	for range maxJSONTokens {
		if _, err := decoder.Token(); err != nil {
			return false
		}
	}
	return true
}

// setIdempotencyKey stores key as the request's mutation token. It ignores the key on reads, which
// are idempotent anyway.
func setIdempotencyKey(request protoreflect.Message, key string) error {
	field := request.Descriptor().Fields().ByName("mutation")
	if field == nil {
		return nil
	}
	// Accept a quoted key, which is the form that HTTP structured header fields use.
	key = strings.Trim(key, `"`)
	if !utf8.ValidString(key) {
		return fmt.Errorf("header %s: is not UTF-8: %w", keyHeader, cairn.ErrInvalid)
	}
	mutation := request.Mutable(field).Message().Interface().(*pb.Mutation)
	if mutation.GetToken() != "" && mutation.GetToken() != key {
		return fmt.Errorf("header %s: differs from mutation.token; send only one of them: %w", keyHeader, cairn.ErrInvalid)
	}
	mutation.Token = key
	return nil
}

// responseWriter limits the time and memory that a client can tie up by not reading the response.
type responseWriter struct {
	http.ResponseWriter
	reserve func(bytes int64) (release func(), err error) // nil until the client is authenticated
}

// unreservedBytes is the largest write that is not charged to the user's memory budget, so that a
// user who is over the budget still receives errors.
const unreservedBytes = 16 << 10

// Write aborts the connection if the user exceeds the memory budget. Sending an error response
// instead would wrongly claim that the call failed.
func (w *responseWriter) Write(data []byte) (int, error) {
	if w.reserve != nil && len(data) > unreservedBytes {
		release, err := w.reserve(int64(len(data)))
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		defer release()
	}
	// Setting the deadline fails only on a closed connection, and the write then reports that
	// error.
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(transferTimeout))
	return w.ResponseWriter.Write(data)
}

// WriteHeader adds the headers that HTTP defines for a status.
func (w *responseWriter) WriteHeader(status int) {
	switch status {
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", `Bearer realm="cairn"`)
	case http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "2")
	}
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
