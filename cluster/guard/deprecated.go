package guard

import "context"

// Deprecated: Use [Ledger.NextAck].
func (l *Ledger) Heard() <-chan struct{} { return l.NextAck() }

// Deprecated: Use [Rewind.LostEntries].
func (r *Rewind) Forgot(ctx context.Context) uint64 { return r.LostEntries(ctx) }

// Deprecated: Use [Rewind.ExchangePositions].
func (r *Rewind) Tell(t *Transport) { r.ExchangePositions(t) }

// Deprecated: Use [Transfer.DetectStuck].
func (t *Transfer) Refused(ctx context.Context) (stuck bool) { return t.DetectStuck(ctx) }

// Deprecated: Use [Transport.SuccessorChanged].
func (t *Transport) Succeeded() <-chan struct{} { return t.SuccessorChanged() }
