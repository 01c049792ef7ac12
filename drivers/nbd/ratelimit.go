package nbd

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

// waitForRateLimit blocks until the request may start. It returns false if the connection closes
// first. Flushes and block status requests transfer no data and are never delayed.
func (c *connection) waitForRateLimit(q request) bool {
	rate := c.volume.settings.Load().spec.Rate
	if rate == (cairn.Rate{}) || q.command == cmdFlush || q.command == cmdBlockStatus {
		return true
	}
	length := int64(q.length)
	if q.command != cmdRead && q.command != cmdWrite {
		length = 0
	}
	wait := c.volume.limiter.reserve(time.Now(), rate, length)
	if wait == 0 {
		return true
	}
	c.finishBatch()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-c.ctx.Done():
		return false
	}
}
