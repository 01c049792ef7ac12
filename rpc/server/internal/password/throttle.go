package password

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// Attempt identifies a login for the rate limits.
type Attempt struct {
	// User is the user as the client named it, so that the limits do not reveal whether it exists.
	User    string
	Address string // the client's IP address
}

// A limit allows a burst of failures, and then one per interval. The limit of a user is above that
// of an address, so a single address cannot lock a user out.
const (
	addressBurst, addressInterval = 10, 3 * time.Second
	userBurst, userInterval       = 20, time.Second
)

// maxTrusted limits the remembered pairs of a user and an address.
const maxTrusted = 16384

var errThrottled = fmt.Errorf("login: too many attempts have failed; try again in a few seconds: %w", cairn.ErrBusy)

type key [sha256.Size]byte

type limit struct {
	key      key
	burst    time.Duration
	interval time.Duration
}

// throttle limits failed logins per address and per user. A user who has logged in from an address
// has a separate limit there, so the failures of strangers do not affect the user.
type throttle struct {
	now func() time.Time

	mu sync.Mutex
	// drained holds the time at which each limit has forgotten its failures. Every failure costs a
	// hash, which bounds the size.
	drained   map[key]time.Time
	nextSweep time.Time
	trusted   map[key]bool
}

func newThrottle(now func() time.Time) *throttle {
	return &throttle{now: now, drained: map[key]time.Time{}, trusted: map[key]bool{}}
}

func keyOf(network, user string) key { return sha256.Sum256([]byte(network + "\x00" + user)) }

// network returns the client's address, or its /64 for IPv6, because one host can use all of that.
func (a Attempt) network() string {
	if addr, err := netip.ParseAddr(a.Address); err == nil && addr.Unmap().Is6() {
		return netip.PrefixFrom(addr, 64).Masked().String()
	}
	return "ip " + a.Address
}

func (t *throttle) limitsOf(a Attempt) []limit {
	if pair := keyOf(a.network(), a.User); t.trusted[pair] {
		return []limit{{pair, addressBurst, addressInterval}}
	}
	return []limit{{keyOf(a.network(), ""), addressBurst, addressInterval}, {keyOf("", a.User), userBurst, userInterval}}
}

func (t *throttle) admit(a Attempt) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	for _, l := range t.limitsOf(a) {
		if t.drained[l.key].Sub(now) > (l.burst-1)*l.interval {
			return errThrottled
		}
	}
	return nil
}

func (t *throttle) record(a Attempt, succeeded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if succeeded {
		for other := range t.trusted {
			if len(t.trusted) < maxTrusted {
				break
			}
			delete(t.trusted, other)
		}
		t.trusted[keyOf(a.network(), a.User)] = true
		return
	}
	now := t.now()
	if now.After(t.nextSweep) {
		maps.DeleteFunc(t.drained, func(_ key, at time.Time) bool { return at.Before(now) })
		t.nextSweep = now.Add(time.Minute)
	}
	for _, l := range t.limitsOf(a) {
		t.drained[l.key] = now.Add(max(t.drained[l.key].Sub(now), 0) + l.interval)
	}
}
