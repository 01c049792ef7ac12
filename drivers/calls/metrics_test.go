package calls

import (
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestTotalsCountByOperationAndOutcome(t *testing.T) {
	c := &Calls{Pool: "n1/data"}
	for _, fails := range []error{nil, nil, fmt.Errorf("snapshot s: %w", cairn.ErrNotFound), fmt.Errorf("what is this")} {
		_, err := Change(t.Context(), c, "r1", "delete snapshot", func() (int, error) { return 0, fails })
		if (err == nil) != (fails == nil) {
			t.Fatal(err)
		}
	}
	late, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	_, _ = Inspect(late, c, "", "info", func() (int, error) { return 0, nil }) // The timeout must be counted too.
	got := make(map[Kind]uint64)
	for kind, total := range c.Totals {
		got[kind] = total.Calls
	}
	if want := map[Kind]uint64{{"delete_snapshot", "ok"}: 2, {"delete_snapshot", "not_found"}: 1, {"delete_snapshot", "error"}: 1, {"info", "timed_out"}: 1}; !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
