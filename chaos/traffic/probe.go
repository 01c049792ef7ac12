package traffic

import (
	"context"
	"errors"
	"sync"
)

// NewProbe returns a function that writes one record to the share. Up to overlap calls may run at
// the same time, each on its own connection. Call NewProbe before Start.
func (t *Traffic) NewProbe(ctx context.Context, share *Share, overlap int) (func(context.Context) error, error) {
	var mu sync.Mutex
	var idle []*writer // The last one has most recently finished, so it is probably connected.
	for range overlap {
		a, err := t.newWorker()
		if err != nil {
			return nil, err
		}
		endpoints, err := t.Endpoints(ctx, share)
		if err != nil {
			return nil, err
		}
		idle = append(idle, &writer{worker: a, share: share, endpoints: endpoints, current: a.random.IntN(len(endpoints))})
	}
	return func(ctx context.Context) error {
		mu.Lock()
		if len(idle) == 0 {
			mu.Unlock()
			return errors.New("probe: all connections are waiting")
		}
		w := idle[len(idle)-1]
		idle = idle[:len(idle)-1]
		mu.Unlock()
		err := w.tryWrite(ctx)
		mu.Lock()
		defer mu.Unlock()
		idle = append(idle, w)
		return err
	}, nil
}
