package hostio

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// FlagAdmitted marks a request that the rate limit has admitted or does not apply to, and each part
// of one. NBD has no such flag, and a transport must not accept it from a host.
const FlagAdmitted = 1 << 15

// Admit waits for the rate limit, and marks the request. Execute calls it, so a transport needs it
// only to wait before it takes a lock, or to split or repeat a request.
func (e *Executor) Admit(ctx context.Context, q *client.Request) error {
	if e.Limiter.IsLimiting() && isLimited(*q) {
		if err := e.Limiter.Admit(ctx, countedBytes(*q)); err != nil {
			return err
		}
	}
	q.Flags |= FlagAdmitted
	return nil
}

// TryAdmit admits a request unless it would have to wait, and reports whether it did. The caller
// marks the request.
func (e *Executor) TryAdmit(q client.Request) bool {
	return !e.Limiter.IsLimiting() || !isLimited(q) || e.Limiter.TryAdmit(countedBytes(q))
}

// isLimited exempts flushes, because the writes before them have paid.
func isLimited(q client.Request) bool {
	return q.Flags&FlagAdmitted == 0 && q.Command != client.Flush
}

func countedBytes(q client.Request) int64 {
	if q.Command == client.Read || q.Command == client.Write {
		return int64(q.Length)
	}
	return 0
}
