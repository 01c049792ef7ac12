// Package tracing exports OpenTelemetry traces of changes. A trace covers the API call, the actors'
// work on each node, and their calls to storage drivers.
//
// The trace ID is the change's idempotency token. Every node finds the token in the Raft log, so no
// trace context has to be propagated between nodes. The package depends on package actors and on
// the views and changes of package fsm.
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

// Config configures a Tracer. All fields are required.
type Config struct {
	URL     string // URL of the collector (OTLP over HTTP)
	Node    string // name of this node
	Version string
	Logger  *slog.Logger
}

// Tracer creates and exports spans. A nil Tracer does nothing.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer

	mu            sync.Mutex
	activeChanges map[cairn.ShareID]activeChange // the change in progress for each share
}

// activeChange is a traced change that is still in progress.
type activeChange struct {
	token     string
	expiresAt time.Time // tracing stops at this time, even if the share is still busy
}

// maxTraceDuration limits the duration of a trace.
const maxTraceDuration = 10 * time.Minute

// New returns a Tracer. It connects to the collector when it first exports spans.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	return NewWithExportCallback(ctx, cfg, func(error) {})
}

// NewWithExportCallback is New with a function that receives the result of each export of spans.
func NewWithExportCallback(ctx context.Context, cfg Config, observe func(error)) (*Tracer, error) {
	collector, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(cfg.URL))
	if err != nil {
		return nil, fmt.Errorf("traces: %w", err)
	}
	about := resource.NewSchemaless(
		attribute.String("service.name", "cairn"), attribute.String("service.instance.id", cfg.Node), attribute.String("service.version", cfg.Version))
	provider := sdk.NewTracerProvider(sdk.WithBatcher(&loggingExporter{collector, cfg, observe}), sdk.WithIDGenerator(idGenerator{}), sdk.WithResource(about))
	return &Tracer{provider: provider, tracer: provider.Tracer("github.com/cairn-storage/cairn"), activeChanges: make(map[cairn.ShareID]activeChange)}, nil
}

// Close flushes the remaining spans and shuts the tracer down.
func (t *Tracer) Close(ctx context.Context) error {
	if t == nil {
		return nil
	}
	return t.provider.Shutdown(ctx)
}

// Call starts the span of a mutating API call. The node that first receives the call creates the
// root span. If the call is forwarded, the leader creates a child span.
func (t *Tracer) Call(ctx context.Context, token, name string, forwarded bool) (spanCtx context.Context, end func(error)) {
	if t == nil {
		return ctx, func(error) {}
	}
	if forwarded {
		ctx = trace.ContextWithSpanContext(ctx, rootSpanContext(token))
	} else {
		ctx = context.WithValue(ctx, rootKey{}, token)
	}
	spanCtx, span := t.tracer.Start(ctx, name, trace.WithSpanKind(trace.SpanKindServer))
	return spanCtx, func(err error) { endSpan(span, err) }
}

// Follow records which traced request is in progress on each share, based on the state machine's
// changes.
func (t *Tracer) Follow(v *fsm.View, changes []fsm.Change) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, change := range changes {
		share := shareOfChangedRow(v, change)
		if change.Token != "" && share != "" {
			t.activeChanges[share] = activeChange{change.Token, time.Now().Add(maxTraceDuration)}
		}
		if _, traced := t.activeChanges[share]; traced && !isShareBusy(v, share) {
			delete(t.activeChanges, share)
		}
	}
}

func shareOfChangedRow(v *fsm.View, change fsm.Change) cairn.ShareID {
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

// isShareBusy reports whether a node has pending work for the share, or a standby is still out of
// sync.
func isShareBusy(v *fsm.View, share cairn.ShareID) bool {
	if v.Task(share).Running() || v.Move(share).Running() {
		return true
	}
	for r := range v.ReplicasOf(share) {
		if !r.Settled() || r.DisplayState() == cairn.ReplicaOutOfSync {
			return true
		}
	}
	return false
}

// endSpan ends a span, and marks it as failed if err is not nil.
func endSpan(span trace.Span, err error) {
	if err != nil {
		span.SetStatus(codes.Error, err.Error())
	}
	span.End()
}

// rootKey is the context key for the token of the change whose root span is being started.
type rootKey struct{}

// rootSpanContext derives the root span of a change from its token, so that all nodes agree on it.
func rootSpanContext(token string) trace.SpanContext {
	sum := sha256.Sum256([]byte(token))
	id, err := uuid.Parse(token)
	// The API accepts any string as a token, so use its hash if it is not a UUID.
	if err != nil {
		copy(id[:], sum[8:])
	}
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID(id), SpanID: trace.SpanID(sum[:8]), TraceFlags: trace.FlagsSampled, Remote: true})
}

// idGenerator derives the IDs of a root span from the change's token, and gives other spans random
// IDs.
type idGenerator struct{}

func (idGenerator) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	token, _ := ctx.Value(rootKey{}).(string)
	root := rootSpanContext(token)
	return root.TraceID(), root.SpanID()
}

func (idGenerator) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	for i := range id {
		id[i] = byte(rand.Uint32())
	}
	return id
}

// loggingExporter logs export errors instead of returning them. The spans of a failed export are
// lost.
type loggingExporter struct {
	sdk.SpanExporter
	cfg     Config
	observe func(error)
}

// ExportSpans implements sdk.SpanExporter.
func (q *loggingExporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	err := q.SpanExporter.ExportSpans(ctx, spans)
	if err != nil {
		err = errors.New(redactURLPath(err.Error(), q.cfg.URL))
		q.cfg.Logger.Warn("traces: spans were not sent", "spans", len(spans), "error", err)
	}
	q.observe(err)
	return nil
}

// redactURLPath removes the path of the collector's URL from text, because the path may contain a
// token.
func redactURLPath(text, collector string) string {
	u, err := url.Parse(collector)
	if err != nil {
		return "the collector's URL is invalid"
	}
	return strings.ReplaceAll(text, u.Host+u.EscapedPath(), u.Host)
}
