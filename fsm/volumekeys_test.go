package fsm

import (
	"slices"
	"testing"
)

// A node destroys each wrapping key that is neither current nor used, so no row may return to one.
func TestRotationLeavesNoRowWithDestroyedKey(t *testing.T) {
	const rotated = withEncrypted + "rotate-key 1-test 2-test;"
	for _, test := range []struct {
		name, script, rejection string
		used                    []string
	}{
		{"before rewrapping", rotated, "", []string{"1-test"}},
		{"rewrapped", rotated + "rewrap k 2-test", "", []string{"2-test"}},
		{"rewrapped by a former leader", rotated + "rotate-key 2-test 3-test; rewrap k 2-test", "has just been rotated", []string{"1-test"}},
		{"deleted meanwhile", rotated + deleteE + "rewrap k 2-test", "", nil},
		{"created with the old key", rotated + "rewrap k 2-test; create-share n type=secret key=k2" + inPool, "has just been rotated", []string{"2-test"}},
		{"concurrent rotation", rotated + "rotate-key 1-test 2-other", "has just been rotated", []string{"1-test"}},
		{"back to the old key", rotated + "rotate-key 2-test 1-test", "is not new", []string{"1-test"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := expectLastCommand(t, test.script, test.rejection).UsedWrappingKeys(); !slices.Equal(got, test.used) {
				t.Errorf("the rows use the wrapping keys %v, want %v", got, test.used)
			}
		})
	}
}
