package calls

import (
	"context"

	"github.com/cairn-storage/cairn"
)

// Deprecated: Use [Inspect].
func Look[T any](ctx context.Context, c *Calls, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	return Inspect(ctx, c, id, op, f)
}

// Deprecated: Use [RunUnlocked].
func Beside[T any](ctx context.Context, c *Calls, id cairn.ReplicaID, op string, f func() (T, error)) (T, error) {
	return RunUnlocked(ctx, c, id, op, f)
}

// Deprecated: Use [RunWithContext].
func Within(ctx context.Context, do func() error) error { return RunWithContext(ctx, do) }
