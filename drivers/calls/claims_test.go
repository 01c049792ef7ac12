package calls

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestClaimsDetectConflicts(t *testing.T) {
	var c Claims
	read := func(names ...string) func() (func(), error) {
		return func() (func(), error) { return c.Read(names...) }
	}
	remove := func(name string) func() (func(), error) {
		return func() (func(), error) { return c.Remove(name) }
	}
	check := func(name string) func() (func(), error) {
		return func() (func(), error) { return func() {}, c.Check(name) }
	}
	tests := []struct {
		name          string
		first, second func() (func(), error)
		collide       bool
	}{
		{"two readers", read("s1", "s2"), read("s2"), false},
		{"removed while it is read", read("s1", "s2"), remove("s2"), true},
		{"read while it is removed", remove("s2"), read("s1", "s2"), true},
		{"removed twice", remove("s1"), remove("s1"), true},
		{"checked while it is read", read("s1"), check("s1"), true},
		{"checked before", check("s1"), remove("s1"), false},
		{"different ones", read("s1"), remove("s2"), false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			release, err := tt.first()
			if err != nil {
				t.Fatalf("first claim: %v", err)
			}
			releaseSecond, err := tt.second()
			if errors.Is(err, cairn.ErrInUse) != tt.collide {
				t.Errorf("second claim: %v; want conflict: %t", err, tt.collide)
			}
			if err == nil {
				releaseSecond()
			}
			release()
			if len(c.counts) > 0 {
				t.Errorf("claims remain after release: %v", c.counts)
			}
		})
	}
}
