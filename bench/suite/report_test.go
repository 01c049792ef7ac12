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

// keyTitles returns the titles of the page's first table, in order. They are the figures by which
// people choose storage, so they must include the unfavorable ones.
func keyTitles() []string {
	return []string{
		"synchronous volume, 4 KiB write with flush, depth 1: rate against Ceph RBD",
		"synchronous volume, 4 KiB read from the disk, depth 32: rate against Ceph RBD",
		"synchronous volume, 1 MiB write, depth 4: rate against three copies on the bare disk",
		"synchronous volume, pgbench on ext4, with a snapshot each minute: rate against Ceph RBD",
		"ext4: 4 KiB first writes after a snapshot: rate against a volume without snapshots",
		"synchronous volume, longest write while the primary is killed",
		"synchronous volume, durable 4 KiB writes beside a rebuild: rate against three replicas in sync",
		mirroredShareRow + "creating durable files of 4 KiB, 1 writer: rate against CephFS",
		mirroredShareRow + "writing a large file: rate against a synchronous volume",
		mirroredShareRow + "longest write of a client with a lock while the node is killed",
	}
}

const tableHeader = "| what | result | spread | detail |\n|---|---|---|---|\n"

const pageFormat = `# Performance

## Key figures

A rate above 1 × means that Cairn is faster than what the row compares it with.

` + tableHeader + `%s
## Method

` + "`make bench`" + ` writes this page. All servers and clients share one machine and one disk. Unless a row names another processor, the machine has %d cores of %s, with %s.
A result is the median of the rounds, mostly five, in which Cairn and its peer take turns. See [how each row is measured](../bench/README.md), and [how far a cluster grows](scale.md).

Rows that start with ext4 or btrfs run [the same work](../bench/README.md#snapshots-and-replication) on dir pools and on btrfs pools. Each server then has its own file system on a loop device, whose statistics count the bytes written.

## Other results

` + tableHeader + `%s
![Cost against the number of shares](images/cost.svg)
`

func (r *report) renderPage(processor string) string {
	var key, other strings.Builder
	titles := keyTitles()
	for _, title := range titles {
		if i := slices.IndexFunc(r.rows, func(one row) bool { return one.title == title }); i >= 0 {
			fmt.Fprintln(&key, r.rows[i].pageLine())
		}
	}
	for _, one := range r.rows {
		if !slices.Contains(titles, one.title) {
			fmt.Fprintln(&other, one.pageLine())
		}
	}
	return fmt.Sprintf(pageFormat, &key, runtime.NumCPU(), processor, runtime.Version(), &other)
}

// updatePage replaces the row with the same title, or inserts a new row. The row names its
// processor if the page was written on another one.
func updatePage(page string, one row, processor string) string {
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

// findPredecessor returns the index of the line that a new row follows. A key row has a fixed place
// in the first table. Any other row follows the last one of the second table whose title has the
// same text before the first comma, or else ends that table.
func findPredecessor(lines []string, title string) int {
	const separator = "|---"
	titles := keyTitles()
	if rank := slices.Index(titles, title); rank >= 0 {
		last := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, separator) })
		for _, earlier := range titles[:rank] {
			last = max(last, findLastLine(lines, "| "+earlier+" | "))
		}
		return last
	}
	kind, _, _ := strings.Cut(title, ",")
	if last := findLastLine(lines, "| "+kind+","); last > findLastLine(lines, separator) {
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
	t.Run("goals", testPageOmitsGoals)
	t.Run("published page", testPageMatchesGenerator)
	newRow := func(title string, figure float64) row { return row{title: title, figures: []float64{figure}} }
	render := func(rows ...row) string { return (&report{rows: rows}).renderPage("any") }
	titles := keyTitles()
	key, first, second := newRow(titles[1], 1), newRow("volume, depth 16", 1), newRow("gets", 1)
	for name, c := range map[string]struct {
		measured int
		want     []row
	}{
		"same title":        {1, []row{key, newRow(first.title, 2), second}},
		"same kind":         {2, []row{key, first, newRow("volume, depth 1", 2), second}},
		"new kind":          {3, []row{key, first, second, newRow("puts", 2)}},
		"kind of a key row": {3, []row{key, first, second, newRow("synchronous volume, trim", 2)}},
		"same key row":      {0, []row{newRow(key.title, 2), first, second}},
		"earlier key row":   {3, []row{key, first, second, newRow(titles[0], 2)}},
		"later key row":     {3, []row{key, first, second, newRow(titles[3], 2)}},
	} {
		if got, want := updatePage(render(key, first, second), c.want[c.measured], "any"), render(c.want...); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
	if got := updatePage(render(second), second, "another"); !strings.Contains(got, "| on another |") {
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

// testPageMatchesGenerator checks that the published page has every key row, and the text that
// renderPage writes around the rows.
func testPageMatchesGenerator(t *testing.T) {
	page, err := os.ReadFile(pageFile)
	if err != nil {
		t.Fatal(err)
	}
	var keyRows strings.Builder
	for _, title := range keyTitles() {
		fmt.Fprintf(&keyRows, `\| %s \| .*\n`, regexp.QuoteMeta(title))
	}
	otherRows := `(\|( [^|]* \|){4}\n)+`
	pattern := fmt.Sprintf(strings.Replace(regexp.QuoteMeta(pageFormat), "%d", "%s", 1), &keyRows, `\d+`, ".+", ".+", otherRows)
	if !regexp.MustCompile("^" + pattern + "$").Match(page) {
		t.Errorf("%s: does not match pageFormat and keyTitles", pageFile)
	}
}
