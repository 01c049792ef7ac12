package suite

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// goal is a bound on a figure. The zero value is none.
type goal struct {
	relation string
	bound    float64
}

func atLeast(bound float64) goal { return goal{"≥", bound} }
func atMost(bound float64) goal  { return goal{"≤", bound} }

func (g goal) missedBy(figure float64) bool {
	return g.relation == "≥" && figure < g.bound || g.relation == "≤" && figure > g.bound
}

// row is one thing that was measured.
type row struct {
	what    string
	figures []float64 // one for each round
	unit    string
	goal    goal
	detail  string
	why     string // the section of README.md that explains a miss
	// guarded: CI fails if this ratio of rates falls. It must be bound by the processors, or it would change with the machine's disk.
	guarded bool
}

func middle(figures []float64) float64 { return slices.Sorted(slices.Values(figures))[len(figures)/2] }

// short renders three digits, and all of those before the point.
func short(figure float64) string {
	if figure >= 100 {
		return fmt.Sprintf("%.0f", figure)
	}
	return fmt.Sprintf("%.3g", figure)
}

func (r row) String() string {
	var spread, verdict string
	if len(r.figures) > 1 {
		spread = short(slices.Min(r.figures)) + " to " + short(slices.Max(r.figures))
	}
	switch bound := r.goal.relation + " " + short(r.goal.bound); {
	case r.goal == goal{}:
	case !r.goal.missedBy(middle(r.figures)):
		verdict = bound + ": met"
	case r.why == "":
		verdict = bound + ": **missed**"
	default:
		verdict = fmt.Sprintf("%s: **[missed](../bench/README.md#%s)**", bound, r.why)
	}
	return fmt.Sprintf("| %s | %s %s | %s | %s | %s |", r.what, short(middle(r.figures)), r.unit, spread, verdict, r.detail)
}

// report collects what the page shows.
type report struct {
	rows   []row
	curves []curve
}

// result adds a row, and shows it at once.
func (r *report) result(one row) {
	r.rows = append(r.rows, one)
	fmt.Println(one)
}

const pageFormat = `# Performance

` + "`make bench`" + ` writes this page. All servers and clients share one machine and one disk: %d cores of %s, %s.
A result is the median of the rounds, mostly five, in which Cairn and its peer take turns. [How each row is measured](../bench/README.md), and [how far a cluster grows](scale.md).

| what | result | spread | goal | detail |
|---|---|---|---|---|
%s
![Cost against the number of shares](images/cost.svg)
`

func (r *report) page(processor string) string {
	var table strings.Builder
	for _, row := range r.rows {
		fmt.Fprintln(&table, row)
	}
	return fmt.Sprintf(pageFormat, runtime.NumCPU(), processor, runtime.Version(), &table)
}

func processor(b *testing.B) string {
	info, err := os.ReadFile("/proc/cpuinfo")
	check(b, err)
	for line := range strings.Lines(string(info)) {
		if name, found := strings.CutPrefix(line, "model name"); found {
			return strings.Trim(name, "\t: \n")
		}
	}
	return runtime.GOARCH
}

// tolerated is the part of a ratio that may be lost.
const tolerated = 0.3

// losses compares the guarded rows with an earlier page. The best round counts: a busy machine spoils some rounds, and slower code all.
func (r *report) losses(page string) (losses []string) {
	guarded := slices.DeleteFunc(slices.Clone(r.rows), func(r row) bool { return !r.guarded })
	if len(guarded) == 0 {
		return []string{"no guarded row was measured"}
	}
	for _, row := range guarded {
		_, rest, _ := strings.Cut(page, "| "+row.what+" | ")
		text, _, _ := strings.Cut(rest, " ")
		if before, err := strconv.ParseFloat(text, 64); err != nil {
			losses = append(losses, row.what+": is not on the page; run: make bench")
		} else if now := slices.Max(row.figures); now < before*(1-tolerated) {
			losses = append(losses, fmt.Sprintf("%s: fell from %s to %s", row.what, text, short(now)))
		}
	}
	return losses
}

func TestLosses(t *testing.T) {
	page := (&report{rows: []row{{what: "gets", figures: []float64{1, 2, 9}, unit: "×"}}}).page("any")
	for name, c := range map[string]struct {
		now  row
		want string
	}{
		"one good round": {row{what: "gets", figures: []float64{0.1, 1.41, 0.2}, guarded: true}, ""},
		"slower":         {row{what: "gets", figures: []float64{1.39, 1.3}, guarded: true}, "gets: fell from 2 to 1.39"},
		"renamed":        {row{what: "reads", figures: []float64{2}, guarded: true}, "reads: is not on the page; run: make bench"},
		"not measured":   {row{what: "gets", figures: []float64{2}}, "no guarded row was measured"},
	} {
		if got := strings.Join((&report{rows: []row{c.now}}).losses(page), "\n"); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
