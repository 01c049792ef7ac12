package fsm

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkLedger compares the ledger that commands maintained with that of a restored state, and with
// the stored usage, which is counted independently.
func checkLedger(t rapid.TB, v, restored *View) {
	t.Helper()
	all := func(l ledger) (sums []charge) {
		l.sums.Ascend(func(c charge) bool { sums = append(sums, c); return true })
		return sums
	}
	if got, want := all(v.ledger), all(restored.ledger); !slices.Equal(got, want) {
		t.Errorf("ledger %+v, but the rows have %+v", got, want)
	}
	for u := range v.usage.scan("") {
		total := usageAsLimits(*u)
		for _, r := range resources {
			for name, want := range map[string]int64{r.flag: *r.field(&total) - *r.field(&u.Volumes), volumeLimitName(r.flag): *r.field(&u.Volumes)} {
				rule, _ := ruleOf(cairn.QuotaResource(name))
				if got := v.usageOf(cairn.QuotaScope{Project: u.Project}, rule); got != want {
					t.Errorf("project %s: the ledger has %d %s, want %d", u.Project, got, name, want)
				}
			}
		}
	}
}
