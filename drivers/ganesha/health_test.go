package ganesha

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

type busyThrottle struct{ drivers.Throttle }

func (busyThrottle) HasWaiters() bool { return true }

func TestThrottledServerIsNotHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		e := &Exporter{server: &server{ready: true, silence: time.Minute, throttle: busyThrottle{}}}
		e.server.ping = func(context.Context) error {
			if err := e.ReplyError(); err != nil {
				t.Fatal(err)
			}
			return context.DeadlineExceeded
		}
		e.server.monitorHealth(ctx, nil)
	})
}
