package export

import (
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// burst is the longest idle period whose unused rate allowance clients can spend later.
const burst = 100 * time.Millisecond

// rateLimiter limits the combined request rate of a volume's clients. A request waits until the
// earlier requests have been paid for at the allowed rate; its own size delays only later requests.
// Rate limiting libraries would reject a request that exceeds the burst size.
type rateLimiter struct {
	mu sync.Mutex
	// operations and bytes are the earliest times at which the IOPS limit and the bandwidth limit
	// allow the next request.
	operations, bytes time.Time
}

// reserve accounts for a request and returns how long the request must wait.
func (p *rateLimiter) reserve(now time.Time, rate cairn.Rate, length int64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(delayForRateLimit(&p.operations, now, 1, rate.Operations), delayForRateLimit(&p.bytes, now, length, rate.Bytes))
}

func delayForRateLimit(paid *time.Time, now time.Time, amount, perSecond int64) time.Duration {
	if perSecond == 0 || amount == 0 {
		return 0
	}
	if oldest := now.Add(-burst); paid.Before(oldest) {
		*paid = oldest
	}
	wait := paid.Sub(now)
	*paid = paid.Add(time.Duration(float64(amount) / float64(perSecond) * float64(time.Second)))
	return max(wait, 0)
}

// ReserveRate accounts for a request with that much data, and returns how long it must wait.
func (v *Volume) ReserveRate(length int64) time.Duration {
	return v.limiter.reserve(time.Now(), v.Settings().Spec.Rate, length)
}
