// Package tracing tells an OpenTelemetry collector what became of a change: the call of the API, what actors did for it on each node, and what they asked
// of storage drivers.
//
// The trace of a change has the change's idempotency token as its ID. Every node finds the token in the log, so nothing has to carry a trace from
// one node to another. The package knows views and changes of package fsm, and package actors.
package tracing

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Config is what a Tracer is made of. All fields are needed.
type Config struct {
	URL     string // of the collector, which speaks OTLP over HTTP
	Node    string // its name
	Version string
	Logger  *slog.Logger
}

// Tracer sends spans. A nil Tracer does nothing.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer

	mu     sync.Mutex
	causes map[cairn.ShareID]cause // of what shares are busy with
}

// cause is a change that is being carried out.
type cause struct {
	token string
	ends  time.Time // of the trace, whatever the share still waits for
}

// longest is how long a trace can get.
const longest = 10 * time.Minute

// New returns a Tracer, which connects when it has something to send.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	return NewObserved(ctx, cfg, func(error) {})
}

// NewObserved is New with a function that receives the result of each export of spans.
func NewObserved(ctx context.Context, cfg Config, observe func(error)) (*Tracer, error) {
	collector, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(cfg.URL))
	if err != nil {
		return nil, fmt.Errorf("traces: %w", err)
	}
	about := resource.NewSchemaless(
		attribute.String("service.name", "cairn"), attribute.String("service.instance.id", cfg.Node), attribute.String("service.version", cfg.Version))
	provider := sdk.NewTracerProvider(sdk.WithBatcher(&quiet{collector, cfg, observe}), sdk.WithIDGenerator(ids{}), sdk.WithResource(about))
	return &Tracer{provider: provider, tracer: provider.Tracer("github.com/cairn-storage/cairn"), causes: make(map[cairn.ShareID]cause)}, nil
}

// Close sends what is left.
func (t *Tracer) Close(ctx context.Context) error {
	if t == nil {
		return nil
	}
	return t.provider.Shutdown(ctx)
}

// Call begins the span of a call that changes something. The first node that gets it has the root of the trace, and the leader, to which it is
// forwarded, a part of that.
func (t *Tracer) Call(ctx context.Context, token, name string, forwarded bool) (within context.Context, end func(error)) {
	if t == nil {
		return ctx, func(error) {}
	}
	if forwarded {
		ctx = trace.ContextWithSpanContext(ctx, rootOf(token))
	} else {
		ctx = context.WithValue(ctx, rootKey{}, token)
	}
	within, span := t.tracer.Start(ctx, name, trace.WithSpanKind(trace.SpanKindServer))
	return within, func(err error) { finish(span, err) }
}

// Follow learns which changes the shares are busy with.
func (t *Tracer) Follow(v *fsm.View, changes []fsm.Change) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, change := range changes {
		share := shareOf(v, change)
		if change.Token != "" && share != "" {
			t.causes[share] = cause{change.Token, time.Now().Add(longest)}
		}
		if _, traced := t.causes[share]; traced && !busy(v, share) {
			delete(t.causes, share)
		}
	}
}

func shareOf(v *fsm.View, change fsm.Change) cairn.ShareID {
	switch change.Table {
	case fsm.TableReplicas:
		if row := v.Replica(cairn.ReplicaID(change.Key)); row != nil {
			return row.Share
		}
	case fsm.TableShares, fsm.TableTasks, fsm.TableMoves:
		return cairn.ShareID(change.Key)
	}
	return ""
}

// busy reports whether a node has something to do for the share, or a standby is still to be filled.
func busy(v *fsm.View, share cairn.ShareID) bool {
	if v.Task(share).Running() || v.Move(share).Running() {
		return true
	}
	for r := range v.ReplicasOf(share) {
		if !r.Settled() || r.State == cairn.ReplicaOutOfSync {
			return true
		}
	}
	return false
}

// finish ends a span with what went wrong, if anything did.
func finish(span trace.Span, err error) {
	if err != nil {
		span.SetStatus(codes.Error, err.Error())
	}
	span.End()
}

// rootKey is the token of the change whose root span is begun.
type rootKey struct{}

// rootOf is the first span of a change, as every node can tell it.
func rootOf(token string) trace.SpanContext {
	sum := sha256.Sum256([]byte(token))
	id, err := uuid.Parse(token)
	if err != nil { // the API takes any text
		copy(id[:], sum[8:])
	}
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID(id), SpanID: trace.SpanID(sum[:8]), TraceFlags: trace.FlagsSampled, Remote: true})
}

// ids gives the first span of a change the IDs that all nodes expect, and others random ones.
type ids struct{}

func (ids) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	token, _ := ctx.Value(rootKey{}).(string)
	root := rootOf(token)
	return root.TraceID(), root.SpanID()
}

func (ids) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	for i := range id {
		id[i] = byte(rand.Uint32())
	}
	return id
}

// quiet logs that spans could not be sent, and keeps nobody from working. They are lost then.
type quiet struct {
	sdk.SpanExporter
	cfg     Config
	observe func(error)
}

// ExportSpans implements sdk.SpanExporter.
func (q *quiet) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	err := q.SpanExporter.ExportSpans(ctx, spans)
	if err != nil {
		err = errors.New(hide(err.Error(), q.cfg.URL))
		q.cfg.Logger.Warn("traces: were not sent", "spans", len(spans), "error", err)
	}
	q.observe(err)
	return nil
}

// hide leaves out the path of the collector's URL, which may have a token in it.
func hide(text, collector string) string {
	u, err := url.Parse(collector)
	if err != nil {
		return "the URL of the collector cannot be read"
	}
	return strings.ReplaceAll(text, u.Host+u.EscapedPath(), u.Host)
}
