package suite

import (
	"fmt"
	"os"
	"regexp"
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

// pageLine formats the row for the page, which has no goals. A result that misses its goal links to
// the section that explains it.
func (r row) pageLine() string {
	var spread string
	if len(r.figures) > 1 {
		spread = formatMeasurement(slices.Min(r.figures)) + " to " + formatMeasurement(slices.Max(r.figures))
	}
	if r.missAnchor != "" && r.goal.isMissedBy(median(r.figures)) {
		r.addDetail("[what limits it](../bench/README.md#" + r.missAnchor + ")")
	}
	return fmt.Sprintf("| %s | %s %s | %s | %s |", r.title, formatMeasurement(median(r.figures)), r.unit, spread, r.detail)
}

func (r *row) addDetail(text string) {
	if r.detail != "" {
		r.detail += "; "
	}
	r.detail += text
}

// String formats the row for the console, where developers also see its goal.
func (r row) String() string {
	if r.goal == (goal{}) {
		return r.pageLine()
	}
	verdict := "met"
	if r.goal.isMissedBy(median(r.figures)) {
		verdict = "missed"
	}
	return fmt.Sprintf("%s goal %s %s: %s", r.pageLine(), r.goal.relation, formatMeasurement(r.goal.bound), verdict)
}

// report collects the rows and curves for the pages.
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

const tableHeader = "| what | result | spread | detail |\n|---|---|---|---|\n"

const resultsFormat = `# Further results

[Performance](../docs/performance.md) has the key figures. The rows below come from several runs and versions, and one without a spread has a single round.
A rate above 1 × means that Cairn is faster than what the row compares it with. See [how each row is measured](README.md).

` + "`make bench`" + ` writes this page. All servers and clients share one machine and one disk. Unless a row names another processor, the machine has %d cores of %s, with %s.

` + tableHeader + `%s
![Cost against the number of shares](cost.svg)
`

// renderResults returns the page with all rows but the key figures.
func (r *report) renderResults(processor string) string {
	var lines strings.Builder
	for _, one := range r.rows {
		if !slices.Contains(keyTitles(), one.title) {
			fmt.Fprintln(&lines, one.pageLine())
		}
	}
	return fmt.Sprintf(resultsFormat, runtime.NumCPU(), processor, runtime.Version(), &lines)
}

// updateResults replaces the row with the same title, or inserts a new row. The row names its
// processor if the page was written on another one.
func updateResults(page string, one row, processor string) string {
	if !strings.Contains(page, " cores of "+processor+", ") {
		one.addDetail("on " + processor)
	}
	lines := strings.Split(page, "\n")
	if i := findLastLine(lines, "| "+one.title+" | "); i >= 0 {
		lines[i] = one.pageLine()
	} else {
		lines = slices.Insert(lines, findPredecessor(lines, one.title)+1, one.pageLine())
	}
	return strings.Join(lines, "\n")
}

// findPredecessor returns the index of the line that a new row follows: the last row whose title has
// the same text before the first comma, or else the last row of all.
func findPredecessor(lines []string, title string) int {
	kind, _, _ := strings.Cut(title, ",")
	if last := findLastLine(lines, "| "+kind+","); last >= 0 {
		return last
	}
	return findLastLine(lines, "|")
}

// findLastLine returns the index of the last line with that prefix, or -1.
func findLastLine(lines []string, prefix string) int {
	for i, line := range slices.Backward(lines) {
		if strings.HasPrefix(line, prefix) {
			return i
		}
	}
	return -1
}

func cpuModelName(b *testing.B) string {
	info, err := os.ReadFile("/proc/cpuinfo")
	mustSucceed(b, err)
	for line := range strings.Lines(string(info)) {
		if name, found := strings.CutPrefix(line, "model name"); found {
			return strings.NewReplacer("(R)", "", " Processor", "").Replace(strings.Trim(name, "\t: \n"))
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
	page := (&report{rows: []row{{title: "gets", figures: []float64{1, 2, 9}, unit: "×"}}}).renderResults("any")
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
	t.Run("goals", testPageOmitsGoals)
	t.Run("published page", testPageMatchesGenerator)
	newRow := func(title string, figure float64) row { return row{title: title, figures: []float64{figure}} }
	render := func(rows ...row) string { return (&report{rows: rows}).renderResults("any") }
	first, second := newRow("volume, depth 16", 1), newRow("gets", 1)
	for name, c := range map[string]struct {
		measured int
		want     []row
	}{
		"same title": {0, []row{newRow(first.title, 2), second}},
		"same kind":  {1, []row{first, newRow("volume, depth 1", 2), second}},
		"new kind":   {2, []row{first, second, newRow("puts", 2)}},
	} {
		if got, want := updateResults(render(first, second), c.want[c.measured], "any"), render(c.want...); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
	if got := updateResults(render(second), second, "another"); !strings.Contains(got, "| on another |") {
		t.Errorf("the row does not name its processor:\n%s", got)
	}
}

func testPageOmitsGoals(t *testing.T) {
	for name, c := range map[string]struct {
		bound         float64
		line, verdict string
	}{
		"met":    {1, "| gets | 2 × |  | 5/s |", " goal ≥ 1: met"},
		"missed": {3, "| gets | 2 × |  | 5/s; [what limits it](../bench/README.md#reads) |", " goal ≥ 3: missed"},
	} {
		one := row{title: "gets", figures: []float64{2}, unit: "×", goal: goalAtLeast(c.bound), detail: "5/s", missAnchor: "reads"}
		if one.pageLine() != c.line || one.String() != c.line+c.verdict {
			t.Errorf("%s: the page has %q, and the console %q", name, one.pageLine(), one)
		}
	}
}

// testPageMatchesGenerator checks the text around the rows of both pages, and the titles of the key figures.
func testPageMatchesGenerator(t *testing.T) {
	var keyRows strings.Builder
	for _, title := range keyTitles() {
		fmt.Fprintf(&keyRows, `\| %s \| .*\n`, regexp.QuoteMeta(title))
	}
	for _, page := range []struct{ file, format, rows string }{
		{keyFiguresFile, keyFiguresFormat, keyRows.String()},
		{resultsFile, resultsFormat, `(\|( [^|]* \|){4}\n)+`},
	} {
		text, err := os.ReadFile(page.file)
		if err != nil {
			t.Fatal(err)
		}
		pattern := fmt.Sprintf(strings.Replace(regexp.QuoteMeta(page.format), "%d", "%s", 1), `\d+`, ".+", ".+", page.rows)
		if !regexp.MustCompile("^" + pattern + "$").Match(text) {
			t.Errorf("%s: does not match its format and keyTitles", page.file)
		}
	}
}
