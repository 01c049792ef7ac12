package blockwriter

import (
	"slices"
	"testing"
)

func TestCheckAcceptsOnlyVersionsBetweenHistories(t *testing.T) {
	before, after := History{0: 2, 1: 1}, History{0: 3, 1: 1}
	for name, tt := range map[string]struct {
		image   []byte
		isValid bool
	}{
		"oldest":          {slices.Concat(content(0, 2), content(1, 1)), true},
		"newest":          {slices.Concat(content(0, 3), content(1, 1), content(2, 0)), true},
		"lost write":      {slices.Concat(content(0, 1), content(1, 1)), false},
		"later write":     {slices.Concat(content(0, 4), content(1, 1)), false},
		"misplaced block": {slices.Concat(content(1, 2), content(1, 1)), false},
		"torn block":      {slices.Concat(content(0, 2)[:512], content(0, 3)[512:], content(1, 1)), false},
		"too small":       {content(0, 2), false},
	} {
		t.Run(name, func(t *testing.T) {
			if err := before.Check(tt.image, after); (err == nil) != tt.isValid {
				t.Errorf("Check = %v, want valid: %t", err, tt.isValid)
			}
		})
	}
}
