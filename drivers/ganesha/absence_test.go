package ganesha

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestLeasesAreRenewedOnlyForUnreachableHosts(t *testing.T) {
	const (
		registered4 = "CREATE_SESSION client addr=::ffff:10.0.0.5 clientid=Epoch=0x0000002a Counter=0x00000001 -------------------"
		registered6 = "SETCLIENTID_CONFIRM client addr=10.0.0.5 clientid=Unique=0x0000002a Counter=0x00000001 setclientid_confirm=0x01"
		expired     = "Expiring {0x7f10 ClientID={Epoch=0x0000002a Counter=0x00000001} CONFIRMED Client={"
		destroyed   = "DESTROY_CLIENTID clientid=Epoch=0x0000002a Counter=0x00000001"
		never       = time.Hour
	)
	for name, tc := range map[string]struct {
		log []string
		// The host sends data at this interval, and has a connection until closesAt.
		interval, closesAt time.Duration
		// The lease of a client that is silent itself expires up to 3 s after want.
		want  time.Duration
		grace time.Duration // 0 for the default
	}{
		"unreachable":              {[]string{registered4}, never, never, 86 * time.Second, 0},
		"log of Ganesha 6":         {[]string{registered6}, never, never, 86 * time.Second, 0},
		"reset during the outage":  {[]string{registered4}, never, 30 * time.Second, 86 * time.Second, 0},
		"longest grace period":     {[]string{registered4}, never, never, 204 * time.Second, maxGrace},
		"program has exited":       {[]string{registered4}, never, time.Second, 10 * time.Second, 0},
		"dead client of idle host": {[]string{registered4}, 6700 * time.Millisecond, never, 10 * time.Second, 0},
		"client has unmounted":     {[]string{registered4, destroyed}, never, never, 10 * time.Second, 0},
		"client has expired":       {[]string{registered4, expired}, never, never, 10 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				config := DefaultConfig()
				config.Grace, config.Logger = cmp.Or(tc.grace, config.Grace), slog.New(slog.DiscardHandler)
				r, start := config.newLeaseRenewer(), time.Now()
				expiry := r.lease
				r.listSilences = func() (map[netip.Addr]time.Duration, error) {
					if time.Since(start) > tc.closesAt {
						return nil, nil
					}
					return map[netip.Addr]time.Duration{netip.MustParseAddr("10.0.0.5"): time.Since(start) % tc.interval}, nil
				}
				r.renew = func(_ context.Context, clients []uint64) error {
					// Ganesha counts whole seconds, so a lease can end a second early.
					if now := time.Since(start); now < expiry-time.Second && slices.Contains(clients, 0x2a_00000001) {
						expiry = now + r.lease
					}
					return nil
				}
				for _, text := range tc.log {
					r.observe(text)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*hostRetention)
				defer cancel()
				r.run(ctx)
				if expiry < tc.want || expiry > tc.want+3*time.Second {
					t.Errorf("the lease expires after %v, want %v", expiry, tc.want)
				}
				if tc.closesAt != never && len(r.hosts) > 0 {
					t.Error("a host without a connection is never forgotten")
				}
			})
		})
	}
}
