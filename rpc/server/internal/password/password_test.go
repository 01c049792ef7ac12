package password

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestCheck(t *testing.T) {
	c := NewChecker(time.Now)
	hash, err := c.Hash(t.Context(), "right")
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct {
		hash, password string
		want           error
	}{
		"right": {hash, "right", nil}, "wrong": {hash, "wrong", ErrWrong}, "no password": {"", "", ErrWrong},
	} {
		if got := c.Check(t.Context(), Attempt{name, "192.0.2.1"}, test.hash, test.password); !errors.Is(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
	for range addressBurst + 5 {
		c.record(Attempt{"eve", "192.0.2.1"}, false)
	}
	if got := c.Check(t.Context(), Attempt{"ann", "192.0.2.1"}, hash, "right"); !errors.Is(got, cairn.ErrBusy) {
		t.Errorf("after many failures: got %v, want ErrBusy", got)
	}
}

func TestThrottle(t *testing.T) {
	now := time.Unix(1e9, 0)
	th := newThrottle(func() time.Time { return now })
	guess := func(address string) (admitted int) {
		for a := (Attempt{"ann", address}); th.admit(a) == nil; admitted++ {
			th.record(a, false)
		}
		return admitted
	}
	expect := func(what, address string, want error) {
		t.Helper()
		if got := th.admit(Attempt{"ann", address}); !errors.Is(got, want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	th.record(Attempt{"ann", "192.0.2.1"}, true)
	if got := guess("2001:db8::1"); got != addressBurst {
		t.Errorf("one address got %d guesses, want %d", got, addressBurst)
	}
	expect("same IPv6 network", "2001:db8::2", errThrottled)
	expect("after one stranger", "192.0.2.2", nil)
	for i := range 5 {
		guess(fmt.Sprint("198.51.100.", i))
	}
	expect("after many strangers", "192.0.2.2", errThrottled)
	expect("address of an earlier login", "192.0.2.1", nil)
	now = now.Add(userInterval)
	expect("a second later", "192.0.2.2", nil)
}
