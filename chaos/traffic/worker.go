package traffic

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn/rpc/client"
)

// worker is one simulated client, with its own random source and API connection.
type worker struct {
	*Record
	api    *client.Client
	number int
	random *rand.Rand
	pause  time.Duration // mean time between two operations
}

// withProbability returns true with the given probability in percent.
func (a *worker) withProbability(percent int) bool { return a.random.IntN(100) < percent }

// sleepBetweenOps sleeps for a random time around the worker's pause. It returns false if ctx is
// done.
func (a *worker) sleepBetweenOps(ctx context.Context) bool {
	timer := time.NewTimer(a.pause/2 + time.Duration(a.random.Int64N(int64(a.pause))))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return ctx.Err() == nil
	}
}
