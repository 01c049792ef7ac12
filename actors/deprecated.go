package actors

import (
	"context"
	"time"
)

// Deprecated: Use [SetStep].
func Doing(ctx context.Context, step string) { SetStep(ctx, step) }

// Deprecated: Use [RequeueAt].
func Until(due, now time.Time) Outcome { return RequeueAt(due, now) }
