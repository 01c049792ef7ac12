package hypervisor

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestRetry(t *testing.T) {
	for name, c := range map[string]struct {
		results []error // further attempts hang until the deadline
		want    error
	}{
		"success":             {[]error{cairn.ErrBusy, nil}, nil},
		"permanent error":     {[]error{cairn.ErrBusy, cairn.ErrInvalid}, cairn.ErrInvalid},
		"interrupted attempt": {[]error{cairn.ErrBusy, cairn.ErrUnavailable}, cairn.ErrUnavailable},
		"no complete attempt": {nil, context.DeadlineExceeded},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			isRetryable := func(err error) bool { return !errors.Is(err, cairn.ErrInvalid) }
			err := Retry(ctx, time.Second, isRetryable, func() (err error) {
				if len(c.results) == 0 {
					<-ctx.Done()
					return ctx.Err()
				}
				err, c.results = c.results[0], c.results[1:]
				return err
			})
			if !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
		})
	}
}
