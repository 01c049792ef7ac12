package fence

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// An address lapses if it vanishes although the node means to have it. One that expires with the
// lease, as in an election, does not lapse.

// allowExpiry records that the node stops renewing the addresses that match. Those that have already
// expired have lapsed, because this process was stalled.
func (a *Addresses) allowExpiry(matches func(netip.Prefix) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for address, h := range a.assigned {
		if matches(address) {
			a.recordLapseIfExpired(address, h)
			h.mayExpire = true
		}
	}
}

// recordLapseIfExpired needs a.mu.
func (a *Addresses) recordLapseIfExpired(address netip.Prefix, h *assignment) {
	if !h.mayExpire && !time.Now().Before(h.expiresAt) {
		a.recordLapse(address)
	}
}

func anyAddress(netip.Prefix) bool { return true }

// recordLapse needs a.mu.
func (a *Addresses) recordLapse(address netip.Prefix) {
	if a.lapsedAt == nil {
		a.lapsedAt = make(map[netip.Prefix]time.Time)
	}
	a.lapsedAt[address] = time.Now()
	a.Logger.Warn("service address has lapsed", "address", address)
}

// CheckLapses returns an error if an address has lapsed within the period, or is missing since then.
func (a *Addresses) CheckLapses(period time.Duration) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.lapsedAt, func(address netip.Prefix, at time.Time) bool {
		return a.assigned[address] != nil && time.Since(at) >= period
	})
	if len(a.lapsedAt) == 0 {
		return nil
	}
	first := slices.MinFunc(slices.Collect(maps.Keys(a.lapsedAt)), netip.Prefix.Compare)
	subject := fmt.Sprintf("service address %s has", first.Addr())
	if len(a.lapsedAt) > 1 {
		subject = fmt.Sprintf("%d service addresses, such as %s, have", len(a.lapsedAt), first.Addr())
	}
	return fmt.Errorf("%s lapsed, which interrupts clients; check whether the node is overloaded, or another program removes addresses", subject)
}
