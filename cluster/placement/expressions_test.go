package placement

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCheckSpecValidatesExpressions(t *testing.T) {
	for _, tc := range []struct{ key, text, want string }{
		{SpecFilter, `node.labels.disk == "ssd" && pool.free > 100 * GiB`, ""},
		{SpecFilter, `node.labels["rack"] in ["a", "b"]`, ""},
		{SpecFilter, `pool.fre > 1`, "character 6: pool has no field fre"},
		{SpecFilter, `pool.free`, "expected bool, but got int64"},
		{SpecFilter, `now().Hour() > 6`, "character 1: unknown name now"},
		{SpecFilter, `size <`, "character 6: unexpected token EOF"},
		{SpecGoodness, `100.0 * pool.free / pool.total`, ""},
		{SpecGoodness, `pool.driver == "zfs" ? 100 : 10`, ""},
		{SpecGoodness, `"good"`, "expected float64, but got string"},
	} {
		err := CheckSpec(tc.key, tc.text)
		if (err == nil) != (tc.want == "") || err != nil && (!strings.Contains(err.Error(), tc.want) || !errors.Is(err, cairn.ErrInvalid)) {
			t.Errorf("%s %s: %v, want %q", tc.key, tc.text, err, tc.want)
		}
	}
}

// requestWithExpressions returns a request whose share type has the given filter and scoring
// expressions.
func requestWithExpressions(filter, goodness string) Request {
	return newRequest(func(r *Request) { r.Type.Specs = map[string]string{SpecFilter: filter, SpecGoodness: goodness} })
}

func TestExpressionsFilterAndScorePools(t *testing.T) {
	fast, slow := newCandidate("n1", "fast", func(c *Candidate) {
		c.Node.Labels, c.Provisioned, c.Leaders = map[string]string{"disk": "ssd"}, 80*gib, 9
	}), newCandidate("n2", "slow")
	for _, tc := range []struct {
		name, filter, goodness string
		want, reason           string // the chosen pool, and why the other pool is rejected
	}{
		{"none", "", "", "slow", ""},
		{"filter", `node.labels.disk == "ssd"`, "", "fast", `the type excludes it: node.labels.disk == "ssd"`},
		{"filter that fails", `100 % node.active >= 0`, "", "fast", "the type's expression fails for it: runtime error: integer divide by zero"},
		{"goodness outweighs the rest", "", `node.labels.disk == "ssd" ? 100 : 0`, "fast", ""},
		{"goodness out of range scores 0", "", `node.labels.disk == "ssd" ? 101 : 0`, "slow", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chosen, verdicts, err := placeAndExplain(requestWithExpressions(tc.filter, tc.goodness), []Candidate{fast, slow})
			if err != nil || chosen.Name != tc.want {
				t.Fatalf("chose %v, %v, want %s; %+v", chosen, err, tc.want, verdicts)
			}
			for _, v := range verdicts {
				if v.PoolName != tc.want && v.Reason != tc.reason {
					t.Errorf("%s: %q, want %q", v.PoolName, v.Reason, tc.reason)
				}
			}
		})
	}
	if _, err := Place(requestWithExpressions(`pool.colour == "red"`, ""), []Candidate{fast}); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("a type of a newer version: %v, want %v", err, cairn.ErrNotSupported)
	}
}

// BenchmarkPlace measures a placement among 1,000 nodes with 10 pools each.
func BenchmarkPlace(b *testing.B) {
	var all []Candidate
	for n := range 1000 {
		for p := range 10 {
			all = append(all, newCandidate(fmt.Sprintf("node%04d", n), fmt.Sprint("pool", p), func(c *Candidate) {
				c.Provisioned, c.Leaders, c.Free = int64(n%90)*gib, p, 50*gib
			}))
		}
	}
	for name, req := range map[string]Request{
		"plain": newRequest(), "expressions": requestWithExpressions(`pool.free > size && node.zone == ""`, `100.0 * pool.free / pool.total`),
		"refused": {Size: 1 << 50, Fit: fsm.Fit{Protocol: cairn.ProtocolWebDAV, Type: &cairn.ShareType{}}},
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := Place(req, all); (err == nil) != (name != "refused") {
					b.Fatal(err)
				}
			}
		})
	}
}
