package portcheck

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestAddressChecksArePacedAndPreferSuspects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addresses := make([]ServiceAddress, 100)
		for i := range addresses {
			addresses[i].Share = cairn.ShareID(fmt.Sprint(i))
		}
		broken, withheld := addresses[0], addresses[len(addresses)-1]
		var mu sync.Mutex
		counts, total := make(map[ServiceAddress]int), 0
		c := &AddressChecker{
			Ports:     &Checker{Record: func(cairn.LoopID, error) {}},
			List:      func() []ServiceAddress { return addresses },
			IsSuspect: func(a ServiceAddress) bool { return a == withheld },
			Inspect: func(_ context.Context, a ServiceAddress) (netip.Addr, error) {
				mu.Lock()
				defer mu.Unlock()
				total++
				if counts[a]++; a == broken {
					return netip.Addr{}, errors.New("broken")
				}
				return netip.Addr{}, nil
			},
		}
		go c.Run(t.Context())
		for range addresses {
			time.Sleep(interval)
			synctest.Wait()
			mu.Lock()
			if total > 2 {
				t.Fatalf("%d checks in one interval", total)
			}
			total = 0
			mu.Unlock()
		}
		mu.Lock()
		defer mu.Unlock()
		if slices.ContainsFunc(addresses, func(a ServiceAddress) bool { return counts[a] == 0 }) || min(counts[broken], counts[withheld]) < len(addresses)/3 {
			t.Errorf("checks of each address: %v", counts)
		}
	})
}
