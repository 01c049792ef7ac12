package tracing

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
)

// Actor wraps an actor (a reconciler) so that its runs are traced while they carry out a requested
// change. share returns the share that a resource belongs to, or "" if there is none.
func (t *Tracer) Actor(kind cairn.Kind, actor actors.Actor, share func(id string) cairn.ShareID) actors.Actor {
	if t == nil {
		return actor
	}
	return &tracedActor{t, kind, actor, share}
}

type tracedActor struct {
	tracer *Tracer
	kind   cairn.Kind
	actor  actors.Actor
	share  func(id string) cairn.ShareID
}

// Reconcile implements actors.Actor.
func (a *tracedActor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	a.tracer.mu.Lock()
	change := a.tracer.activeChanges[a.share(id)]
	a.tracer.mu.Unlock()
	// Skip tracing if the share's traced change has expired, or there is none (zero expiresAt).
	if time.Now().After(change.expiresAt) {
		return a.actor.Reconcile(ctx, id)
	}
	ctx, span := a.tracer.tracer.Start(trace.ContextWithSpanContext(ctx, rootSpanContext(change.token)), "actor "+string(a.kind), trace.WithAttributes(attribute.String("id", id)))
	outcome, err := a.actor.Reconcile(ctx, id)
	endSpan(span, err)
	return outcome, err
}
