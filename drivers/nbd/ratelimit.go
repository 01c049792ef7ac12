package nbd

import (
	"time"

	"github.com/cairn-storage/cairn"
)

// waitForRateLimit blocks until the request may start. It returns false if the connection closes
// first. Flushes and block status requests transfer no data and are never delayed.
func (c *connection) waitForRateLimit(q request) bool {
	rate := c.volume.Settings().Spec.Rate
	if rate == (cairn.Rate{}) || q.command == cmdFlush || q.command == cmdBlockStatus {
		return true
	}
	length := int64(q.length)
	if q.command != cmdRead && q.command != cmdWrite {
		length = 0
	}
	wait := c.volume.ReserveRate(length)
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
