package fault

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// shiftClock kills a server and restarts it with a random offset on its monotonic clocks. Healing
// either restarts the server with the machine's clocks or keeps the offset. If the offset is kept,
// a later clock fault with a smaller offset moves the clocks backwards.
func shiftClock(_ context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	units := []time.Duration{time.Second, time.Minute, time.Hour}
	ahead := time.Duration(1+random.IntN(120)) * units[random.IntN(len(units))]
	resetOnHeal := random.IntN(2) == 0
	w.Log("%s: monotonic clock offset is %s (was %s); reset on heal: %t", target.Name, ahead, target.Clock(), resetOnHeal)
	heal := func(ctx context.Context) error {
		if resetOnHeal {
			if err := restartWithClockOffset(target, 0); err != nil {
				return err
			}
			resetOnHeal = false
		}
		if err := ensureRunning(target); err != nil {
			return err
		}
		// Wait until the server is up, to detect a failed start. The start fails if the killed
		// process still held the pool's lock.
		return w.Cluster.AwaitUp(ctx, target)
	}
	return heal, restartWithClockOffset(target, ahead)
}

func restartWithClockOffset(s *local.Server, ahead time.Duration) error {
	if err := s.Kill(); err != nil {
		return err
	}
	s.SetClock(ahead)
	return s.Start()
}
