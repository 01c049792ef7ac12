package suite

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// goal is an upper or lower bound on a result. The zero value means no goal.
type goal struct {
	relation string
	bound    float64
}

func goalAtLeast(bound float64) goal { return goal{"≥", bound} }
func goalAtMost(bound float64) goal  { return goal{"≤", bound} }

func (g goal) isMissedBy(figure float64) bool {
	return g.relation == "≥" && figure < g.bound || g.relation == "≤" && figure > g.bound
}

// row is one measurement in the report's table.
type row struct {
	title      string
	figures    []float64 // measured values, one per repetition of the benchmark
	unit       string
	goal       goal
	detail     string
	missAnchor string // anchor of the README.md section that explains a missed goal
	// isGuarded makes CI fail if this throughput ratio drops. The workload must be CPU-bound, or
	// the ratio would depend on the machine's disk.
	isGuarded bool
}

func median(figures []float64) float64 { return slices.Sorted(slices.Values(figures))[len(figures)/2] }

// formatMeasurement formats a number with three significant digits, but never drops digits before
// the decimal point.
func formatMeasurement(figure float64) string {
	if figure >= 100 {
		return fmt.Sprintf("%.0f", figure)
	}
	return fmt.Sprintf("%.3g", figure)
}

func (r row) String() string {
	var spread, verdict string
	if len(r.figures) > 1 {
		spread = formatMeasurement(slices.Min(r.figures)) + " to " + formatMeasurement(slices.Max(r.figures))
	}
	switch bound := r.goal.relation + " " + formatMeasurement(r.goal.bound); {
	case r.goal == goal{}:
	case !r.goal.isMissedBy(median(r.figures)):
		verdict = bound + ": met"
	case r.missAnchor == "":
		verdict = bound + ": **missed**"
	default:
		verdict = fmt.Sprintf("%s: **[missed](../bench/README.md#%s)**", bound, r.missAnchor)
	}
	return fmt.Sprintf("| %s | %s %s | %s | %s | %s |", r.title, formatMeasurement(median(r.figures)), r.unit, spread, verdict, r.detail)
}

// report collects the rows and curves for docs/performance.md.
type report struct {
	rows   []row
	curves []curve
	onRow  func(row) // called for each new row, if set
}

// addRow adds a row to the report and prints it immediately.
func (r *report) addRow(one row) {
	r.rows = append(r.rows, one)
	fmt.Println(one)
	if r.onRow != nil {
		r.onRow(one)
	}
}

// updatePage replaces the row with the same title. A new row follows the last one whose title has
// the same text before the first comma, or else ends the table.
func updatePage(page string, one row) string {
	lines := strings.Split(page, "\n")
	kind, _, _ := strings.Cut(one.title, ",")
	var last, lastOfKind int
	for i, line := range lines {
		if strings.HasPrefix(line, "| "+one.title+" | ") {
			lines[i] = one.String()
			return strings.Join(lines, "\n")
		}
		if strings.HasPrefix(line, "|") {
			last = i
		}
		if strings.HasPrefix(line, "| "+kind+",") {
			lastOfKind = i
		}
	}
	return strings.Join(slices.Insert(lines, cmp.Or(lastOfKind, last)+1, one.String()), "\n")
}

const pageFormat = `# Performance

` + "`make bench`" + ` writes this page. All servers and clients share one machine and one disk: %d cores of %s, %s.
A result is the median of the rounds, mostly five, in which Cairn and its peer take turns. [How each row is measured](../bench/README.md), and [how far a cluster grows](scale.md).
Rows that start with ext4 or btrfs run [the same work](../bench/README.md#snapshots-and-replication) on dir pools and on btrfs pools. Each server then has its own file system on a loop device, whose statistics count the bytes written.

| what | result | spread | goal | detail |
|---|---|---|---|---|
%s
![Cost against the number of shares](images/cost.svg)
`

func (r *report) renderPage(processor string) string {
	var table strings.Builder
	for _, row := range r.rows {
		fmt.Fprintln(&table, row)
	}
	return fmt.Sprintf(pageFormat, runtime.NumCPU(), processor, runtime.Version(), &table)
}

func cpuModelName(b *testing.B) string {
	info, err := os.ReadFile("/proc/cpuinfo")
	mustSucceed(b, err)
	for line := range strings.Lines(string(info)) {
		if name, found := strings.CutPrefix(line, "model name"); found {
			return strings.Trim(name, "\t: \n")
		}
	}
	return runtime.GOARCH
}

// regressionTolerance is the fraction by which a throughput ratio that CI checks may drop.
const regressionTolerance = 0.3

// findRegressions compares the throughput ratios that CI watches with those on an earlier report
// page, and describes each drop. It uses the best repetition, because a busy machine slows down
// only some repetitions, while slower code slows down all.
func (r *report) findRegressions(page string) (regressions []string) {
	guarded := slices.DeleteFunc(slices.Clone(r.rows), func(r row) bool { return !r.isGuarded })
	if len(guarded) == 0 {
		return []string{"no guarded row was measured"}
	}
	for _, row := range guarded {
		_, rest, _ := strings.Cut(page, "| "+row.title+" | ")
		text, _, _ := strings.Cut(rest, " ")
		if before, err := strconv.ParseFloat(text, 64); err != nil {
			regressions = append(regressions, row.title+": is not on the page; run: make bench")
		} else if now := slices.Max(row.figures); now < before*(1-regressionTolerance) {
			regressions = append(regressions, fmt.Sprintf("%s: fell from %s to %s", row.title, text, formatMeasurement(now)))
		}
	}
	return regressions
}

// TestLosses checks that findRegressions reports CI-checked results that have dropped or are
// missing.
func TestLosses(t *testing.T) {
	page := (&report{rows: []row{{title: "gets", figures: []float64{1, 2, 9}, unit: "×"}}}).renderPage("any")
	for name, c := range map[string]struct {
		now  row
		want string
	}{
		"one good round": {row{title: "gets", figures: []float64{0.1, 1.41, 0.2}, isGuarded: true}, ""},
		"slower":         {row{title: "gets", figures: []float64{1.39, 1.3}, isGuarded: true}, "gets: fell from 2 to 1.39"},
		"renamed":        {row{title: "reads", figures: []float64{2}, isGuarded: true}, "reads: is not on the page; run: make bench"},
		"not measured":   {row{title: "gets", figures: []float64{2}}, "no guarded row was measured"},
	} {
		if got := strings.Join((&report{rows: []row{c.now}}).findRegressions(page), "\n"); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestUpdatePage(t *testing.T) {
	newRow := func(title string, figure float64) row { return row{title: title, figures: []float64{figure}} }
	render := func(rows ...row) string { return (&report{rows: rows}).renderPage("any") }
	first, second := newRow("volume, depth 16", 1), newRow("gets", 1)
	for name, c := range map[string]struct {
		measured int
		want     []row
	}{
		"same title": {0, []row{newRow(first.title, 2), second}},
		"same kind":  {1, []row{first, newRow("volume, depth 1", 2), second}},
		"new kind":   {2, []row{first, second, newRow("puts", 2)}},
	} {
		if got, want := updatePage(render(first, second), c.want[c.measured]), render(c.want...); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
}
