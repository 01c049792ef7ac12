package traffic

import (
	"context"
	"time"
)

// Deprecated: Use [Endpoint].
type Door = Endpoint

// Deprecated: Use [Committer].
type By = Committer

// Deprecated: Use [Record.SinceStart].
func (r *Record) On(wall time.Time) time.Duration { return r.SinceStart(wall) }

// Deprecated: Use [Record.UnexpectedErrors].
func (r *Record) Odd() []string { return r.UnexpectedErrors() }

// Deprecated: Use [Traffic.Endpoints].
func (t *Traffic) Doors(ctx context.Context, share *Share) ([]Endpoint, error) {
	return t.Endpoints(ctx, share)
}

// Deprecated: Use [Traffic.StopBackgroundWork].
func (t *Traffic) Rest(ctx context.Context) error { return t.StopBackgroundWork(ctx) }

// Deprecated: Use [Traffic.Snapshots].
func (t *Traffic) Cuts(share *Share) []string { return t.Snapshots(share) }

// Deprecated: Use [Traffic.AccessRuleShareID].
func (t *Traffic) Rules() string { return t.AccessRuleShareID() }
